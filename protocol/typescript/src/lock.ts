// Runs a function under a lock, whose lease the client's own thread renews.

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { known, ms, whole } from "./check.js";
import { left, type Moment, moment, now } from "./clock.js";
import { type Context, scope } from "./context.js";
import { hasCode, LostError, TrineError } from "./errors.js";
import type { Nodes, Request } from "./http.js";
import { Lease } from "./keeper.js";

/** The wait of one request. A proxy would cut a longer one. */
const WAIT_MS_MAX = 25_000;
/** A single address may be a balancer, behind which only the end of a wait shows that it has gone to a frozen node. */
const BALANCED_WAIT_MS_MAX = 5_000;
/** So long its place in line waits for the next request. */
const KEEP_MS = 3_000;
const PAUSE_MS = 100;
/** The time between two looks for the grant of an abandoned request. */
const SWEEP_MS = 250;
/** A client remembers so many failed releases. The grants of older ones have to expire. */
const UNRELEASED_MAX = 1_024;

export interface LockOptions {
  /** How long a dead holder keeps the lock; by default 10,000 ms. */
  lease?: number;
  /** How long to wait for the lock; by default for ever. The error is `LockHeld` for 0, and otherwise `LockTimeout`. */
  wait?: number;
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

interface Grant {
  renew: Request<"lock/renew">;
  asked: Moment;
}

interface Wait {
  /** The end of the wait in line, and that of the whole call. */
  until: number;
  end: number;
  /** Aborts when the call no longer waits. */
  over: AbortSignal;
}

export async function withLock<T>(context: Context, lock: string, holder: Holder<T>, options: LockOptions): Promise<T> {
  known(options, "withLock", ["lease", "wait", "signal", "shared", "permits", "note"]);
  whole("lease", options.lease, 100, 86_400_000);
  if (typeof holder !== "function") throw new TypeError("withLock takes a name, a function, and then the options");
  const waitMs = options.wait ?? Infinity;
  const [until, end] = [now() + waitMs, now() + context.nodes.limitFor(waitMs)];
  for (;;) {
    // The start of the thread must not take a part of the lease.
    const keeper = context.keeper();
    const unuse = keeper.use();
    const waiting = new AbortController();
    const grant = await keeper.ready
      .then(() => acquire(context, lock, { until, end, over: waiting.signal }, options))
      .finally(() => {
        waiting.abort();
        unuse();
      });
    const ended = await hold(context, grant, holder, options.signal);
    if (ended) return ended.value;
  }
}

async function acquire({ nodes, unreleased }: Context, lock: string, { until, end, over }: Wait, options: LockOptions): Promise<Grant> {
  const { lease: lease_ms = 10_000, signal, shared, permits, note } = options;
  const waitMsMax = nodes.addresses.length === 1 ? BALANCED_WAIT_MS_MAX : WAIT_MS_MAX;
  const calling = (waitMs = 0) => ({ signal, deadline: Math.min(end - now() - waitMs, nodes.connection.deadline) });
  // A name of its own makes each holder exclude the others of its process.
  const newName = (): string => `${hostname()}-${process.pid}-${randomUUID().slice(0, 13)}`;
  for (let client = newName(); ; ) {
    try {
      for (const earlier of unreleased) {
        if (earlier.lock !== lock) continue;
        await nodes.call("lock/release", earlier, calling()).catch((error) => isRefusal(error) || Promise.reject(error));
        unreleased.delete(earlier);
      }
      const wait_ms = ms(Math.min(Math.max(until - now(), 0), waitMsMax));
      const keep_ms = until - now() > waitMsMax ? KEEP_MS : 0;
      const request = { lock, client, lease_ms, wait_ms, keep_ms, mode: shared ? ("shared" as const) : undefined, permits, note };
      let asked = moment();
      const { token } = await nodes.call("lock/acquire", request, { ...calling(wait_ms), once: true, onAnswer: (time) => (asked = time) });
      return { renew: { lock, client, token, lease_ms }, asked };
    } catch (error) {
      if (!(error instanceof TrineError) || (error.code === "Tls" && !nodes.hasReachedNode) || now() >= end) throw error;
      // Each holder has a name of its own, so the only deadlock is a wait for its own earlier try.
      if (error.outcome === "unknown" || error.code === "Deadlock") {
        // The lock may be ours. Without the grant to look, it stays so until its lease ends.
        const shown = await nodes.call("lock/explain", { lock }, calling()).catch(() => undefined);
        const token = shown?.holders.find((held) => held.client === client)?.token;
        // The node that failed takes this grant back when it returns, so it is not safe to use.
        if (token) unreleased.add({ lock, client, token });
        if (now() >= end) throw error;
        if (token) continue;
      } else if (error.code === "LockHeld" && options.wait) throw new TrineError("LockTimeout", "refused", error.detail, error.hint);
      else if (now() >= until || (error.outcome === "refused" && !hasCode(error, "LockTimeout", "WaitCancelled"))) throw error;
      // A wait without a limit would hide a wrong address for ever.
      if (nodes.isMisdirected) throw error;
      // The place in line may be reserved for the name, and would hold up a request under any other.
      if (error.code === "LockTimeout") continue;
      if (error.code === "Deadlock") {
        sweep(nodes, lock, client, over).catch(() => {});
        client = newName();
      }
      await sleep(PAUSE_MS);
    }
  }
}

const isRefusal = (error: unknown) => error instanceof TrineError && error.outcome === "refused";

/** Watches a request that may still wait in line although its node has failed, and releases the grant that it gets. */
async function sweep(nodes: Nodes, lock: string, client: string, signal: AbortSignal): Promise<void> {
  for (let isWaiting = true; isWaiting; ) {
    await sleep(SWEEP_MS, undefined, { ref: false });
    const { holders, waiters } = await nodes.call("lock/explain", { lock }, { signal });
    const token = holders.find((held) => held.client === client)?.token;
    if (token) await nodes.call("lock/release", { lock, client, token }, { signal });
    isWaiting = waiters.some((waiter) => waiter.client === client);
  }
}

/** Returns nothing if the grant has ended before the holder could begin. */
async function hold<T>(context: Context, grant: Grant, holder: Holder<T>, waiting?: AbortSignal): Promise<{ value: T } | undefined> {
  const keeper = context.keeper();
  const { lock, client, token } = grant.renew;
  const [id, unuse, lease] = [keeper.newId(), keeper.use(), new Lease(keeper, `the lock '${lock}'`, grant.asked)];
  await new Promise<void>((resolve) => {
    keeper.leases.set(id, (news) => resolve(lease.hear(news)));
    keeper.order({ is: "hold", id, ...grant });
  });

  const stopRenewing = () => {
    lease.end();
    if (!keeper.leases.delete(id)) return;
    keeper.order({ is: "drop", id });
    unuse();
  };
  let released: Promise<boolean> | undefined;
  /** Resolves to false if the grant had certainly ended before. */
  const release = () => {
    if (released) return released;
    stopRenewing();
    let tries = 0;
    // The lease ends by itself, so a cluster that does not answer must not hold up the caller for longer.
    const calling = { deadline: Math.max(Math.min(left(lease.until), context.nodes.connection.deadline), 1_000), onTry: () => tries++ };
    released = context.nodes.call("lock/release", { lock, client, token }, calling).then(
      ({ was_held }) => was_held || tries > 1,
      (error) => {
        if (isRefusal(error)) return false;
        const [oldest] = context.unreleased.add({ lock, client, token });
        if (oldest && context.unreleased.size > UNRELEASED_MAX) context.unreleased.delete(oldest);
        return true;
      },
    );
    return released;
  };
  // A handler that has outlived its attempt may never leave its function. It may still be at work, so the lease has to run out.
  const abandon = (reason: Error) => {
    lease.abort(reason);
    stopRenewing();
  };
  const leave = (reason: Error) => {
    lease.abort(reason);
    void release();
  };
  const outer = scope.getStore();
  outer?.abandoned.listeners.add(abandon);
  const run = () => holder(BigInt(token), lease.signal);
  try {
    waiting?.throwIfAborted();
    if (outer?.abandoned.reason) throw outer.abandoned.reason;
    if (lease.isStopped()) return undefined;
    const value = await (outer ? scope.run({ ...outer, locks: [...outer.locks, leave] }, run) : run());
    lease.check();
    if (!(await release())) throw new LostError(`the lock '${lock}' is lost: its grant had ended before the release`);
    return { value };
  } finally {
    outer?.abandoned.listeners.delete(abandon);
    await release();
  }
}
