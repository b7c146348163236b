// A task: its name, its queue and its format, how it is sent, and how its jobs are followed.

import { randomUUID } from "node:crypto";
import { inspect } from "node:util";
import { date, known, ms, TIMER_MS_MAX, whole } from "./check.js";
import { now } from "./clock.js";
import { type Context, GUARDS, type Guards, guards, traced } from "./context.js";
import { hasCode, JobError, TimeoutError } from "./errors.js";
import type { Abortable } from "./http.js";
import type { Job } from "./job.js";
import { decode, encode } from "./json.js";
import { JOB_OPTIONS, type JobOptions, MESSAGE_OPTIONS, type MessageOptions, message, type Retries, retries } from "./options.js";
import type * as wire from "./wire.js";

const BATCH_MAX = 256;
/** With every character escaped, a batch still fits into a request. */
const BATCH_BYTES_MAX = 1 << 20;
/** Behind a balancer, only the end of a wait shows that it has gone to a frozen node. */
const RESULT_WAIT_MS = 5_000;
const SCHEDULE_OPTIONS = ["cron", "timezone", "every", "start", "end", "jitter", "skipIfUnfinished", "catchUp"];

export type Handler<Data, Result> = (job: Job<Data>) => Result | Promise<Result>;

export interface TaskOptions<Data> extends Retries {
  /** By default `tasks`. */
  queue?: string;
  /** An attempt fails after so many milliseconds. */
  timeout?: number;
  /** Stores what the handler returns for so many milliseconds. */
  keep?: number;
  /** The parameters of a function in another language, in their order. The data is then an object of these. */
  params?: readonly (keyof Data & string)[];
}

export interface SendOptions extends JobOptions, Guards, Abortable {
  /** A second job with this id is not stored within the queue's window. By default a random one, which makes retries safe. */
  dedupId?: string;
}

export interface ScheduleOptions extends MessageOptions, Abortable {
  /** A crontab's five fields, six with the second first, or a word such as `@daily`. */
  cron?: string;
  timezone?: string;
  /** In place of `cron`: each multiple of so many milliseconds. */
  every?: number;
  /** No fire time is outside these dates. */
  start?: Date;
  end?: Date;
  /** Delays each job by up to so many milliseconds. */
  jitter?: number;
  skipIfUnfinished?: boolean;
  catchUp?: wire.CatchUp;
}

export interface Sent {
  /** Names the job in its queue, such as `21`, or `21#1` with partitions. */
  id: string;
  /** Nothing was stored: `id` is the earlier job with this unique key or `dedupId`. */
  duplicate: boolean;
}

/** What `send` has returned, its id, or a unique key. */
export type JobRef = string | { id: string } | { unique: string };

export interface JobStatus<Result> {
  /** `waiting`, `delayed`, `running`, `dead`, `done`, `cancelled`, `replaced`, `removed` or `gone`. */
  state: string;
  /** Why the job is in this state, for a person. */
  summary: string;
  progress?: unknown;
  result?: Result;
  /** Of a dead job. */
  reason?: string;
  traceback?: string;
}

function which(job: JobRef): { job: wire.WhichJob; partition?: number } {
  if (typeof job === "object" && !("id" in job)) return { job: { unique: job.unique } };
  const [, id, partition] = /^(\d+)(?:#(\d+))?$/.exec(typeof job === "object" ? job.id : job) ?? [];
  if (!id) throw new TypeError(`${inspect(job)} names no job; give what send has returned, its id, or { unique: key }`);
  return { job: { id: BigInt(id) }, partition: partition ? Number(partition) : undefined };
}

function sent({ id, partition, duplicate }: wire.Sent, { unique, dedupId }: SendOptions): Sent {
  // Otherwise the job is a duplicate only of a try whose answer was lost.
  return { id: partition === undefined ? `${id}` : `${id}#${partition}`, duplicate: duplicate && (unique ?? dedupId) !== undefined };
}

export class Task<Data = void, Result = void> {
  readonly queue: string;
  /** @internal */
  handler?: Handler<Data, Result>;

  /** @internal */
  constructor(
    private readonly context: Context,
    readonly name: string,
    /** @internal */
    readonly options: TaskOptions<Data>,
  ) {
    if (typeof name !== "string" || !name) throw new TypeError(`the name of a task is a text, not ${inspect(name)}`);
    known(options, `the task '${name}'`, ["queue", "timeout", "keep", "params", "attempts", "backoff"]);
    whole("timeout", options.timeout, 1, TIMER_MS_MAX - 10_000);
    whole("keep", options.keep, 1);
    retries(options);
    this.queue = options.queue ?? "tasks";
  }

  /** Gives the task its handler, in a module that senders need not import. */
  handle(handler: Handler<Data, Result>): this {
    if (typeof handler !== "function") throw new TypeError(`the handler of '${this.name}' is a function, not ${inspect(handler)}`);
    this.handler = handler;
    return this;
  }

  /** When this resolves, a majority of the nodes has the job on disk. */
  async send(data: Data, options: SendOptions = {}): Promise<Sent> {
    const request = { queue: this.queue, ...this.#job(data, options), keep_ms: this.options.keep, ...guards(options) };
    try {
      return sent(await this.context.nodes.call("queue/send", request, { signal: options.signal }), options);
    } catch (error) {
      if (!hasCode(error, "NotColocated") || (options.key ?? options.unique ?? options.dedupId) !== undefined) throw error;
      // The random id has chosen a partition. Only the first is sure to be in the group of the guard, or that of a guarding job.
      const { queue = "", receipt = "" } = options.ifDelivery ?? {};
      const partition = queue.split("#")[0] === this.queue ? Number(/#(\d+)$/.exec(queue.includes("#") ? queue : receipt)?.[1] ?? 0) : 0;
      // With `keep_ms`, a partition may refuse the id of another one. The worker stores the result anyway, as for a batch.
      const placed = { ...request, queue: `${this.queue}#${partition}`, keep_ms: undefined, if_declared: true };
      const answer = await this.context.nodes.call("queue/send", placed, { signal: options.signal }).catch((other) => {
        throw hasCode(other, "NoSuchQueue", "NotColocated") ? error : other;
      });
      return sent({ ...answer, partition }, options);
    }
  }

  /** Sends jobs in their order, in batches. Nothing is sent if one has no JSON; after an error of the cluster, some may be stored. */
  async sendMany(items: Iterable<Data>, options: SendOptions | ((data: Data) => SendOptions) = {}): Promise<Sent[]> {
    const jobs = Array.from(items, (data, place) => {
      const own = typeof options === "function" ? options(data) : { ...options, dedupId: options.dedupId && `${options.dedupId}:${place}` };
      return { data, own, message: this.#job(data, own) };
    });
    const all: Sent[] = [];
    while (all.length < jobs.length) {
      const batch: typeof jobs = [];
      let bytes = 0;
      for (const job of jobs.slice(all.length, all.length + BATCH_MAX)) {
        bytes += Buffer.byteLength(job.message.body.text + JSON.stringify(job.message.headers ?? {}));
        // A batch has no unique keys, and its guards could not follow its messages into other partitions.
        if (bytes > BATCH_BYTES_MAX || job.own.unique !== undefined || job.own.ifToken || job.own.ifDelivery) break;
        if (batch.length && job.own.signal !== batch[0]?.own.signal) break;
        batch.push(job);
      }
      const next = jobs[all.length];
      if (next && !batch.length) all.push(await this.send(next.data, next.own));
      else {
        const request = { queue: this.queue, messages: batch.map((job) => job.message) };
        const failure = ({ results }: wire.SentBatch) => results.find((result) => result.error)?.error;
        const { results } = await this.context.nodes.call("queue/send-batch", request, { failure, signal: next?.own.signal });
        all.push(...batch.map((job, place) => sent(results[place]?.sent as wire.Sent, job.own)));
      }
    }
    return all;
  }

  /** Waits for what the handler returns, by default for 30 s. Throws a `JobError` if the job ends otherwise. The task needs `keep`. */
  async result(job: JobRef, options: { timeout?: number; signal?: AbortSignal } = {}): Promise<Result> {
    known(options, "result", ["timeout", "signal"]);
    if (!this.options.keep) throw new TypeError(`the task '${this.name}' keeps no results: give it a time, as in { keep: 3_600_000 }`);
    const [{ nodes }, timeout] = [this.context, options.timeout ?? 30_000];
    const [until, end] = [now() + timeout, now() + nodes.limitFor(timeout)];
    for (let named = which(job); ; ) {
      const wait_ms = ms(Math.min(Math.max(until - now(), 0), RESULT_WAIT_MS));
      const deadline = Math.min(end - now() - wait_ms, nodes.connection.deadline);
      const shown = await nodes.call("queue/result", { queue: this.queue, ...named, wait_ms }, { deadline, signal: options.signal });
      const { state, summary, result, reason, traceback } = this.#status(shown);
      if (state === "done" && shown.result) return result as Result;
      const text = `the job of '${this.name}' is ${state}: ${reason ?? summary}`;
      if (!["waiting", "delayed", "running"].includes(state)) throw new JobError(state, text, traceback);
      if (now() >= until) throw new TimeoutError(text);
      // A job gives up its unique key when it ends.
      if (shown.id !== undefined) named = { job: { id: shown.id }, partition: shown.partition };
    }
  }

  async state(job: JobRef, options?: Abortable): Promise<JobStatus<Result>> {
    return this.#status(await this.context.nodes.call("queue/state", { queue: this.queue, ...which(job) }, { signal: options?.signal }));
  }

  /** Removes a job in any state, and aborts its handler's signal. Returns false if the job has ended before. */
  cancel(job: JobRef, options?: Abortable): Promise<boolean> {
    return this.#change("queue/cancel", job, options?.signal);
  }

  /** Makes a delayed or dead job ready. Returns false if the job has ended before. */
  runNow(job: JobRef, options?: Abortable): Promise<boolean> {
    return this.#change("queue/run", job, options?.signal);
  }

  /** Ends the job's `wait` of this name, now or when the job gets there. The first signal wins. `late`: the wait had timed out. */
  async signal(job: JobRef, name: string, value?: unknown, options?: Abortable): Promise<{ duplicate: boolean; late: boolean }> {
    const request = { queue: this.queue, ...which(job), name, value: encode(value) };
    // By the time of a repetition, another job may hold the unique key.
    const calling = { once: request.job.id === undefined, signal: options?.signal };
    const { duplicate, late } = await this.context.nodes.call("queue/signal", request, calling);
    return { duplicate, late };
  }

  /** Creates or replaces a schedule, by which the cluster sends this task. A program may do so at every start. */
  async schedule(name: string, options: ScheduleOptions, data: Data): Promise<void> {
    known(options, "schedule", [...MESSAGE_OPTIONS, ...SCHEDULE_OPTIONS, "signal"]);
    const window = { start_ms: date("start", options.start), end_ms: date("end", options.end), jitter_ms: ms(options.jitter) };
    const request = {
      schedule: name,
      queue: this.queue,
      // A put moves a schedule of the same name and source out of another queue, which must not be another task's.
      source: this.name,
      cron: options.cron,
      zone: options.timezone,
      every_ms: options.every,
      ...window,
      skip_if_unfinished: options.skipIfUnfinished,
      catch_up: options.catchUp,
      keep_ms: this.options.keep,
      message: this.pack(data, options),
    };
    await this.context.nodes.call("schedule/put", request, { signal: options.signal });
  }

  /** @internal */
  pack(data: Data, options: JobOptions) {
    const { params, attempts, backoff } = this.options;
    if (params) known(data as object, `the data of '${this.name}'`, params);
    const body = encode({ task: this.name, args: params || data === undefined ? [] : [data], kwargs: params ? data : {} });
    return { body, ...message({ ...options, attempts: options.attempts ?? attempts, backoff: options.backoff ?? backoff }) };
  }

  /** @internal */
  unpack(args: unknown[], kwargs: object): Data {
    const { params } = this.options;
    const named = Object.keys(kwargs);
    if (params && args.length <= params.length)
      return { ...Object.fromEntries(args.map((arg, at) => [params[at], arg])), ...kwargs } as Data;
    if (args.length <= 1 && !named.length) return args[0] as Data;
    if (!args.length) return kwargs as Data;
    throw new TypeError(
      `'${this.name}' got ${args.length} arguments by position and ${named.length} by name: list them in its option 'params'`,
    );
  }

  #job(data: Data, options: SendOptions) {
    known(options, "send", [...JOB_OPTIONS, ...GUARDS, "dedupId", "signal"]);
    return { ...this.pack(data, options), headers: traced(this.context, options.headers), dedup_id: options.dedupId ?? randomUUID() };
  }

  #status({ state, summary, progress, result, message, traceback }: wire.Job): JobStatus<Result> {
    const reason = message?.dead && (message.dead.note ?? message.dead.reason);
    return { state, summary, progress: decode(progress), result: decode<Result>(result), reason, traceback };
  }

  async #change(route: "queue/cancel" | "queue/run", job: JobRef, signal?: AbortSignal): Promise<boolean> {
    const named = which(job);
    try {
      // By the time of a repetition, another job may hold the unique key.
      await this.context.nodes.call(route, { queue: this.queue, ...named }, { once: named.job.id === undefined, signal });
      return true;
    } catch (error) {
      if (!hasCode(error, "NoSuchJob")) throw error;
      return error.outcome === "unknown" && error.hint === (route === "queue/cancel" ? "cancelled" : "done");
    }
  }
}
