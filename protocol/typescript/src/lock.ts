// Runs a function under a lock, whose lease the background thread renews.
//
// `withLock` has two halves. `acquire` asks until the lock is granted: a long wait consists of many requests, between which the node keeps
// the position in line. `hold` runs the function, and releases the grant. The rest frees grants that a fault has left without a user, which
// would keep everybody waiting until their leases end.
//
// A waiter that is cancelled tells the cluster before it returns, because a proxy may keep its request alive.

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { checkInteger, checkOptions, ms } from "./check.js";
import { left, type Moment, moment } from "./clock.js";
import { type Context, scope } from "./context.js";
import { hasCode, isRefusal, LostError, TrineError } from "./errors.js";
import type { Nodes, Request } from "./http.js";
import { Lease } from "./lease.js";
import { sleep } from "./timers.js";

/** The wait of one request. A proxy would cut a longer one. */
const WAIT_MS_MAX = 25_000;
/** A single address may be a balancer, behind which only the end of a wait shows that it has gone to a frozen node. */
const BALANCED_WAIT_MS_MAX = 5_000;
/** How long the node keeps a waiter's position in line for its next request. */
const KEEP_MS = 3_000;
const PAUSE_MS = 100;
/** How long a waiter that gives up tries to tell the cluster. */
const LEAVE_MS = 2_000;
/** A release gets this time even if its lease is over. */
const RELEASE_MS_MIN = 1_000;
/** The time between two polls for the grant of an abandoned request. */
const SWEEP_MS = 250;
/** A client remembers so many failed releases. The grants of older ones have to expire. */
const UNRELEASED_MAX = 1_024;
/** A node's limit on a lease and on a minimum hold time. */
const HOLD_MS_MAX = 86_400_000;
const OPTIONS = ["lease", "atLeast", "signal", "shared", "permits", "note"];

export interface LockOptions {
  /** How long a dead holder keeps the lock; by default 10,000 ms. */
  lease?: number;
  /** How long to wait for the lock; by default for ever. The error is `LockHeld` for 0, and otherwise `LockTimeout`. */
  wait?: number;
  /** The minimum hold time of an exclusive lock, up to a day: nobody gets it until so long after its grant, even if the holder ends or dies. */
  atLeast?: number;
  /** Ends the wait. */
  signal?: AbortSignal;
  /** Holds the lock together with other shared holders. */
  shared?: boolean;
  /** Takes permits of a semaphore. */
  permits?: { count: number; of: number };
  /** What those see who look at the lock. */
  note?: string;
}

export type Holder<T> = (token: bigint, signal: AbortSignal) => T | Promise<T>;

/** Whether the function of `tryWithLock` has run, and what it has returned. */
export type Tried<T> = { ran: true; value: T } | { ran: false };

interface Grant {
  renew: Request<"lock/renew">;
  asked: Moment;
}

interface Wait {
  /** The end of the wait in line. */
  until: number;
  /** The end of the whole call, which gives a slow cluster time to answer. */
  end: number;
  /** Aborts when the call no longer waits. Few waits need it, and it costs as much as a request. */
  over?: AbortController;
  /** The last request, if the node keeps its position in line. */
  inLine?: Request<"lock/acquire">;
}

export async function withLock<T>(context: Context, lock: string, holder: Holder<T>, options: LockOptions): Promise<T> {
  checkOptions(options, "withLock", [...OPTIONS, "wait"]);
  checkInteger("lease", options.lease, 100, HOLD_MS_MAX);
  checkInteger("atLeast", options.atLeast, 0, HOLD_MS_MAX);
  if (options.atLeast && (options.shared || options.permits))
    throw new TypeError("atLeast needs an exclusive lock; leave out shared and permits");
  if (typeof holder !== "function") throw new TypeError("withLock takes a name, a function, and then the options");
  const waitMs = options.wait ?? Infinity;
  const until = context.nodes.clock.now() + waitMs;
  const end = context.nodes.clock.now() + context.nodes.limitFor(waitMs);
  for (;;) {
    const thread = context.thread();
    const releaseThread = thread.retain();
    const wait: Wait = { until, end };
    let grant: Grant;
    try {
      // The start of the thread must not take a part of the lease.
      await thread.ready;
      grant = await acquire(context, lock, wait, options);
    } catch (error) {
      const hasGivenUp = options.signal?.aborted || hasCode(error, "LockTimeout");
      if (hasGivenUp && wait.inLine) await leaveLine(context.nodes, wait.inLine);
      throw error;
    } finally {
      wait.over?.abort();
      releaseThread();
    }
    const ended = await hold(context, grant, holder, options);
    // If the grant was lost before the function could begin, the wait goes on.
    if (ended) return ended.value;
  }
}

export async function tryWithLock<T>(context: Context, lock: string, holder: Holder<T>, options: LockOptions): Promise<Tried<T>> {
  checkOptions(options, "tryWithLock", OPTIONS);
  if (typeof holder !== "function") throw new TypeError("tryWithLock takes a name, a function, and then the options");
  let hasBegun = false;
  const begin: Holder<T> = (token, signal) => {
    hasBegun = true;
    return holder(token, signal);
  };
  try {
    return { ran: true, value: await withLock(context, lock, begin, { ...options, wait: 0 }) };
  } catch (error) {
    // The function may throw `LockHeld` too, for another lock.
    if (!hasBegun && hasCode(error, "LockHeld")) return { ran: false };
    throw error;
  }
}

/** A name that no other holder has, so that holders in one process exclude each other too. */
function newHolderName(): string {
  return `${hostname()}-${process.pid}-${randomUUID().slice(0, 13)}`;
}

/** Asks for the lock until it is granted, or the wait is over. */
async function acquire({ nodes, unreleased }: Context, lock: string, wait: Wait, options: LockOptions): Promise<Grant> {
  const { until, end } = wait;
  const { lease: lease_ms = 10_000, signal, shared, permits, note } = options;
  const mode = shared ? ("shared" as const) : undefined;
  const waitMsMax = nodes.addresses.length === 1 ? BALANCED_WAIT_MS_MAX : WAIT_MS_MAX;
  const callOptions = (waitMs = 0) => ({ signal, deadline: Math.min(end - nodes.clock.now() - waitMs, nodes.connection.deadline) });
  let client = newHolderName();

  /** Repeats the failed releases of this lock, whose grants would keep it from being granted. */
  async function releaseEarlier(): Promise<void> {
    for (const earlier of unreleased) {
      if (earlier.lock !== lock) continue;
      try {
        await nodes.call("lock/release", earlier, callOptions());
      } catch (error) {
        if (!isRefusal(error)) throw error;
      }
      unreleased.delete(earlier);
    }
  }

  async function ask(): Promise<Grant> {
    const waitLeft = Math.max(until - nodes.clock.now(), 0);
    const wait_ms = ms(Math.min(waitLeft, waitMsMax));
    // If the wait needs another request, the node has to keep the position in line for it.
    // Only such a request can be withdrawn by another, which a signal may make necessary.
    const keepsPosition = waitLeft > waitMsMax || (signal !== undefined && wait_ms > 0);
    const keep_ms = keepsPosition ? KEEP_MS : 0;
    const request = { lock, client, lease_ms, wait_ms, keep_ms, mode, permits, note };
    let asked = moment();
    const onAnswer = (time: Moment) => {
      asked = time;
    };
    const onTry = () => {
      wait.inLine = keepsPosition ? request : undefined;
    };
    const { token } = await nodes.call("lock/acquire", request, { ...callOptions(wait_ms), once: true, onTry, onAnswer });
    return { renew: { lock, client, token, lease_ms }, asked };
  }

  for (;;) {
    try {
      await releaseEarlier();
      return await ask();
    } catch (error) {
      if (!(error instanceof TrineError)) throw error;
      const hasWrongCertificates = error.code === "Tls" && !nodes.hasReachedNode;
      if (hasWrongCertificates || nodes.clock.now() >= end) throw error;

      // Each holder has a name of its own, so the only deadlock is a wait for its own earlier try.
      const mayBeGranted = error.outcome === "unknown" || error.code === "Deadlock";
      if (mayBeGranted) {
        // Without the permission `lock:look`, this finds nothing, and such a grant stays until its lease ends.
        const shown = await nodes.call("lock/explain", { lock }, callOptions()).catch(() => undefined);
        const token = shown?.holders.find((held) => held.client === client)?.token;
        // That grant is not safe to use. The node that could not deliver it may come back, find its client gone, and release the lock while
        // the function works under it. So the next round releases it, and asks again.
        if (token) unreleased.add({ lock, client, token });
        if (nodes.clock.now() >= end) throw error;
        if (token) continue;
      } else {
        // The last request of a wait may have no time left, which the node takes for one that does not wait.
        if (error.code === "LockHeld" && options.wait) throw new TrineError("LockTimeout", "refused", error.detail, error.hint);
        const hasRequestEnded = error.code === "LockTimeout" || error.code === "WaitCancelled";
        const isFinal = error.outcome === "refused" && !hasRequestEnded;
        if (isFinal || nodes.clock.now() >= until) throw error;
      }

      // A wait without a limit would hide a wrong address for ever.
      if (nodes.isMisdirected) throw error;
      // The next request keeps the holder's name. The position in line may be reserved for it, and would hold up any other name.
      if (error.code === "LockTimeout") continue;
      if (error.code === "Deadlock") {
        // An earlier try under this name is still in line, and nobody would read its grant.
        wait.over ??= new AbortController();
        sweep(nodes, lock, client, wait.over.signal).catch(() => {});
        client = newHolderName();
      }
      await sleep(PAUSE_MS);
    }
  }
}

/** Repeats a request without its wait, which gives up its position. Closing the connection is not enough, since a proxy may keep it. */
async function leaveLine(nodes: Nodes, request: Request<"lock/acquire">): Promise<void> {
  const { lock, client } = request;
  const timeLimit = new AbortController();
  const timer = nodes.clock.setTimeout(() => timeLimit.abort(), LEAVE_MS);
  try {
    const { token } = await nodes.call("lock/acquire", { ...request, wait_ms: 0 }, { once: true, deadline: LEAVE_MS });
    // Its turn had just come.
    await nodes.call("lock/release", { lock, client, token }, { deadline: LEAVE_MS });
  } catch {
    // `LockHeld` is the usual answer. After any other failure, the position or the grant expires by itself.
  }
  // The first request may have been granted meanwhile. The caller waits for that release, because its program may exit next.
  await sweepOnce(nodes, lock, client, timeLimit.signal).catch(() => {});
  nodes.clock.clearTimeout(timer);
  // The request is still in line if its withdrawal has failed, or has overtaken it.
  sweep(nodes, lock, client, AbortSignal.timeout(WAIT_MS_MAX + KEEP_MS)).catch(() => {});
}

/** Watches a request that may still wait in line although nobody awaits it, and releases the grant that it gets. */
async function sweep(nodes: Nodes, lock: string, client: string, signal: AbortSignal): Promise<void> {
  for (;;) {
    await sleep(SWEEP_MS, { ref: false });
    const isWaiting = await sweepOnce(nodes, lock, client, signal);
    if (!isWaiting) return;
  }
}

/** Releases the grant of an abandoned request, if it has one. Resolves to true if the request still waits in line. */
async function sweepOnce(nodes: Nodes, lock: string, client: string, signal: AbortSignal): Promise<boolean> {
  const { holders, waiters } = await nodes.call("lock/explain", { lock }, { signal });
  const token = holders.find((held) => held.client === client)?.token;
  if (token) await nodes.call("lock/release", { lock, client, token }, { signal });
  return waiters.some((waiter) => waiter.client === client);
}

/** Resolves to false if the grant had certainly ended before. `until` is the end of its lease. */
async function releaseGrant({ nodes, unreleased }: Context, grant: Grant, until: Moment): Promise<boolean> {
  const { lock, client, token } = grant.renew;
  const request = { lock, client, token };
  // The lease ends by itself, so a cluster that does not answer must not hold up the caller for longer.
  const deadline = Math.max(Math.min(left(until), nodes.connection.deadline), RELEASE_MS_MIN);
  let tries = 0;
  // The failures of the tries that certainly had no effect. A try that joins a slow one sees the last failure again.
  const notDone = new Set<TrineError>();
  const onTry = (lastError?: TrineError) => {
    tries++;
    if (lastError?.outcome === "not_done") notDone.add(lastError);
  };
  try {
    const { was_held } = await nodes.call("lock/release", request, { deadline, onTry });
    // After a repetition, another try may have freed the lock.
    return was_held || tries - notDone.size > 1;
  } catch (error) {
    if (isRefusal(error)) return false;
    unreleased.add(request);
    const [oldest] = unreleased;
    if (oldest && unreleased.size > UNRELEASED_MAX) unreleased.delete(oldest);
    return true;
  }
}

/** Runs the holder while the grant is renewed, and releases it. Returns nothing if the grant has ended before the holder could begin. */
async function hold<T>(context: Context, grant: Grant, holder: Holder<T>, options: LockOptions): Promise<{ value: T } | undefined> {
  const { lock, client, token } = grant.renew;
  const { atLeast, signal: waiting } = options;
  const thread = context.thread();
  const id = thread.newId();
  const releaseThread = thread.retain();
  const lease = new Lease(thread, `the lock '${lock}'`, grant.asked, context.nodes.connection.urls);
  // The first event tells how long the lease is certain, or that it is lost.
  await new Promise<void>((resolve) => {
    thread.leases.set(id, (event) => {
      lease.onEvent(event);
      resolve();
    });
    thread.sendNow({ type: "holdLock", id, ...grant });
  });

  const stopRenewing = () => {
    lease.end();
    const wasRenewing = thread.leases.delete(id);
    if (!wasRenewing) return;
    thread.sendNow({ type: "dropLock", id });
    releaseThread();
  };
  let released: Promise<boolean> | undefined;
  const release = () => {
    if (!released) {
      stopRenewing();
      released = releaseGrant(context, grant, lease.until);
    }
    return released;
  };
  // A handler that has outlived its attempt may never leave its function. It may still be at work, so the lease has to run out.
  const abandon = (reason: Error) => {
    lease.abort(reason);
    stopRenewing();
  };
  // A step that waits ends its flow inside the holder, which does no more work. So the lock can be released at once.
  const leave = (reason: Error) => {
    lease.abort(reason);
    void release();
  };
  // Is set if the caller is the handler of a job.
  const outer = scope.getStore();
  outer?.abandoned.listeners.add(abandon);
  const held = { name: lock, isReleased: () => released !== undefined };
  const run = () => holder(BigInt(token), lease.signal);
  try {
    waiting?.throwIfAborted();
    if (outer?.abandoned.reason) throw outer.abandoned.reason;
    if (lease.isStopped()) return undefined;
    if (atLeast) {
      await context.nodes.call("lock/hold-at-least", { lock, client, token, at_least_ms: atLeast }, { signal: waiting });
      lease.check();
    }
    const value = await (outer ? scope.run({ ...outer, locks: [...outer.locks, leave], lock: held }, run) : run());
    lease.check();
    const wasHeld = await release();
    if (!wasHeld) throw new LostError(`the lock '${lock}' is lost: its grant had ended before the release`);
    return { value };
  } finally {
    outer?.abandoned.listeners.delete(abandon);
    await release();
  }
}
