// What the parts of one client share, and the job in which the calling code runs.

import { AsyncLocalStorage } from "node:async_hooks";
import type { BackgroundThread } from "./background.js";
import type { Branch } from "./branch.js";
import type { DedupIds } from "./dedup.js";
import type { Nodes, Request } from "./http.js";
import type { Job } from "./job.js";
import type { ResultWaits } from "./results.js";
import type { LockToken, QueueReceipt } from "./wire.js";

/** Connects a tracer, such as OpenTelemetry. */
export interface Tracing {
  /** Writes the current trace into the headers of a job that is being sent. */
  inject?(headers: Record<string, string>): void;
  /** Surrounds an attempt. It has to call `run`, which rejects if the attempt fails. */
  around?(job: Job<unknown>, run: () => Promise<void>): Promise<unknown>;
}

export interface Context {
  nodes: Nodes;
  tracing: Tracing;
  dedupIds: DedupIds;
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
  /** Has a reason once the attempt has ended while its handler may still run. */
  abandoned: { reason?: Error; listeners: Set<(reason: Error) => void> };
  /** Release the locks around the calling code, within its branch. */
  locks: ((reason: Error) => void)[];
  /** The branch of `job.all` or `job.first`. The handler's own flow has none. */
  branch?: Branch;
  /** The step whose function runs. */
  step?: string;
}

export const scope = new AsyncLocalStorage<Scope>();

/** Conditions that the cluster checks in one step with a write. The names need a common `{tag}`. */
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

/** Adds the current trace to headers that have none. */
export function traced({ tracing }: Context, own?: Record<string, string>): Record<string, string> | undefined {
  if (own?.traceparent) return own;
  const headers: Record<string, string> = {};
  tracing.inject?.(headers);
  const { traceparent, tracestate } = scope.getStore()?.headers ?? {};
  // Without a trace from the tracer, a job that a handler sends continues the trace of that handler's job.
  if (traceparent && !headers.traceparent) {
    headers.traceparent = traceparent;
    if (tracestate) headers.tracestate = tracestate;
  }
  if (!own && Object.keys(headers).length === 0) return undefined;
  return { ...headers, ...own };
}
