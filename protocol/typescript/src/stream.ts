// One call stream: a connection that carries many exchanges at once. protocol/docs/http-stream.md has the contract.
//
// An exchange waits until the stream is open and its socket has room, and counts as sent once it is written. A stream that is *retired*
// takes no new exchanges, and closes when it has all answers.
//
// Behind a balancer, /healthz may reach another node than the stream does. So a quiet stream sends a ping of its own. Like `addresses.ts`,
// it counts ticks and not time.

import type { Socket } from "node:net";
import { type Address, COMPARE_TICKS, IDLE_MS, silentTicksMax, TICK_MS } from "./addresses.js";
import { after, left, moment, now } from "./clock.js";
import { afterReading, type Carrier, type Exchange } from "./exchange.js";
import { FrameReader, frameBytes, type Incoming, KIND, type Outgoing, writeFrames } from "./frames.js";
import { atEndOfTurn, clearTimeout } from "./timers.js";
import { type NoStream, upgrade } from "./upgrade.js";

/** A node takes 1,024 unanswered calls. */
const CALLS_MAX = 1_000;
/** Further exchanges wait unsent, where they cost no buffer and can still be withdrawn. */
const UNWRITTEN_BYTES_MAX = 1 << 20;
/** A frame of this size gains nothing by sharing a write. It goes at once, so the node works on it while the next is composed. */
const OWN_WRITE_BYTES_MIN = 32 << 10;
/** The pong comes before the address would be probed. */
const PING_TICKS = 2;

export interface StreamOwner {
  onOpen?(): void;
  /** There will be no stream. This comes before `onUnsent`. */
  onRefusal(refusal: NonNullable<NoStream["refusal"]>): void;
  /** The stream takes no more exchanges. */
  onRetired(): void;
  /** The stream cannot send this exchange, but something else at the same address may. */
  onUnsent(exchange: Exchange): void;
  onNotice?(text: string): void;
}

export class Stream implements Carrier {
  /** Unless an exchange has asked for the stream, its upgrade does not keep the process alive. */
  readonly isAwaited: boolean;
  #socket?: Socket;
  readonly #abandonUpgrade: () => void;
  readonly #reader = new FrameReader();
  readonly #unsent = new Set<Exchange>();
  /** By their ids. One that was given up stays until its answer. */
  readonly #sent = new Map<number, Exchange>();
  /** Those of them that were given up. They do not keep the process alive. */
  #givenUp = 0;
  /** Pings and cancels. */
  #signals: Outgoing[] = [];
  #lastId = 0;
  #isWriteDue = false;
  #isRetired = false;
  #heard = moment();
  #silentTicks = 0;
  /** The next tick, or the end of an idle stream. */
  #timer?: NodeJS.Timeout;
  /** Is set while the stream ticks. */
  #unwatch?: () => void;

  constructor(
    private readonly address: Address,
    private readonly owner: StreamOwner,
    { isAwaited = true } = {},
  ) {
    this.isAwaited = isAwaited;
    this.#abandonUpgrade = upgrade(address, isAwaited, {
      onStream: (socket, head) => this.#onOpen(socket, head),
      onNoStream: (why) => this.#onNoStream(why),
    });
  }

  get isOpen(): boolean {
    return this.#socket !== undefined;
  }

  /** The exchanges that the node may have to answer. */
  get load(): number {
    return this.#unsent.size + this.#sent.size;
  }

  /** Whether the stream takes another exchange. The timer of an idle stream does not run while the process is frozen, so this checks. */
  hasRoom(): boolean {
    if (left(after(this.#heard, IDLE_MS)) <= 0) this.retire();
    return !this.#isRetired && this.load < CALLS_MAX;
  }

  carry(exchange: Exchange): void {
    exchange.carrier = this;
    this.#unsent.add(exchange);
    this.#socket?.ref();
    if (exchange.body.bytes >= OWN_WRITE_BYTES_MIN) this.#write();
    else this.#writeSoon();
    if (this.#unwatch) return;
    this.#unwatch = this.address.watch(() => this.close(new Error("the node is silent")));
    this.#setTimer(TICK_MS, () => this.#tick());
  }

  cancel(exchange: Exchange): void {
    this.#unsent.delete(exchange);
    if (exchange.isSent) {
      this.#givenUp++;
      this.hangUp(exchange);
    }
    this.#rest();
  }

  hangUp({ id }: Exchange): void {
    if (this.#sent.has(id)) this.#signal(KIND.cancel, id);
  }

  retire(): void {
    if (!this.#isRetired) {
      this.#isRetired = true;
      this.owner.onRetired();
    }
    if (this.load === 0) this.#release();
  }

  /** Fails all exchanges. */
  close(error: Error): void {
    const exchanges = [...this.#sent.values(), ...this.#unsent];
    this.#sent.clear();
    this.#unsent.clear();
    this.retire();
    for (const exchange of exchanges) exchange.fail(error);
  }

  #release(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#unwatch?.();
    this.#abandonUpgrade();
    this.#socket?.destroy();
  }

  /** Call it when an exchange has ended. */
  #rest(): void {
    // An upgrade that nobody awaits would keep the process alive.
    if (this.load === 0 && (this.#isRetired || !this.#socket)) this.retire();
    else if (this.load === this.#givenUp) this.#socket?.unref();
  }

  #onOpen(socket: Socket, head: Buffer): void {
    this.#socket = socket;
    socket.setTimeout(0).setNoDelay();
    socket.on("data", (chunk) => this.#read(chunk));
    socket.on("drain", () => this.#write());
    socket.on("error", (error) => this.close(error));
    socket.on("end", () => this.close(new Error("the stream was closed")));
    this.owner.onOpen?.();
    if (this.load === 0) {
      socket.unref();
      this.#tick();
    }
    this.#write();
    this.#read(head);
  }

  #onNoStream({ refusal, error }: NoStream): void {
    if (refusal) this.owner.onRefusal(refusal);
    if (error) this.close(error);
    else this.#passOnUnsent();
  }

  #passOnUnsent(): void {
    const unsent = [...this.#unsent];
    this.#unsent.clear();
    this.retire();
    this.#rest();
    for (const exchange of unsent) this.owner.onUnsent(exchange);
  }

  #signal(kind: number, id: number): void {
    this.#signals.push({ kind, id });
    this.#writeSoon();
  }

  #writeSoon(): void {
    if (this.#isWriteDue) return;
    this.#isWriteDue = true;
    atEndOfTurn(this.#sent.size > 0, () => {
      this.#isWriteDue = false;
      this.#write();
    });
  }

  #write(): void {
    const socket = this.#socket;
    // The kernel may take a whole write at once, and no `drain` follows then.
    while (socket?.writable) {
      const frames = this.#takeFrames(UNWRITTEN_BYTES_MAX - socket.writableLength);
      if (frames.length === 0) return;
      socket.write(writeFrames(frames));
    }
  }

  /** The last frame may exceed the room. */
  #takeFrames(roomBytes: number): Outgoing[] {
    const frames = this.#signals;
    this.#signals = [];
    let bytes = 0;
    for (const exchange of this.#unsent) {
      if (bytes >= roomBytes) break;
      const frame = { kind: KIND.call, id: this.#newId(), route: exchange.route, body: exchange.takeBody() };
      exchange.id = frame.id;
      exchange.isSent = true;
      this.#unsent.delete(exchange);
      this.#sent.set(frame.id, exchange);
      frames.push(frame);
      bytes += frameBytes(frame);
    }
    return frames;
  }

  #newId(): number {
    do this.#lastId = (this.#lastId + 1) % 2 ** 30;
    while (this.#sent.has(this.#lastId));
    return this.#lastId;
  }

  #read(chunk: Buffer): void {
    this.#heard = moment();
    this.#silentTicks = 0;
    this.address.noteAnswer(this.#heard);
    try {
      this.#reader.read(chunk, (frame) => this.#onFrame(frame));
    } catch (error) {
      this.close(error as Error);
    }
  }

  #onFrame(frame: Incoming): void {
    if (frame.kind === KIND.closing) this.#passOnUnsent();
    if (frame.kind === KIND.notice) this.owner.onNotice?.(frame.text);
    const exchange = frame.kind === KIND.answer && this.#sent.get(frame.id);
    if (!exchange) return;
    this.#sent.delete(frame.id);
    if (exchange.isOver) {
      this.#givenUp--;
      exchange.onLateAnswer?.(frame);
    } else {
      exchange.resolve(frame);
    }
    this.#rest();
  }

  #setTimer(ms: number, call: () => void): void {
    clearTimeout(this.#timer);
    // The timer may have fired just before it was cleared.
    const timer = afterReading(ms, () => this.#timer === timer && call()).unref();
    this.#timer = timer;
  }

  #tick(): void {
    if (this.load === 0) {
      this.#unwatch?.();
      this.#unwatch = undefined;
      this.#setTimer(IDLE_MS, () => this.retire());
      return;
    }
    this.#setTimer(TICK_MS, () => this.#tick());
    // The upgrade has limits of its own.
    if (!this.#socket) return;
    const time = now();
    for (const exchange of [...this.#sent.values(), ...this.#unsent]) {
      if (time >= exchange.limitAt) exchange.giveUp(`no answer in ${exchange.limitMs} ms`);
    }
    this.#silentTicks++;
    if (this.#silentTicks === PING_TICKS) this.#signal(KIND.ping, 0);
    // A new connection may fare better, while the calls on this one still have time.
    if (this.#silentTicks === COMPARE_TICKS) this.retire();
    if (this.#silentTicks >= silentTicksMax()) this.close(new Error("the node is silent"));
  }
}
