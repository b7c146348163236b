// The main thread's side of the client's own thread, and of the leases that it keeps.

import { createHook } from "node:async_hooks";
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import { left, type Moment, now } from "./clock.js";
import { scope } from "./context.js";
import { LostError } from "./errors.js";
import type { Connection } from "./http.js";
import { type News, type Order, Outbox } from "./messages.js";
import { source } from "./thread-source.js";

/** An unused thread ends after this time. */
const IDLE_MS = 30_000;

export class Keeper {
  hasEnded = false;
  readonly ready: Promise<void>;
  readonly outbox: Outbox<Order>;
  /** Who gets the news of each lease and of each worker. */
  readonly leases = new Map<number, (news: News) => void>();
  readonly workers = new Map<number, (news: News) => void>();
  readonly #port: MessagePort;
  readonly #thread: Worker;
  /** The id of the job whose code has the event loop, or 0. The thread reads it when that loop is blocked. */
  readonly #active = new Int32Array(new SharedArrayBuffer(4));
  readonly #watch = createHook({ before: () => this.#noteActive() });
  #onReady = () => {};
  #idle?: NodeJS.Timeout;
  #users = 0;
  #lastId = 0;

  constructor(connection: Connection) {
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    this.outbox = new Outbox(port1);
    this.ready = new Promise((resolve) => (this.#onReady = resolve));
    // The program's loaders and agents stay out of the thread. Without a listener, an error of the thread ends the process, as it must:
    // nothing renews the leases any more.
    const workerData = { connection, port: port2, active: this.#active };
    this.#thread = new Worker(source, { eval: true, execArgv: [], env: {}, workerData, transferList: [port2] });
    this.#thread.unref();
    port1.on("message", (batch) => this.#hear(batch)).unref();
  }

  /** An id for a lock or a worker. The thread counts its jobs upwards. */
  newId(): number {
    return --this.#lastId;
  }

  /** Keeps the process alive until the returned function is called. */
  use(): () => void {
    this.#users++;
    this.#port.ref();
    clearTimeout(this.#idle);
    return () => {
      if (--this.#users) return;
      this.#port.unref();
      this.#watch.disable();
      this.#idle = setTimeout(() => (this.hasEnded = true) && this.#thread.terminate(), IDLE_MS).unref();
    };
  }

  /** From now on, the thread can tell which job blocks the event loop. Only a timeout needs that, and each callback pays for it. */
  watch(): void {
    this.#watch.enable();
    this.#noteActive();
  }

  /** Sends an order before the caller can block the event loop. */
  order(order: Order): void {
    this.outbox.add(order);
    this.outbox.flush();
  }

  /** Reads the news that wait behind a blocked event loop. */
  catchUp(): void {
    for (let next = receiveMessageOnPort(this.#port); next; next = receiveMessageOnPort(this.#port)) this.#hear(next.message);
  }

  #noteActive(): void {
    this.#active[0] = scope.getStore()?.id ?? 0;
  }

  #hear(batch: News[]): void {
    for (const news of batch) {
      if (news.is === "ready") this.#onReady();
      else if ("worker" in news) this.workers.get(news.worker)?.(news);
      else this.leases.get(news.id)?.(news);
    }
  }
}

/** A delivery or a grant, as its holder sees it. */
export class Lease {
  /** Why the holder has to stop. */
  reason?: Error;
  isLost = false;
  /** A timeout, whose timer cannot fire inside a busy loop. */
  limit?: { at: number; end(): void };
  #controller?: AbortController;
  #isOver = false;

  constructor(
    private readonly keeper: Keeper,
    private readonly what: string,
    public until: Moment,
  ) {}

  /** Most jobs never ask for their signal, which costs more than all else in an empty one. */
  get signal(): AbortSignal {
    if (this.#controller) return this.#controller.signal;
    this.#controller = new AbortController();
    if (this.reason) this.#controller.abort(this.reason);
    // A holder that has blocked the event loop, or was frozen, learns of a loss as soon as it asks.
    return Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => this.isStopped() },
      throwIfAborted: { value: () => this.check() },
    });
  }

  isStopped(): boolean {
    if (!this.#isOver && !this.reason) {
      if (this.limit && now() >= this.limit.at) this.limit.end();
      this.keeper.catchUp();
      if (left(this.until) <= 0) this.#lose("no node has renewed it in time");
    }
    return this.reason !== undefined;
  }

  check(): void {
    if (this.isStopped()) throw this.reason;
  }

  hear(news: News): void {
    if (news.is === "held") this.until = news.until;
    else if (news.is === "lost") this.#lose(news.why);
  }

  abort(reason: Error): void {
    this.reason ??= reason;
    this.#controller?.abort(this.reason);
  }

  /** The holder has finished, so the end of the lease is no loss. */
  end(): void {
    this.#isOver = true;
  }

  #lose(why: string): void {
    if (this.#isOver) return;
    this.isLost = true;
    this.abort(new LostError(`${this.what} is lost: ${why}`));
  }
}
