// What the parts of one client share, and the job in which the calling code runs.

import { AsyncLocalStorage } from "node:async_hooks";
import type { BackgroundThread } from "./background.js";
import type { Branch } from "./branch.js";
import { warnOnce } from "./check.js";
import type { DedupIds } from "./dedup.js";
import { Snooze } from "./errors.js";
import type { Nodes, Request } from "./http.js";
import type { Job } from "./job.js";
import type { AttemptLog } from "./logs.js";
import type { ResultWaits } from "./results.js";
import type { Sender } from "./send.js";
import type { LockToken, QueueReceipt } from "./wire.js";

/** Connects a tracer, such as OpenTelemetry. */
export interface Tracing {
  /**
   * Writes the current trace into the headers of a job that is being sent. It cannot fail the send: the job goes without the headers that
   * do not fit, `baggage` first, or are not printable ASCII, and without all of them if the hook throws.
   */
  inject?(headers: Record<string, string>): void;
  /** Surrounds an attempt. It has to call `run`, which rejects if the attempt fails. */
  around?(job: Job<unknown>, run: () => Promise<void>): Promise<unknown>;
  /**
   * Surrounds each send of a task, and the function of each step that is not replayed. It should call `run`, which rejects if that work
   * fails. Whatever the hook does, the work runs once and keeps its own outcome.
   */
  aroundSpan?(span: Span, run: () => Promise<void>): Promise<unknown>;
}

export interface Span {
  /** `send TASK` or `step NAME`. */
  name: string;
  task: string;
  /** The queue of the job, or the topic to which it is published. */
  queue: string;
  /** The name of the step; absent for a send. */
  step?: string;
}

export interface Context {
  nodes: Nodes;
  tracing: Tracing;
  dedupIds: DedupIds;
  sender: Sender;
  resultWaits: ResultWaits;
  /** Starts the background thread unless it runs. */
  thread(): BackgroundThread;
  /** The releases that have reached no node. Leases stand still while the cluster is down, so their grants outlast the outage. */
  unreleased: Set<Request<"lock/release">>;
}

/** The job in which some code runs. It follows a handler through each `await`, so that a send or a lock finds it without an argument. */
export interface Scope {
  /** Names the delivery to the background thread. */
  id: number;
  /** Names that thread, because each client has its own. */
  threadId: number;
  timeout?: { at: number };
  headers: Record<string, string>;
  /** Is set if the task reports its log. */
  log?: AttemptLog;
  /** Has a reason once the attempt has ended while its handler may still run. */
  abandoned: { reason?: Error; listeners: Set<(reason: Error) => void> };
  /** Release the locks around the calling code, within its branch. */
  locks: ((reason: Error) => void)[];
  /** The innermost lock around the calling code, in any branch. */
  lock?: { name: string; isReleased(): boolean };
  /** The branch of `job.all` or `job.first`. The handler's own flow has none. */
  branch?: Branch;
  /** The step whose function runs. */
  step?: string;
}

export const scope = new AsyncLocalStorage<Scope>();

/** Conditions that the cluster checks in one step with a write. The names need a common `{tag}`. `undefined` is refused. */
export interface Guards {
  /** Only while this grant lasts. */
  ifToken?: { lock: string; token: bigint };
  /** Only while this job is this worker's. */
  ifDelivery?: Pick<Job<unknown>, "queue" | "receipt">;
}

export const GUARDS = ["ifToken", "ifDelivery"];

export function guards({ ifToken, ifDelivery }: Guards): { if_token?: LockToken; if_delivery?: QueueReceipt } {
  return { if_token: ifToken, if_delivery: ifDelivery && { queue: ifDelivery.queue, receipt: ifDelivery.receipt } };
}

/** Runs work inside `tracing.aroundSpan`. A fault of the tracer must not count as that of a step, which a handler would compensate. */
export function inSpan<T>({ tracing }: Context, of: Omit<Span, "name">, work: () => T | Promise<T>): T | Promise<T> {
  if (!tracing.aroundSpan) return work();
  const name = of.step === undefined ? `send ${of.task}` : `step ${of.step}`;
  return new Promise<T>((resolve) => {
    let ended: Promise<void> | undefined;
    const runOnce = () => {
      if (ended) return ended;
      const outcome = (async () => work())();
      resolve(outcome);
      ended = outcome.then(() => {}, throwUnlessSnooze);
      // The tracer may ignore the promise, whose rejection must not end the process.
      ended.catch(() => {});
      return ended;
    };
    const afterHook = () => {
      if (!ended) warnOnce("TRINE_TRACING", "tracing.aroundSpan has ended without calling its function");
      void runOnce();
    };
    const hook = async () => tracing.aroundSpan?.({ name, ...of }, runOnce);
    hook().then(afterHook, afterHook);
  });
}

function throwUnlessSnooze(error: unknown): void {
  if (!(error instanceof Snooze)) throw error;
}
