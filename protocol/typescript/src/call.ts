// One call: asks one node after the other while that is safe, until one answers or refuses, or the deadline or the signal ends it.

import type { Address } from "./addresses.js";
import { TIMER_MS_MAX } from "./check.js";
import { moment, now } from "./clock.js";
import { TrineError } from "./errors.js";
import { afterReading, type Exchange, errorOf, post, read } from "./exchange.js";
import type { Calling, Nodes } from "./http.js";
import { stringify } from "./json.js";
import { ROUTES, type Traits } from "./routes.js";
import type { Routes } from "./wire.js";

/** A node answers within 5 s and the request's wait. */
const ANSWER_MS = 6_000;
/** A fixed limit has a fixed number of probes, so a balancer that takes turns could give each try to the same node. */
const ANSWER_JITTER_MS = 2_000;
/** The time for an answer that was under way when its request was aborted. */
const LINGER_MS = 1_000;
/** A try without an answer is joined by another after a time between these two. The first goes on, since the whole cluster may be slow. */
const [OVERLAP_MS_MIN, OVERLAP_MS_MAX] = [100, 2_000];
/** Tries at a time. */
const OVERLAPS_MAX = 8;
/** The least number of tries without a pause, because one address may stand for three nodes. */
const ROUND_MIN = 3;
/** For so long, pauses are short. After that it is an outage. */
const FAILOVER_MS = 4_000;
const [FAILOVER_PAUSE_MS, PAUSE_MS_MAX] = [100, 1_000];
/** The limit of a node. It hangs up on a larger request, which looks like an outage without end. */
const REQUEST_BYTES_MAX = (3 << 20) + (64 << 10);
/** After these errors, another node may serve the request right now. The others ask the client to slow down. */
const OF_NODE = new Set([
  "Unreachable",
  "NoAnswer",
  "Tls",
  "NoLeader",
  "NotLeader",
  "NotReady",
  "BusLeaseLapsed",
  "ShuttingDown",
  "OutcomeUnknown",
  "DeadlineExceeded",
]);

/** The calls of a signal share one listener, because Node.js warns of a leak at the eleventh. */
const listeners = new WeakMap<AbortSignal, { aborts: Set<() => void>; handleEvent(): void }>();

function listen(signal: AbortSignal, abort: () => void): () => void {
  const listener = listeners.get(signal) ?? {
    aborts: new Set<() => void>(),
    handleEvent() {
      for (const each of listener.aborts) each();
    },
  };
  listeners.set(signal, listener);
  if (listener.aborts.add(abort).size === 1) signal.addEventListener("abort", listener.handleEvent);
  return () => {
    listener.aborts.delete(abort);
    if (!listener.aborts.size) signal.removeEventListener("abort", listener.handleEvent);
  };
}

export class Call<A> {
  readonly #began = now();
  readonly #traits: Traits;
  readonly #body: string;
  readonly #waitMs: number;
  readonly #limitMs: number;
  readonly #exchanges = new Set<Exchange>();
  readonly #start = () => void this.#try().catch((error) => this.#throw(error));
  /** Where the next try starts its search for a node. */
  #next?: Address;
  #again?: NodeJS.Timeout;
  #limit?: NodeJS.Timeout;
  #unlisten?: () => void;
  #error?: TrineError;
  #failingSince?: number;
  #tries = 0;
  #failures = 0;
  #tlsFaults = 0;
  #mayBeDone = false;
  #isOver = false;
  /** Whether the call has a slot, or a place in the line for one. */
  #hasEntered = false;

  constructor(
    private readonly nodes: Nodes,
    private readonly route: keyof Routes,
    private readonly request: object,
    private readonly calling: Calling<A>,
    private readonly resolve: (answer: A) => void,
    private readonly reject: (error: unknown) => void,
  ) {
    this.#traits = ROUTES[route] ?? {};
    this.#body = stringify(request);
    this.#waitMs = (request as { wait_ms?: number }).wait_ms ?? 0;
    this.#limitMs = Math.max(Math.ceil((calling.deadline ?? nodes.connection.deadline) + this.#waitMs), 1);
  }

  begin(): void {
    const [bytes, { signal }] = [Buffer.byteLength(this.#body), this.calling];
    if (bytes > REQUEST_BYTES_MAX)
      throw new TrineError("TooLarge", "refused", `the request has ${bytes} bytes, and the limit is ${REQUEST_BYTES_MAX}`);
    signal?.throwIfAborted();
    if (signal) this.#unlisten = listen(signal, () => this.#abort(signal.reason));
    if (this.#limitMs <= TIMER_MS_MAX) this.#limit = afterReading(this.#limitMs, () => this.#expire());
    this.#enter();
  }

  /** Starts a try once the call has a slot. A wait needs none. */
  #enter(): void {
    if (this.#isOver) return;
    if (this.#waitMs || this.#hasEntered) this.#start();
    else {
      this.#hasEntered = true;
      this.nodes.enter(this.#start);
    }
  }

  #leave(): void {
    if (this.#hasEntered) this.nodes.leave(this.#start);
    this.#hasEntered = false;
  }

  async #try(): Promise<void> {
    if (this.#isOver || this.#tries - this.#failures >= OVERLAPS_MAX) return;
    // The deadline's timer is about to fire. Sending now would only make the outcome unknown.
    if (now() >= this.#began + this.#limitMs) return;
    const { nodes, calling } = this;
    calling.onTry?.(this.#error);
    const [isRepeated, mayOverlap] = [this.#tries++ > 0, this.#traits.mayOverlap && !calling.once];
    // One node must not use up the deadline.
    const shareMs = Math.max(this.#began + this.#limitMs - now() - this.#waitLeft(), 0) / 3;
    let address = this.#next ?? nodes.current;
    // A balancer of TCP chooses another node only for a new connection.
    if (isRepeated && nodes.addresses.length === 1 && (!this.#error || OF_NODE.has(this.#error.code))) address.closeIdle();
    // A probe costs a round trip, but a request to a frozen node costs seconds and leaves an unknown outcome.
    const needsSearch = isRepeated || !mayOverlap || nodes.isUnsure;
    if (needsSearch && !address.isFresh) address = await address.findRunning(shareMs);
    if (this.#isOver) return;
    this.#next = address.next;

    const [asked, wait_ms] = [moment(), this.#waitLeft()];
    const body = wait_ms === this.#waitMs ? this.#body : stringify({ ...this.request, wait_ms });
    const exchange = post(address, this.route, body, wait_ms + ANSWER_MS + Math.round(Math.random() * ANSWER_JITTER_MS));
    this.#exchanges.add(exchange);
    if (mayOverlap) this.#tryAfter(wait_ms + Math.max(Math.min(calling.overlapMs ?? Infinity, shareMs, OVERLAP_MS_MAX), OVERLAP_MS_MIN));
    try {
      const answer = read(address, this.route, ...(await exchange.answered), this.#traits.member) as A;
      const failure = calling.failure?.(answer);
      if (failure) throw errorOf(failure);
      if (!this.#end()) return;
      if (needsSearch) nodes.stayAt(address);
      calling.onAnswer?.(asked);
      this.resolve(answer);
    } catch (error) {
      this.#exchanges.delete(exchange);
      calling.signal?.throwIfAborted();
      if (!(error instanceof TrineError)) throw error;
      if (!this.#isOver) this.#fail(address, error);
    }
  }

  /** A wait never shrinks to 0, which would make it another kind of request. */
  #waitLeft(): number {
    return this.#waitMs > 0 ? Math.max(this.#waitMs - Math.floor(now() - this.#began), 1) : this.#waitMs;
  }

  #tryAfter(ms: number): void {
    clearTimeout(this.#again);
    this.#again = afterReading(ms, () => this.#enter());
  }

  #fail(address: Address, error: TrineError): void {
    const { nodes } = this;
    this.#error = error;
    this.#failures++;
    this.#failingSince ??= now();
    this.#mayBeDone ||= error.outcome === "unknown";
    // Certificates that have worked before fit, but a balancer may start with a placeholder.
    this.#tlsFaults = error.code === "Tls" && !nodes.hasReachedNode ? this.#tlsFaults + 1 : 0;
    const isFinal = error.outcome === "refused" || error.code === "QueueFull" || this.#tlsFaults >= nodes.addresses.length;
    if (isFinal) nodes.stayAt(address);
    else nodes.moveFrom(address);
    if (isFinal || (this.#mayBeDone && this.calling.once)) throw this.#verdict(error);
    const isOutage = now() - this.#failingSince >= FAILOVER_MS;
    if (isOutage) this.calling.onOutage?.(error);
    const pause = this.#pause(error, isOutage);
    // A wait may have hours left, but no more than the deadline is spent on failures.
    const end = Math.min(this.#began, this.#failingSince - this.#waitMs) + this.#limitMs;
    if (now() + pause >= end && this.#tries === this.#failures) throw this.#verdict(error);
    this.#next = address.next;
    // Calls that wait for the owner of a key, say, would otherwise keep all others out until their deadlines.
    if (pause && this.#tries === this.#failures) this.#leave();
    this.#tryAfter(pause);
  }

  #pause({ code, retryAfter }: TrineError, isOutage: boolean): number {
    const backOff = (count: number, max: number) => (Math.min(10 * 2 ** count, max) * (1 + Math.random())) / 2;
    if (!OF_NODE.has(code)) return retryAfter + backOff(this.#failures, PAUSE_MS_MAX);
    const round = Math.max(this.nodes.addresses.length, ROUND_MIN);
    return this.#failures % round ? 0 : backOff(this.#failures / round, isOutage ? PAUSE_MS_MAX : FAILOVER_PAUSE_MS);
  }

  /** The refusal of one try says nothing about those that went unanswered. */
  #verdict({ code, outcome, detail, hint, retryAfter }: TrineError): TrineError {
    return new TrineError(code, this.#mayBeDone || this.#sent() ? "unknown" : outcome, detail, hint, retryAfter);
  }

  #sent(): Exchange | undefined {
    return [...this.#exchanges].find(({ isSent }) => isSent);
  }

  #expire(): void {
    if (this.#isOver) return;
    const [sent, [oldest]] = [this.#sent(), this.#exchanges];
    // A caller whose deadlines are short would otherwise never leave a silent node.
    if (oldest) this.nodes.moveFrom(oldest.address);
    const what = sent ? `${sent.address.url} has not answered` : "the request could not be sent";
    const late = new TrineError(sent ? "NoAnswer" : "Unreachable", "not_done", `${what} within the deadline of ${this.#limitMs} ms`);
    this.#throw(this.#verdict(this.#error ?? late));
  }

  #abort(reason: unknown): void {
    const sent = this.#sent();
    // The signal may be a timeout that is too short for any other sign of a silent node.
    if (this.#exchanges.size) this.nodes.isUnsure = true;
    if (sent && this.#traits.wins) {
      sent.hangUp();
      this.#again = afterReading(LINGER_MS, () => this.#throw(reason));
    } else this.#throw(reason);
  }

  #throw(error: unknown): void {
    if (this.#end()) this.reject(error);
  }

  /** Returns false if the call had ended before. */
  #end(): boolean {
    if (this.#isOver) return false;
    this.#isOver = true;
    clearTimeout(this.#again);
    clearTimeout(this.#limit);
    this.#unlisten?.();
    for (const exchange of this.#exchanges) exchange.giveUp("the call has ended");
    this.#leave();
    return true;
  }
}
