// The connections to each address, and whether its node runs.
//
// A slow node and a frozen one look the same to a request, but only the slow one answers /healthz. So the client probes a node that keeps
// quiet while requests are outstanding. It counts ticks and not time, so that a blocked event loop is not held against the node.

import * as http from "node:http";
import * as https from "node:https";
import { urlToHttpOptions } from "node:url";
import { after, left, type Moment, moment, now } from "./clock.js";
import { afterReading, giveUpAfter } from "./exchange.js";
import type { Connection } from "./http.js";
import { Lanes } from "./lanes.js";
import { clearTimeout, patience, setImmediate } from "./timers.js";

export const TICK_MS = 200;
/** The silence between two probes. */
const PROBE_TICKS = 3;
/** After so many ticks, the other nodes are probed too. If one answers first, although asked later, the network is not to blame. */
export const COMPARE_TICKS = 8;
/** Ends the requests even if no other node answers, because a new connection may fare better. */
const SILENT_TICKS = 30;
const PROBE_MS = 4_000;
/** For this long after an answer, its node counts as running without a probe. */
const FRESH_MS = 500;
/** How long a search waits for one node before it also probes the next. */
const HEAD_START_MS = 100;
/** Below the 75 s after which a node closes a connection. */
export const IDLE_MS = 30_000;

export function silentTicksMax(): number {
  return Math.max(SILENT_TICKS, patience.ms / TICK_MS);
}

/** A proxy answers with 5xx for a node that is down. */
export function showsRunningNode(response: http.IncomingMessage): boolean {
  return (response.statusCode ?? 0) < 500;
}

/** One address of the cluster, behind which is a node or a load balancer. */
export class Address {
  /** `node` once a node has answered here, and until then `wrong` if another program has. */
  seems?: "node" | "wrong";
  readonly lanes: Lanes = new Lanes(this);
  readonly #module: typeof http | typeof https;
  readonly #agent: http.Agent;
  readonly #headers: http.OutgoingHttpHeaders;
  /** A busy worker repeats one request, whose URL is then parsed only once. */
  #lastTarget?: { path: string; options: http.RequestOptions };
  /** Ends each request that is outstanding. */
  readonly #outstanding = new Set<() => void>();
  #isWatched = false;
  /** For how long the node has been quiet. Any answer deletes this. `isAlone` means that another node has answered meanwhile. */
  #silence?: { ticks: number; isAlone: boolean };
  #heard?: Moment;
  #used = moment();
  #lastProbe?: { sent: number; isAnswered: Promise<boolean> };

  constructor(
    readonly url: string,
    { tls, token }: Connection,
    private readonly all: readonly Address[],
  ) {
    this.#module = url.startsWith("https:") ? https : http;
    this.#agent = new this.#module.Agent({ keepAlive: true, timeout: IDLE_MS, ...tls });
    this.#headers = { "content-type": "application/json" };
    if (token) this.#headers.authorization = `Bearer ${token}`;
  }

  get next(): Address {
    const index = (this.all.indexOf(this) + 1) % this.all.length;
    return this.all[index] as Address;
  }

  get isFresh(): boolean {
    return this.#heard !== undefined && left(after(this.#heard, FRESH_MS)) > 0;
  }

  open(method: string, path: string): http.ClientRequest {
    // The agent's own timeout is a timer, which does not run while the process is blocked or frozen.
    if (left(after(this.#used, IDLE_MS)) <= 0) this.#closeIdleSockets();
    this.#used = moment();
    const request = this.#module.request({ ...this.#optionsFor(path), method });
    request.on("response", (response) => this.noteAnswer(showsRunningNode(response) ? moment() : undefined));
    return request;
  }

  /** `heard` is the present, if the answer shows that a node runs. */
  noteAnswer(heard: Moment | undefined): void {
    this.#heard = heard;
    this.#silence = undefined;
  }

  #optionsFor(path: string): http.RequestOptions {
    if (this.#lastTarget?.path !== path) {
      const { protocol, hostname, port, auth, path: fullPath } = urlToHttpOptions(new URL(this.url + path));
      this.#lastTarget = { path, options: { protocol, hostname, port, auth, path: fullPath, headers: this.#headers, agent: this.#agent } };
    }
    return this.#lastTarget.options;
  }

  closeIdle(): void {
    this.lanes.closeIdle();
    this.#closeIdleSockets();
  }

  #closeIdleSockets(): void {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }

  /** Calls `onSilent` if the node falls silent before the returned function is called. */
  watch(onSilent: () => void): () => void {
    this.#outstanding.add(onSilent);
    if (!this.#isWatched) this.#tick();
    return () => this.#outstanding.delete(onSilent);
  }

  /** The first address from here on to show that its node runs, or else this one. */
  async findRunning(limitMs: number): Promise<Address> {
    // After a blocked event loop, it takes these turns to learn which connections the other side has closed meanwhile.
    for (let turn = 0; turn < 3; turn++) await new Promise(setImmediate);
    const { length } = this.all;
    if (length === 1) return this;
    const timers: NodeJS.Timeout[] = [];
    let candidate: Address = this;
    let unasked = length;
    let failed = 0;
    const found = await new Promise<Address>((resolve) => {
      // The next address is asked when a probe fails, or has had its head start.
      const askNext = async () => {
        if (unasked === 0) return;
        unasked--;
        const address = candidate;
        candidate = address.next;
        timers.push(afterReading(Math.min(HEAD_START_MS, limitMs / length), askNext));
        const isRunning = address.isFresh || (await address.#probe());
        if (isRunning) {
          resolve(address);
          return;
        }
        failed++;
        if (failed === length) resolve(this);
        else void askNext();
      };
      const giveUpTimer = giveUpAfter(Math.min(limitMs, PROBE_MS), () => resolve(this));
      timers.push(giveUpTimer.unref());
      void askNext();
    });
    // A probe that fails after the search must not start another.
    unasked = 0;
    for (const timer of timers) clearTimeout(timer);
    return found;
  }

  /** Repeats while requests are outstanding. */
  #tick(): void {
    this.#silence ??= { ticks: 0, isAlone: false };
    const silence = this.#silence;
    if (silence.isAlone || silence.ticks >= silentTicksMax()) {
      for (const onSilent of this.#outstanding) onSilent();
      this.#outstanding.clear();
    }
    this.#isWatched = this.#outstanding.size > 0;
    if (!this.#isWatched) {
      this.#silence = undefined;
      return;
    }
    if (silence.ticks > 0 && silence.ticks % PROBE_TICKS === 0) void this.#probe();
    if (silence.ticks === COMPARE_TICKS) this.#probeOthers(silence);
    silence.ticks++;
    afterReading(TICK_MS, () => this.#tick()).unref();
  }

  /**
   * This node may answer, and fall quiet again, before another one answers its probe. So `isAlone` is set on the silence that sent the
   * probes, and not on the current one.
   */
  #probeOthers(silence: { isAlone: boolean }): void {
    for (const other of this.all) {
      if (other === this) continue;
      void other.#probe().then((isAnswered) => {
        if (isAnswered) silence.isAlone = true;
      });
    }
  }

  /** Callers that ask at about the same time share one request. */
  #probe(): Promise<boolean> {
    if (this.#lastProbe && now() - this.#lastProbe.sent < TICK_MS) return this.#lastProbe.isAnswered;
    const isAnswered = new Promise<boolean>((resolve, reject) => {
      const request = this.open("GET", "/healthz");
      request.end();
      // A probe does not keep the process alive.
      const limit = giveUpAfter(PROBE_MS, () => request.destroy()).unref();
      request.on("socket", (socket) => socket.unref());
      request.on("error", reject);
      request.on("close", () => clearTimeout(limit));
      request.on("response", (response) => {
        response.resume();
        // By the time of `close`, the connection is free for the request that has waited for the probe.
        response.on("close", () => resolve(showsRunningNode(response)));
      });
    }).catch(() => false);
    this.#lastProbe = { sent: now(), isAnswered };
    return isAnswered;
  }
}
