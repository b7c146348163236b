// Runs a function under a lock, whose lease the client's own thread renews.

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { known, ms, whole } from "./check.js";
import { left, type Moment, moment, now } from "./clock.js";
import { type Context, scope } from "./context.js";
import { hasCode, LostError, TrineError } from "./errors.js";
import type { Request } from "./http.js";
import { Lease } from "./keeper.js";

/** The wait of one request. A proxy would cut a longer one, and behind a proxy only its end shows that a node is frozen. */
const WAIT_MS_MAX = 25_000;
/** So long its place in line waits for the next request. */
const KEEP_MS = 3_000;
const PAUSE_MS = 100;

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

export async function withLock<T>(context: Context, lock: string, holder: Holder<T>, options: LockOptions): Promise<T> {
  known(options, "withLock", ["lease", "wait", "signal", "shared", "permits", "note"]);
  whole("lease", options.lease, 100, 86_400_000);
  if (typeof holder !== "function") throw new TypeError("withLock takes a name, a function, and then the options");
  const until = now() + (options.wait ?? Infinity);
  for (;;) {
    // The start of the thread must not take a part of the lease.
    const keeper = context.keeper();
    const unuse = keeper.use();
    const grant = await keeper.ready.then(() => acquire(context, lock, until, options)).finally(unuse);
    const ended = await hold(context, grant, holder, options.signal);
    if (ended) return ended.value;
  }
}

async function acquire({ nodes }: Context, lock: string, until: number, options: LockOptions): Promise<Grant> {
  const { lease: lease_ms = 10_000, signal, shared, permits, note } = options;
  const { deadline } = nodes.connection;
  // A name of its own makes each holder exclude the others of its process.
  const newName = (): string => `${hostname()}-${process.pid}-${randomUUID().slice(0, 13)}`;
  for (let client = newName(); ; ) {
    const [asked, wait_ms] = [moment(), ms(Math.min(Math.max(until - now(), 0), WAIT_MS_MAX))];
    const keep_ms = until - now() > WAIT_MS_MAX ? KEEP_MS : 0;
    const request = { lock, client, lease_ms, wait_ms, keep_ms, mode: shared ? ("shared" as const) : undefined, permits, note };
    try {
      // A late try of the same request would wait for the whole time again, so this loop makes the late ones.
      const { token } = await nodes.call("lock/acquire", request, { signal, once: true, deadline: deadline - wait_ms });
      return { renew: { lock, client, token, lease_ms }, asked };
    } catch (error) {
      if (!(error instanceof TrineError) || error.code === "Tls") throw error;
      if (error.outcome === "unknown") {
        // The lock may be ours. Without the grant to look, it stays so until its lease ends.
        const shown = await nodes.call("lock/explain", { lock }, { signal }).catch(() => undefined);
        const token = shown?.holders.find((held) => held.client === client)?.token;
        if (token) return { renew: { lock, client, token, lease_ms }, asked };
        if (now() > until + deadline) throw error;
      } else if (error.code === "LockHeld" && options.wait) throw new TrineError("LockTimeout", "refused", error.detail, error.hint);
      else if (now() >= until || (error.outcome === "refused" && !hasCode(error, "LockTimeout", "WaitCancelled"))) throw error;
      // After a timeout, the place in line is reserved for the name.
      if (error.code === "LockTimeout") continue;
      client = newName();
      await sleep(PAUSE_MS);
    }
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
    const calling = { signal: AbortSignal.timeout(ms(Math.max(left(lease.until), 1_000))), onTry: () => tries++ };
    released = context.nodes.call("lock/release", { lock, client, token }, calling).then(
      ({ was_held }) => was_held || tries > 1,
      (error) => !(error instanceof TrineError && error.outcome === "refused"),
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
