// A task: its name, its queue and its format, how it is sent, and how its jobs are followed.

import { randomUUID } from "node:crypto";
import { inspect } from "node:util";
import { checkInteger, checkOptions, ms, TIMER_MS_MAX, unixMs } from "./check.js";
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

/** A job that `sendMany` has encoded. */
interface Prepared<Data> {
  data: Data;
  options: SendOptions;
  message: wire.Message & { body: { text: string } };
}

/** The fields by which a request names a job. */
function which(job: JobRef): { job: wire.WhichJob; partition?: number } {
  if (typeof job === "object" && !("id" in job)) return { job: { unique: job.unique } };
  const text = typeof job === "object" ? job.id : job;
  const [, id, partition] = /^(\d+)(?:#(\d+))?$/.exec(text) ?? [];
  if (!id) throw new TypeError(`${inspect(job)} names no job; give what send has returned, its id, or { unique: key }`);
  return { job: { id: BigInt(id) }, partition: partition ? Number(partition) : undefined };
}

function sent({ id, partition, duplicate }: wire.Sent, { unique, dedupId }: SendOptions): Sent {
  // Without one of these, the job can be a duplicate only of a try whose answer was lost.
  const hasOwnKey = (unique ?? dedupId) !== undefined;
  return { id: partition === undefined ? `${id}` : `${id}#${partition}`, duplicate: duplicate && hasOwnKey };
}

/** The partition that is sure to be in the group of a guard: that of a guarding job of the same queue, or else the first. */
function partitionWithGuard(target: string, { ifDelivery }: Guards): number {
  const { queue = "", receipt = "" } = ifDelivery ?? {};
  const [guardQueue] = queue.split("#");
  if (guardQueue !== target) return 0;
  // The number is in the queue's name if the worker takes from one partition, and otherwise in the receipt.
  const withSuffix = queue.includes("#") ? queue : receipt;
  const number = /#(\d+)$/.exec(withSuffix)?.[1];
  return Number(number ?? 0);
}

/** The options of the job at an index of `sendMany`. */
function optionsAt(index: number, shared: SendOptions): SendOptions {
  return { ...shared, dedupId: shared.dedupId && `${shared.dedupId}:${index}` };
}

/** The jobs from `start` on that can share a request. There are none if the first needs a send of its own. */
function nextBatch<Data>(jobs: Prepared<Data>[], start: number): Prepared<Data>[] {
  const batch: Prepared<Data>[] = [];
  const signal = jobs[start]?.options.signal;
  let bytes = 0;
  for (const job of jobs.slice(start, start + BATCH_MAX)) {
    const { message, options } = job;
    bytes += Buffer.byteLength(message.body.text + JSON.stringify(message.headers ?? {}));
    // A batch has no unique keys, and its guards could not follow its messages into other partitions.
    const needsOwnSend = options.unique !== undefined || options.ifToken || options.ifDelivery;
    if (bytes > BATCH_BYTES_MAX || needsOwnSend || options.signal !== signal) break;
    batch.push(job);
  }
  return batch;
}

function firstFailure({ results }: wire.SentBatch): wire.Failure | undefined {
  return results.find((result) => result.error)?.error;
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
    checkOptions(options, `the task '${name}'`, ["queue", "timeout", "keep", "params", "attempts", "backoff"]);
    checkInteger("timeout", options.timeout, 1, TIMER_MS_MAX - 10_000);
    checkInteger("keep", options.keep, 1);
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
    const { nodes } = this.context;
    const { signal } = options;
    try {
      const answer = await nodes.call("queue/send", request, { signal });
      return sent(answer, options);
    } catch (error) {
      const isPartitionRandom = (options.key ?? options.unique ?? options.dedupId) === undefined;
      if (!hasCode(error, "NotColocated") || !isPartitionRandom) throw error;
      // The random id has chosen a partition outside the group of the guard, so name one.
      const partition = partitionWithGuard(this.queue, options);
      // With `keep_ms`, a partition may refuse the id of another one. The worker stores the result anyway, as for a batch.
      const routed = { ...request, queue: `${this.queue}#${partition}`, keep_ms: undefined, if_declared: true };
      const answer = await nodes.call("queue/send", routed, { signal }).catch((routedError) => {
        // If no partition helps, the first error is the one that names the caller's queue.
        throw hasCode(routedError, "NoSuchQueue", "NotColocated") ? error : routedError;
      });
      return sent({ ...answer, partition }, options);
    }
  }

  /** Sends jobs in their order, in batches. Nothing is sent if one has no JSON; after an error of the cluster, some may be stored. */
  async sendMany(items: Iterable<Data>, options: SendOptions | ((data: Data) => SendOptions) = {}): Promise<Sent[]> {
    const jobs = Array.from(items, (data, index): Prepared<Data> => {
      const own = typeof options === "function" ? options(data) : optionsAt(index, options);
      return { data, options: own, message: this.#job(data, own) };
    });
    const stored: Sent[] = [];
    for (;;) {
      const first = jobs[stored.length];
      if (!first) return stored;
      const batch = nextBatch(jobs, stored.length);
      if (batch.length === 0) {
        stored.push(await this.send(first.data, first.options));
        continue;
      }
      const request = { queue: this.queue, messages: batch.map((job) => job.message) };
      const callOptions = { failure: firstFailure, signal: first.options.signal };
      const { results } = await this.context.nodes.call("queue/send-batch", request, callOptions);
      for (const [index, job] of batch.entries()) {
        stored.push(sent(results[index]?.sent as wire.Sent, job.options));
      }
    }
  }

  /** Waits for what the handler returns, by default for 30 s. Throws a `JobError` if the job ends otherwise. The task needs `keep`. */
  async result(job: JobRef, options: { timeout?: number; signal?: AbortSignal } = {}): Promise<Result> {
    checkOptions(options, "result", ["timeout", "signal"]);
    if (!this.options.keep) throw new TypeError(`the task '${this.name}' keeps no results: give it a time, as in { keep: 3_600_000 }`);
    const { nodes } = this.context;
    const timeout = options.timeout ?? 30_000;
    const waitEnd = now() + timeout;
    const callEnd = now() + nodes.limitFor(timeout);
    let named = which(job);
    for (;;) {
      const waitLeft = Math.max(waitEnd - now(), 0);
      const wait_ms = ms(Math.min(waitLeft, RESULT_WAIT_MS));
      const deadline = Math.min(callEnd - now() - wait_ms, nodes.connection.deadline);
      const shown = await nodes.call("queue/result", { queue: this.queue, ...named, wait_ms }, { deadline, signal: options.signal });
      const { state, summary, result, reason, traceback } = this.#status(shown);
      if (state === "done" && shown.result) return result as Result;
      const text = `the job of '${this.name}' is ${state}: ${reason ?? summary}`;
      const isUnfinished = ["waiting", "delayed", "running"].includes(state);
      if (!isUnfinished) throw new JobError(state, text, traceback);
      if (now() >= waitEnd) throw new TimeoutError(text);
      // A job gives up its unique key when it ends.
      if (shown.id !== undefined) named = { job: { id: shown.id }, partition: shown.partition };
    }
  }

  async state(job: JobRef, options?: Abortable): Promise<JobStatus<Result>> {
    const request = { queue: this.queue, ...which(job) };
    const shown = await this.context.nodes.call("queue/state", request, { signal: options?.signal });
    return this.#status(shown);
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
    const callOptions = { once: request.job.id === undefined, signal: options?.signal };
    const { duplicate, late } = await this.context.nodes.call("queue/signal", request, callOptions);
    return { duplicate, late };
  }

  /** Creates or replaces a schedule, by which the cluster sends this task. A program may do so at every start. */
  async schedule(name: string, options: ScheduleOptions, data: Data): Promise<void> {
    checkOptions(options, "schedule", [...MESSAGE_OPTIONS, ...SCHEDULE_OPTIONS, "signal"]);
    const window = { start_ms: unixMs("start", options.start), end_ms: unixMs("end", options.end), jitter_ms: ms(options.jitter) };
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
    if (params) checkOptions(data as object, `the data of '${this.name}'`, params);
    // With `params`, the data is the arguments by name. Otherwise it is the only argument, if there is any.
    const args = params || data === undefined ? [] : [data];
    const kwargs = params ? data : {};
    const body = encode({ task: this.name, args, kwargs });
    return { body, ...message({ ...options, attempts: options.attempts ?? attempts, backoff: options.backoff ?? backoff }) };
  }

  /** @internal */
  unpack(args: unknown[], kwargs: object): Data {
    const { params } = this.options;
    const named = Object.keys(kwargs);
    if (params && args.length <= params.length) {
      const positional = Object.fromEntries(args.map((arg, index) => [params[index], arg]));
      return { ...positional, ...kwargs } as Data;
    }
    if (args.length <= 1 && !named.length) return args[0] as Data;
    if (!args.length) return kwargs as Data;
    throw new TypeError(
      `'${this.name}' got ${args.length} arguments by position and ${named.length} by name: list them in its option 'params'`,
    );
  }

  #job(data: Data, options: SendOptions) {
    checkOptions(options, "send", [...JOB_OPTIONS, ...GUARDS, "dedupId", "signal"]);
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
      // An earlier try whose answer was lost may be why the job is gone. The hint tells how it has ended.
      const intendedEnd = route === "queue/cancel" ? "cancelled" : "done";
      return error.outcome === "unknown" && error.hint === intendedEnd;
    }
  }
}
