// The messages between the main thread and the background thread. Each `id` names one lease, of a delivery or of a lock.

import type { Moment } from "./clock.js";
import type { Request } from "./http.js";
import type { StartCells } from "./starts.js";
import { setImmediate } from "./timers.js";
import type { Data, Delivery } from "./wire.js";

type ReportTo<R extends "ack" | "nack" | "snooze" | "finish-call"> = { route: R } & Omit<Request<`queue/${R}`>, "queue" | "receipt">;

/** The request that ends an attempt, without its queue and receipt. */
export type Report = ReportTo<"ack"> | Nack | ReportTo<"snooze"> | Decline | FinishCall | FinishItem;

/** After a timeout or a call that no node has served, `fallback` is sent instead if the cluster was away. */
export type Nack = ReportTo<"nack"> & { fallback?: Report; isTimeout?: boolean };

/** Acknowledges a job that a step has called. */
type FinishCall = ReportTo<"finish-call">;

/** Acknowledges a job of a map. The intake puts it into the list of a request. */
type FinishItem = { route: "finish-items"; result: Data };

/** No handler has begun, so the job loses no attempt. */
type Decline = { route: "decline"; reason: string; waits_for_suspect?: boolean };

/** Acknowledges a job that has no result to store. */
export const ACK: Report = { route: "ack" };

/** Whether a report ends its job as done. */
export function isSuccess({ route }: Report): boolean {
  return route === "ack" || route === "finish-call" || route === "finish-items";
}

/** Returns a job to its queue without using an attempt. */
export const GIVE_BACK: Report = { route: "snooze", delay_ms: 0 };

/** The delay of a first decline. */
export const DECLINE_MS = 1_000;

/** A job whose decline is refused has not run, so it must not lose an attempt by timing out. */
export const DECLINE_REFUSED: Report = { route: "snooze", delay_ms: DECLINE_MS };

/** Rejects a job that has done its work, so that its caller compensates nothing. */
export function unstoredResult(why: unknown): ReportTo<"nack"> {
  return { route: "nack", reason: `the result cannot be stored: ${why}`, reject: true, result_not_stored: true };
}

/** Declines a job that must not run beside another one of the process. */
export const WAITS_FOR_SUSPECT: Report = {
  route: "decline",
  reason: "waiting for another job that may have crashed a worker",
  waits_for_suspect: true,
};

/** The positions in the shared array that describes the job whose code has the event loop. Outside any job, its id is 0. */
export const ACTIVE_JOB = { id: 0, threadId: 1, timeoutAt: 2 } as const;

/** How one worker takes the jobs of one queue. */
export interface IntakeConfig {
  worker: number;
  queue: string;
  concurrency: number;
  consumer: string;
  visibility?: number;
  /** The limit on attempts of each task, by its name. */
  attempts: Map<string, number>;
  startCells: StartCells;
}

/** From the main thread to the background thread. */
export type Command =
  | { type: "startIntake"; config: IntakeConfig }
  /** Lets the intakes of only these queues take jobs, and lists the worker with them. `concurrency` is that of each queue. */
  | { type: "serveQueues"; worker: number; consumer: string; queues: string[]; concurrency: number }
  | { type: "stopWorker"; worker: number }
  /** Starts to renew the lease of a lock, which counts from `asked`. */
  | { type: "holdLock"; id: number; renew: Request<"lock/renew">; asked: Moment }
  /** Ends those renewals, but does not release the lock. */
  | { type: "dropLock"; id: number }
  /** The report is sent if the job blocks the loop `overdueMs` after its timeout. If it blocks for `exitAfterMs` more, the process ends. */
  | { type: "watchTimeout"; id: number; timeoutMs: number; overdueMs: number; report: Report; exitAfterMs: number }
  /** With `keepsSlot`, the job's slot stays taken until `freeSlot`, or until its worker stops. `log` is what the attempt has logged. */
  | { type: "report"; id: number; report: Report; keepsSlot: boolean; log?: string }
  | { type: "freeSlot"; id: number }
  | { type: "pong" };

/** From the background thread to the main thread. */
export type ThreadEvent =
  | { type: "ready" }
  /** Asks for a `pong`, which shows that the event loop turns. */
  | { type: "ping" }
  /** With `isDeclined`, the background thread has reported that the job waits for a suspect. */
  | { type: "job"; id: number; cell: number; worker: number; queue: string; delivery: Delivery; until: Moment; isDeclined: boolean }
  /** The lease is certain until then. */
  | { type: "held"; id: number; until: Moment }
  /** The renewal of a lock has found the cluster away. */
  | { type: "unserved"; id: number }
  | { type: "lost"; id: number; why: string }
  /**
   * `refusal` is present if the report has certainly had no effect. `hasFallenBack`: the fallback of the report was sent. `isWithdrawn`: the
   * background thread has given the job back before its start. `delayMs`: when a declined job returns.
   */
  | { type: "reported"; id: number; refusal?: string; hasFallenBack?: boolean; isWithdrawn?: boolean; delayMs?: number }
  | { type: "error"; worker: number; error: { code: string; detail: string; hint?: string }; isFatal: boolean }
  /** One queue of the worker has no request and no job left. */
  | { type: "stopped"; worker: number };

export type CommandOf<T extends Command["type"]> = Extract<Command, { type: T }>;
export type EventOf<T extends ThreadEvent["type"]> = Extract<ThreadEvent, { type: T }>;

/** Sends what comes up in one turn of the event loop as one message. */
export class Outbox<T> {
  #items: T[] = [];

  constructor(private readonly post: (items: T[]) => void) {}

  add(item: T): void {
    const isFirst = this.#items.length === 0;
    this.#items.push(item);
    if (isFirst) setImmediate(() => this.flush());
  }

  flush(): void {
    if (this.#items.length === 0) return;
    const batch = this.#items;
    this.#items = [];
    this.post(batch);
  }
}
