// A queue as its operator sees it: counts, the pause, dead jobs, and the streams of jobs.

import { inspect } from "node:util";
import { readEnvelope } from "./attempt.js";
import { checkOptions } from "./check.js";
import { type EventsOptions, followEvents, type JobEvent } from "./events.js";
import type { Abortable, Nodes, Request } from "./http.js";
import { idText, type JobRef, which } from "./refs.js";
import type { FoundMessage } from "./wire.js";

const PAGE_JOBS = 100;

export interface JobCounts {
  /** Due, but not yet delivered. */
  waiting: number;
  /** Not yet due. This includes `retrying`. */
  delayed: number;
  /** Backing off after a failure. */
  retrying: number;
  running: number;
  dead: number;
  paused: boolean;
}

export interface FailedOptions extends Abortable {
  /** Only the jobs of the task with this name. */
  task?: string;
}

/** A dead job. */
export interface FailedJob {
  id: string;
  /** The name of its task. A message that is not in the task format has neither this nor arguments. */
  name?: string;
  /** Its only argument, or its arguments by name, or else the list of its arguments. */
  data?: unknown;
  reason: string;
}

function dataOf(body: FoundMessage["body"]): unknown {
  try {
    const { args, kwargs } = readEnvelope(body);
    if (Object.keys(kwargs).length === 0) return args.length <= 1 ? args[0] : args;
    return args.length === 0 ? kwargs : [...args, kwargs];
  } catch {
    // The job may be dead because it is not in the task format.
    return undefined;
  }
}

function failedJob(message: FoundMessage): FailedJob {
  const reason = message.failure?.reason ?? message.dead?.note ?? message.dead?.reason ?? "";
  return { id: idText(message), name: message.task, data: dataOf(message.body), reason };
}

export class Queue {
  /** @internal */
  constructor(
    private readonly nodes: Nodes,
    readonly name: string,
  ) {
    if (typeof name !== "string" || !name) throw new TypeError(`the name of a queue is a text, not ${inspect(name)}`);
  }

  async counts(options?: Abortable): Promise<JobCounts> {
    const shown = await this.nodes.call("queue/show", { queue: this.name }, { signal: options?.signal });
    const { ready, delayed, retrying, in_flight, dead, flow } = shown;
    return { waiting: ready, delayed, retrying, running: in_flight, dead, paused: flow === "paused" };
  }

  /** No worker gets another job until `resume`. Running jobs go on, and sends are accepted. */
  async pause(options?: Abortable): Promise<void> {
    await this.nodes.call("queue/set-flow", { queue: this.name, flow: "paused" }, { signal: options?.signal });
  }

  async resume(options?: Abortable): Promise<void> {
    await this.nodes.call("queue/set-flow", { queue: this.name, flow: "open" }, { signal: options?.signal });
  }

  /** Like `task.events`, for a job of any task. */
  events<Value = unknown>(job: JobRef, options: EventsOptions = {}): AsyncGenerator<JobEvent<Value>, void, undefined> {
    return followEvents(this.nodes, this.name, job, options);
  }

  /** Yields the dead jobs, beginning with the one that died last. */
  async *failed(options: FailedOptions = {}): AsyncGenerator<FailedJob, void, undefined> {
    checkOptions(options, "queue.failed", ["task", "signal"]);
    const { task, signal } = options;
    let after: string | undefined;
    do {
      const request = { queue: this.name, state: "dead" as const, task, after, count_max: PAGE_JOBS };
      const page = await this.nodes.call("queue/search", request, { signal });
      yield* page.messages.map(failedJob);
      after = page.next;
    } while (after !== undefined);
  }

  /** Runs a dead job again, with fresh attempts. Returns false if it is not dead. */
  async retry(job: JobRef, options?: Abortable): Promise<boolean> {
    const { job: named, partition } = which(job);
    const queue = partition === undefined ? this.name : `${this.name}#${partition}`;
    const ids = named.id === undefined ? undefined : [named.id];
    if (!ids && named.unique === undefined) throw new TypeError(`${inspect(job)} names no job; to retry all, call retryFailed`);
    const count = await this.#retryDead({ queue, ids, unique: named.unique }, options?.signal);
    return count > 0;
  }

  /**
   * Runs all jobs again that are dead by now, with fresh attempts. Returns their number.
   *
   * A retry does nothing if a new job holds the unique key of the dead one. The calls for dead jobs do not see jobs that have moved to a
   * dead-letter queue, where they count as waiting. Find those with `trine queue search`, and send them back with `trine queue move`.
   */
  async retryFailed(options: FailedOptions = {}): Promise<number> {
    checkOptions(options, "queue.retryFailed", ["task", "signal"]);
    return this.#retryDead({ queue: this.name, task: options.task }, options.signal);
  }

  async #retryDead(filter: Request<"queue/retry">, signal?: AbortSignal): Promise<number> {
    let count = 0;
    let asOf: string | undefined;
    do {
      // By the time of a repetition, a job may have run and died again.
      const changed = await this.nodes.call("queue/retry", { ...filter, state: "dead", as_of: asOf }, { once: true, signal });
      count += changed.messages;
      asOf = changed.next;
    } while (asOf !== undefined);
    return count;
  }
}
