// One call: asks one node after the other while that is safe, until one answers or refuses, or the deadline or the signal ends it.
//
// `run` sets the deadline, and `#enter` waits for one of the client's slots (`slots.ts`). `#try` then sends one request (`exchange.ts`). The
// next try starts after `#fail`, or, if the route allows two at a time, when one is slow. Answers, timers and the signal race to end the
// call, and `#end` lets only the first of them count.

import type { Address } from "./addresses.js";
import { type Body, encodeRequest } from "./body.js";
import { TIMER_MS_MAX } from "./check.js";
import { moment } from "./clock.js";
import { TrineError } from "./errors.js";
import { afterReading, Exchange, errorOf, type Reply, read } from "./exchange.js";
import { giveBack } from "./give-back.js";
import type { CallOptions, Nodes } from "./http.js";
import { type Traits, traitsOf } from "./routes.js";
import type { Slots, Turn } from "./slots.js";
import { type Clock, queueMicrotask, realClock } from "./timers.js";
import type { Routes } from "./wire.js";

/** A node answers within 5 s and the request's wait. */
const ANSWER_MS = 6_000;
/**
 * A round-robin balancer counts probes too. With a fixed `ANSWER_MS`, the same number of probes would come between any two tries, which
 * could then all hit one frozen node.
 */
const ANSWER_JITTER_MS = 2_000;
/** The time for an answer that was under way when its request was aborted. */
const LINGER_MS = 1_000;
/** A try without an answer is joined by another after a time between these two. The first goes on, since the whole cluster may be slow. */
const OVERLAP_MS_MIN = 100;
const OVERLAP_MS_MAX = 2_000;
/** The most tries of one call at a time. */
const OVERLAPS_MAX = 8;
/** The least number of tries without a pause, because one address may stand for three nodes. */
const ROUND_MIN = 3;
/** For so long, pauses are short. After that it is an outage. */
const FAILOVER_MS = 4_000;
/** A cluster that has not served a call within this time counts as away, and not merely as slow. */
export const AWAY_MS = 2_000;
const FAILOVER_PAUSE_MS = 100;
const PAUSE_MS_MAX = 1_000;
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

export function isOfNode({ code }: TrineError): boolean {
  return OF_NODE.has(code);
}

/** No repetition of the request would help, or none soon. */
function endsCall({ code, outcome }: TrineError): boolean {
  return outcome === "refused" || code === "QueueFull";
}

/**
 * The errors of calls that have failed because a node or a leader was away, each with the addresses of its client. The loss of a lock that
 * was not renewed in time is here too. It has no addresses unless a renewal has found them away.
 */
export const foundAway = new WeakMap<Error, string[]>();

/** The calls of a signal share one listener, because Node.js warns of a leak at the eleventh. */
const listeners = new WeakMap<AbortSignal, { aborts: Set<() => void>; handleEvent(): void }>();

/** Calls `abort` when the signal aborts, unless the returned function is called before. */
export function listen(signal: AbortSignal, abort: () => void): () => void {
  const listener = listeners.get(signal) ?? {
    aborts: new Set<() => void>(),
    handleEvent() {
      for (const each of listener.aborts) each();
    },
  };
  listeners.set(signal, listener);
  listener.aborts.add(abort);
  if (listener.aborts.size === 1) signal.addEventListener("abort", listener.handleEvent);
  return () => {
    listener.aborts.delete(abort);
    if (!listener.aborts.size) signal.removeEventListener("abort", listener.handleEvent);
  };
}

/** Waits for a time, or throws the reason of the signal. */
export function pause(ms: number, signal?: AbortSignal, clock = realClock): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const end = () => {
      clock.clearTimeout(timer);
      unlisten?.();
      if (signal?.aborted) reject(signal.reason);
      else resolve();
    };
    const timer = clock.setTimeout(end, ms);
    const unlisten = signal && listen(signal, end);
  });
}

/** An exponential back-off from 10 ms up to a limit, whose second half is random. */
export function backOff(doublings: number, maxMs: number): number {
  const pauseMs = Math.min(10 * 2 ** doublings, maxMs);
  return (pauseMs * (1 + Math.random())) / 2;
}

/** How far a call has come. Another call can go on from there. */
export interface Progress {
  /** The deadline counts from here. */
  began: number;
  mayBeDone: boolean;
  /** The try that has been answered, or else the last one. */
  exchange?: Exchange;
  /** The failure of that try, if it is still to be dealt with. */
  error?: TrineError;
}

export class Call<A> {
  /** The deadline counts from here. */
  #began = 0;
  readonly #clock: Clock;
  readonly #traits: Traits;
  readonly #slots: Slots;
  /** Is absent if the call has `compose`. */
  #body?: Body;
  readonly #waitMs: number;
  readonly #limitMs: number;
  readonly #exchanges = new Set<Exchange>();
  #lastExchange?: Exchange;
  readonly #start = () => void this.#try().catch((error) => this.#throw(error));
  /** Where the next try starts its search for a node. */
  #next?: Address;
  #retryTimer?: NodeJS.Timeout;
  #deadlineTimer?: NodeJS.Timeout;
  #unlisten?: () => void;
  #lastError?: TrineError;
  #failingSince?: number;
  #tries = 0;
  #failures = 0;
  #tlsFaults = 0;
  /** Is set once a try has ended with an unknown outcome. */
  #mayBeDone = false;
  /** Is set once a try has found a node or a leader away. */
  #hasMetOutage = false;
  #isOver = false;
  /** Is set while the call has a slot, or a position in the line for one. */
  #turn?: Turn;
  #resolve?: (answer: A) => void;
  #reject?: (error: unknown) => void;

  constructor(
    private readonly nodes: Nodes,
    private readonly route: keyof Routes,
    private readonly request: object,
    private readonly options: CallOptions<A>,
  ) {
    this.#clock = nodes.clock;
    this.#traits = traitsOf(route);
    this.#slots = nodes.slots[this.#traits.newWork ?? "other"];
    this.#waitMs = (request as { wait_ms?: number }).wait_ms ?? 0;
    const deadline = options.deadline ?? nodes.connection.deadline;
    this.#limitMs = Math.max(Math.ceil(deadline + this.#waitMs), 1);
  }

  get progress(): Progress {
    // A refusal is about this request, and says nothing about the one that goes on from here.
    const error = this.#lastError && !endsCall(this.#lastError) ? this.#lastError : undefined;
    return { began: this.#began, mayBeDone: this.#mayBeDone, exchange: this.#lastExchange, error };
  }

  run(): Promise<A> {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      const { signal, compose, resumes } = this.options;
      if (!compose) this.#body = this.#encode(this.request);
      signal?.throwIfAborted();
      if (signal) this.#unlisten = listen(signal, () => this.abort(signal.reason));
      // Nothing can be sent while the caller's code runs on, such as a loop that makes a million calls, so that time does not count.
      queueMicrotask(() => {
        if (this.#isOver) return;
        this.#countFrom(resumes?.began ?? this.#clock.now());
        if (resumes) this.#resume(resumes);
        else this.#enter();
      });
    });
  }

  #resume({ mayBeDone, exchange, error }: Progress): void {
    this.#mayBeDone = mayBeDone;
    this.#lastExchange = exchange;
    if (!exchange || !error) {
      this.#enter();
      return;
    }
    this.#tries++;
    try {
      this.#fail(exchange.address, error);
    } catch (finalError) {
      this.#throw(finalError);
    }
  }

  #encode(request: object): Body {
    return encodeRequest(request, { isVerbatim: this.options.isVerbatim, asksRaw: this.#traits.hasPayloads });
  }

  #currentBody(): Body {
    return this.#body ?? (this.options.compose?.() as Body);
  }

  #setTimer(ms: number, call: () => void): NodeJS.Timeout {
    return afterReading(ms, call, this.#clock);
  }

  #countFrom(began: number): void {
    this.#began = began;
    this.#clock.clearTimeout(this.#deadlineTimer);
    if (this.#limitMs > TIMER_MS_MAX) return;
    const leftMs = Math.max(Math.ceil(began + this.#limitMs - this.#clock.now()), 1);
    this.#deadlineTimer = this.#setTimer(leftMs, () => {
      // The deadline may have moved while the answers were read.
      if (this.#began === began) this.#expire();
    });
  }

  /**
   * A burst may take longer than the deadline although the cluster is healthy. So until its first try, a call counts from the last answer
   * to another one. A call with a limit of its own keeps that. Returns whether the deadline has moved.
   */
  #postponeDeadline(): boolean {
    const { servedAt } = this.#slots;
    const mayPostpone = this.#tries === 0 && !this.#mayBeDone && this.options.deadline === undefined && servedAt > this.#began;
    if (mayPostpone) this.#countFrom(servedAt);
    return mayPostpone;
  }

  /** Starts a try once the call has a slot. A long poll needs none. */
  #enter(): void {
    if (this.#isOver) return;
    if (this.#waitMs || this.options.mayWait || this.#turn) {
      this.#start();
      return;
    }
    const { queue, topic } = this.request as { queue?: string; topic?: string };
    const subject = this.#traits.newWork === "send" ? (queue ?? topic ?? "") : "";
    this.#turn = { start: this.#start, isRepeated: this.#lastExchange !== undefined, subject, slots: this.options.slots ?? 1 };
    this.#slots.enter(this.#turn);
  }

  get #triesInFlight(): number {
    return this.#tries - this.#failures;
  }

  #leave(): void {
    if (this.#turn) this.#slots.leave(this.#turn);
    this.#turn = undefined;
  }

  async #try(): Promise<void> {
    if (this.#isOver || this.#triesInFlight >= OVERLAPS_MAX) return;
    this.#postponeDeadline();
    // The deadline's timer is about to fire. Sending now would only make the outcome unknown.
    if (this.#clock.now() >= this.#began + this.#limitMs) return;
    const { nodes, options } = this;
    options.onTry?.(this.#lastError);
    // A request that cannot be encoded fails before any search for a node.
    this.#currentBody();
    const isRepeated = this.#tries > 0;
    this.#tries++;
    const mayOverlap = this.#traits.mayOverlap && !options.once;
    // One node must not use up the deadline.
    const spareMs = this.#began + this.#limitMs - this.#clock.now() - this.#waitLeft();
    const shareMs = Math.max(spareMs, 0) / 3;

    let address = this.#next ?? nodes.current;
    const wantsOtherNode = isRepeated && (!this.#lastError || OF_NODE.has(this.#lastError.code));
    if (wantsOtherNode) this.#leaveConnections();
    // A probe costs a round trip, but a request to a frozen node costs seconds and leaves an unknown outcome.
    const needsSearch = isRepeated || !mayOverlap || nodes.isUnsure;
    if (needsSearch && !address.isFresh) address = await address.findRunning(shareMs);
    if (this.#isOver) return;
    this.#next = address.next;

    const asked = moment();
    const waitMs = this.#waitLeft();
    const exchange = this.#post(address, waitMs);
    if (mayOverlap) {
      const overlapMs = Math.min(options.overlapMs ?? Infinity, shareMs, OVERLAP_MS_MAX);
      this.#tryAfter(waitMs + Math.max(overlapMs, OVERLAP_MS_MIN));
    }
    try {
      const answer = read(exchange, await exchange.answered) as A;
      const failure = options.failure?.(answer);
      if (failure) throw errorOf(failure);
      if (this.#turn) this.#slots.servedAt = this.#clock.now();
      this.#exchanges.delete(exchange);
      const isFirstEnd = this.#end();
      if (!isFirstEnd) return;
      this.#lastExchange = exchange;
      if (needsSearch) nodes.stayAt(address);
      options.onAnswer?.(asked);
      this.#resolve?.(answer);
    } catch (error) {
      this.#exchanges.delete(exchange);
      options.signal?.throwIfAborted();
      if (!(error instanceof TrineError)) throw error;
      if (!this.#isOver) this.#fail(address, error);
    }
  }

  /** A single address may be a balancer, which chooses another node only for a new connection. */
  #leaveConnections(): void {
    if (this.nodes.addresses.length > 1) return;
    this.#lastExchange?.carrier?.retire?.();
    this.nodes.current.closeIdle();
  }

  /** Sends the request with what is left of its wait. */
  #post(address: Address, waitMs: number): Exchange {
    const shortened = waitMs === this.#waitMs ? undefined : this.#encode({ ...this.request, wait_ms: waitMs });
    const jitterMs = Math.round(Math.random() * ANSWER_JITTER_MS);
    const exchange = new Exchange(address, this.route, () => shortened ?? this.#currentBody(), waitMs + ANSWER_MS + jitterMs);
    if (this.#traits.wins) exchange.onLateAnswer = (reply) => this.#giveBack(exchange, reply);
    address.lanes.carry(exchange);
    this.#exchanges.add(exchange);
    this.#lastExchange = exchange;
    return exchange;
  }

  #giveBack(exchange: Exchange, reply: Reply): void {
    try {
      giveBack(this.nodes, this.route, this.request, read(exchange, reply));
    } catch {
      // The usual answer is the error of a cancelled call.
    }
  }

  /** A wait never shrinks to 0, which would make it another kind of request. */
  #waitLeft(): number {
    const elapsedMs = Math.floor(this.#clock.now() - this.#began);
    return this.#waitMs > 0 ? Math.max(this.#waitMs - elapsedMs, this.#traits.waitMsMin ?? 1) : this.#waitMs;
  }

  #tryAfter(ms: number): void {
    this.#clock.clearTimeout(this.#retryTimer);
    this.#retryTimer = this.#setTimer(ms, () => this.#enter());
  }

  /** Schedules the next try after a failure, or throws the error of the call. */
  #fail(address: Address, error: TrineError): void {
    const { nodes } = this;
    this.#lastError = error;
    this.#failures++;
    this.#failingSince ??= this.#clock.now();
    if (error.outcome === "unknown") this.#mayBeDone = true;
    // If TLS fails at every node, and has never worked, the settings are wrong. Once it has worked, a fault is an outage: a balancer that
    // restarts may show a placeholder certificate for a while.
    const mayHaveWrongCertificates = error.code === "Tls" && !nodes.hasReachedNode;
    if (isOfNode(error) && error.code !== "DeadlineExceeded" && !mayHaveWrongCertificates) this.#hasMetOutage = true;
    this.#tlsFaults = mayHaveWrongCertificates ? this.#tlsFaults + 1 : 0;

    const isFinal = endsCall(error) || this.#tlsFaults >= nodes.addresses.length;
    if (isFinal) {
      // A refusal is an answer too.
      if (this.#turn) this.#slots.servedAt = this.#clock.now();
      nodes.stayAt(address);
      throw this.#finalError(error);
    }
    nodes.moveFrom(address);
    if (this.#mayBeDone && this.options.once) throw this.#finalError(error);

    const isOutage = this.#clock.now() - this.#failingSince >= FAILOVER_MS;
    if (isOutage) this.options.onOutage?.(error);
    const pauseMs = this.#pause(error, isOutage);
    // A wait may have hours left, but no more than the deadline is spent on failures.
    const endOfCall = this.#began + this.#limitMs;
    const endOfFailures = this.#failingSince - this.#waitMs + this.#limitMs;
    const end = Math.min(endOfCall, endOfFailures);
    const wasLastInFlight = this.#triesInFlight === 0;
    if (wasLastInFlight && this.#clock.now() + pauseMs >= end) throw this.#finalError(error);
    this.#next = address.next;
    // A pause frees the slot. Calls that wait for the owner of a key, say, would otherwise keep all others out until their deadlines.
    if (wasLastInFlight && pauseMs) this.#leave();
    this.#tryAfter(pauseMs);
  }

  #pause({ code, retryAfter }: TrineError, isOutage: boolean): number {
    if (!OF_NODE.has(code)) return retryAfter + backOff(this.#failures, PAUSE_MS_MAX);
    // Another node may serve the request, so the call pauses only after a round of all nodes.
    const round = Math.max(this.nodes.addresses.length, ROUND_MIN);
    if (this.#failures % round !== 0) return 0;
    return backOff(this.#failures / round, isOutage ? PAUSE_MS_MAX : FAILOVER_PAUSE_MS);
  }

  /** An earlier try may have been executed although its answer is missing, and may even be why the last one is refused. */
  #finalError({ code, outcome, detail, hint, retryAfter }: TrineError): TrineError {
    const mayBeDone = this.#mayBeDone || this.#findSent() !== undefined;
    const error = new TrineError(code, mayBeDone ? "unknown" : outcome, detail, hint, retryAfter);
    const hasTriedLong = this.#tries > 0 && this.#clock.now() - this.#began >= this.#waitMs + AWAY_MS;
    if (isOfNode(error) && (this.#hasMetOutage || hasTriedLong)) foundAway.set(error, this.nodes.connection.urls);
    return error;
  }

  #findSent(): Exchange | undefined {
    for (const exchange of this.#exchanges) if (exchange.isSent) return exchange;
    return undefined;
  }

  #expire(): void {
    if (this.#isOver || this.#postponeDeadline()) return;
    const sent = this.#findSent();
    const [oldest] = this.#exchanges;
    // A caller whose deadlines are short would otherwise never leave a silent node.
    if (oldest) {
      this.nodes.moveFrom(oldest.address);
      this.#leaveConnections();
    }
    const what = sent ? `${sent.address.url} has not answered` : "the request could not be sent";
    const late = new TrineError(sent ? "NoAnswer" : "Unreachable", "not_done", `${what} within the deadline of ${this.#limitMs} ms`);
    this.#throw(this.#finalError(this.#lastError ?? late));
  }

  abort(reason: unknown): void {
    const sent = this.#findSent();
    // The signal may be a timeout that is too short for any other sign of a silent node.
    if (this.#exchanges.size) this.nodes.isUnsure = true;
    if (sent && (reason as Error | undefined)?.name === "TimeoutError") this.#leaveConnections();
    if (sent && this.#traits.wins) {
      // The node may have granted a lock or a job just before the abort. If nobody read that answer, it would be stuck for its lease.
      sent.carrier?.hangUp(sent);
      this.#retryTimer = this.#setTimer(LINGER_MS, () => this.#throw(reason));
    } else {
      this.#throw(reason);
    }
  }

  #throw(error: unknown): void {
    const isFirstEnd = this.#end();
    if (isFirstEnd) this.#reject?.(error);
  }

  /** Returns false if the call had ended before. */
  #end(): boolean {
    if (this.#isOver) return false;
    this.#isOver = true;
    this.#mayBeDone ||= this.#findSent() !== undefined;
    this.#clock.clearTimeout(this.#retryTimer);
    this.#clock.clearTimeout(this.#deadlineTimer);
    this.#unlisten?.();
    for (const exchange of this.#exchanges) exchange.giveUp("the call has ended");
    this.#leave();
    return true;
  }
}
