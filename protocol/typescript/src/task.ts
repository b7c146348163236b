// A task: its name, its queue and its format, how it is sent, and how its jobs are followed.

import { inspect } from "node:util";
import { checkBoolean, checkInteger, checkOptions, ms, TIMER_MS_MAX, unixMs } from "./check.js";
import { checkSafeguards } from "./conditions.js";
import { type Context, GUARDS, inSpan } from "./context.js";
import { hasCode, JobError, TimeoutError } from "./errors.js";
import { type EventsOptions, followEvents, type JobEvent } from "./events.js";
import { checkFields, type FieldOf, unknownFields } from "./fields.js";
import type { Abortable } from "./http.js";
import type { Job } from "./job.js";
import { decode, encode, stringify } from "./json.js";
import { JOB_OPTIONS, type JobOptions, MESSAGE_OPTIONS, type MessageOptions, message, type Retries, retries } from "./options.js";
import { insertJobs, insertSignal, type SqlConnection } from "./outbox.js";
import { type JobRef, which } from "./refs.js";
import { isUnfinished } from "./results.js";
import { sourceFor } from "./schedules.js";
import type { Prepared, SendOptions, Sent, Settings, Target } from "./send.js";
import { mayHaveTrace, traced } from "./trace.js";
import type * as wire from "./wire.js";

/** Behind a balancer, only the end of a wait shows that it has gone to a frozen node. */
const RESULT_WAIT_MS = 5_000;
const TASK_OPTIONS = ["queue", "timeout", "keep", "logs", "params", "fields", "ignoreUnknownFields", "attempts", "maxAttempts", "backoff"];
const OUTBOX_OPTIONS = [...JOB_OPTIONS, "dedupId"];
const SEND_OPTIONS = [...OUTBOX_OPTIONS, ...GUARDS, "signal"];
const NO_OPTIONS = {};
const SCHEDULE_OPTIONS = ["cron", "timezone", "every", "start", "end", "jitter", "skipIfUnfinished", "catchUp"];

export type Handler<Data, Result> = (job: Job<Data>) => Result | Promise<Result>;

export interface TaskOptions<Data> extends Retries {
  /** By default `tasks`. */
  queue?: string;
  /** An attempt fails after so many milliseconds. */
  timeout?: number;
  /** Stores what the handler returns for so many milliseconds. */
  keep?: number;
  /**
   * Adds the last 8 KiB that each attempt has logged to the job's history: see also `jobLogStream`. By default the worker decides.
   * The cluster keeps logs only if it keeps the values of the queue, and needs feature level 7.
   */
  logs?: boolean;
  /** The parameters of a function in another language, in their order. The data is then an object of these. */
  params?: readonly (keyof Data & string)[];
}

// As a part of `TaskOptions`, the type of `fields` would keep tasks with different data from sharing their options.
export interface FieldOptions<Data> {
  /** All fields of the data. A worker then declines a job with any other field, which a newer worker may know. */
  fields?: readonly FieldOf<Data>[];
  /** A worker drops the fields that `fields` does not list, and runs the job. */
  ignoreUnknownFields?: boolean;
}

export type OutboxOptions = JobOptions & Pick<SendOptions, "dedupId">;

/** When a wait for a result ends, and when the whole call does, which gives a slow cluster time to answer. */
interface WaitLimits extends Abortable {
  waitEnd: number;
  callEnd: number;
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

export class Task<Data = void, Result = void> {
  readonly queue: string;
  /** @internal */
  handler?: Handler<Data, Result>;
  /** The JSON with which each job begins. */
  readonly #beforeArgs: string;
  readonly #target: Target;
  /** Those of a send without options and without a trace. */
  readonly #plainSettings: Settings;
  readonly #knownFields?: readonly string[];

  /** @internal */
  constructor(
    private readonly context: Context,
    readonly name: string,
    /** @internal */
    readonly options: TaskOptions<Data> & FieldOptions<Data>,
  ) {
    if (typeof name !== "string" || !name) throw new TypeError(`the name of a task is a text, not ${inspect(name)}`);
    checkOptions(options, `the task '${name}'`, TASK_OPTIONS);
    checkInteger("timeout", options.timeout, 1, TIMER_MS_MAX - 10_000);
    checkInteger("keep", options.keep, 1);
    checkBoolean("logs", options.logs);
    // This throws for a wrong number of attempts or back-off.
    this.#plainSettings = { options: {}, fields: retries(options) };
    checkFields(options.fields);
    this.queue = options.queue ?? "tasks";
    this.#beforeArgs = `{"task":${stringify(name)},"args":`;
    this.#target = { queue: this.queue, keepMs: options.keep };
    this.#knownFields = options.fields && [...options.fields, ...(options.params ?? [])];
  }

  /** Gives the task its handler, in a module that senders need not import. */
  handle(handler: Handler<Data, Result>): this {
    if (typeof handler !== "function") throw new TypeError(`the handler of '${this.name}' is a function, not ${inspect(handler)}`);
    this.handler = handler;
    return this;
  }

  /**
   * When this resolves, a majority of the nodes has the job on disk.
   * If your program defines `BigInt.prototype.toJSON`, that applies to your own data, but not to the client's ids and tokens.
   */
  send(data: Data, options: SendOptions = NO_OPTIONS): Promise<Sent> {
    // An async function would add a promise and two turns of the microtask queue to each send of a burst.
    try {
      return this.#inSpan(() => this.context.sender.send(this.#target, this.#prepare(data, options, SEND_OPTIONS)));
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /**
   * Sends jobs in their order, in batches. Nothing is sent if one has no JSON; after an error of the cluster, some may be stored.
   *
   * To make it safe to retry, give it a `dedupId`. It appends each job's index to that id, so a second call stores only the jobs that are
   * missing.
   */
  async sendMany(items: Iterable<Data>, options: SendOptions | ((data: Data) => SendOptions) = NO_OPTIONS): Promise<Sent[]> {
    return this.#inSpan(() => this.context.sender.sendMany(this.#target, this.#prepareMany(items, options, SEND_OPTIONS)));
  }

  /**
   * Writes the job to the outbox, in the SQL transaction of the connection. After the commit, a relay sends it.
   *
   * The connection is any object with a method `query(text, values)`. Do not pass a pool, which would write the row outside the
   * transaction; that of `pg` is refused. The options are those of `send`, except for `ifToken`, `ifDelivery` and `signal`.
   */
  async sendTx(connection: SqlConnection, data: Data, options: OutboxOptions = {}): Promise<void> {
    await this.#inSpan(() => insertJobs(connection, this.queue, [this.#prepare(data, options, OUTBOX_OPTIONS)], this.options.keep));
  }

  /** Like `sendTx`, for many jobs in their order. */
  async sendManyTx(
    connection: SqlConnection,
    items: Iterable<Data>,
    options: OutboxOptions | ((data: Data) => OutboxOptions) = {},
  ): Promise<void> {
    await this.#inSpan(() => insertJobs(connection, this.queue, this.#prepareMany(items, options, OUTBOX_OPTIONS), this.options.keep));
  }

  /** Like `signal`, but through the outbox. The relay delivers it after a job that `sendTx` has written earlier. */
  async signalTx(connection: SqlConnection, job: { unique: string }, name: string, value?: unknown): Promise<void> {
    await insertSignal(connection, this.queue, job?.unique, name, value);
  }

  /**
   * Waits for what the handler returns, by default for 30 s. Throws a `JobError` if the job ends otherwise. The task needs `keep`.
   *
   * Waits for results do not take turns with other calls, and make at most 24 requests at a time however many there are. The first 16 each have
   * their own, and return at once. The others share the rest, and may return about a second after their job has ended.
   */
  async result(job: JobRef, options: { timeout?: number; signal?: AbortSignal } = {}): Promise<Result> {
    checkOptions(options, "result", ["timeout", "signal"]);
    if (!this.options.keep) throw new TypeError(`the task '${this.name}' keeps no results: give it a time, as in { keep: 3_600_000 }`);
    const { timeout = 30_000, signal } = options;
    const { nodes } = this.context;
    const began = nodes.clock.now();
    const limits = { waitEnd: began + timeout, callEnd: began + nodes.limitFor(timeout), signal };
    let named = which(job);
    for (;;) {
      const shown = await this.#awaitEnd(named, limits);
      const { state, summary, result, reason, traceback } = this.#status(shown);
      if (state === "done" && shown.result) return result as Result;
      const text = `the job of '${this.name}' is ${state}: ${reason ?? summary}`;
      if (!isUnfinished(state)) throw new JobError(state, text, traceback);
      if (nodes.clock.now() >= limits.waitEnd) throw new TimeoutError(text);
      // Go on by the id. If the job ended between two requests, its unique key would name no job, or a later one.
      if (shown.id !== undefined) named = { job: { id: shown.id }, partition: shown.partition };
    }
  }

  // An overload without options lets a method be the callback of `map`, which passes an index in their place.
  state(job: JobRef, options?: Abortable): Promise<JobStatus<Result>>;
  state(job: JobRef): Promise<JobStatus<Result>>;
  async state(job: JobRef, options?: Abortable): Promise<JobStatus<Result>> {
    const request = { queue: this.queue, ...which(job) };
    const shown = await this.context.nodes.call("queue/state", request, { signal: options?.signal });
    return this.#status(shown);
  }

  /**
   * Yields what the job emits, from the start or from the offset `after`, as it happens. The last event has the kind `end`.
   *
   * It goes on through failovers and outages of any length. To stop it while it waits, pass a `signal`, whose reason it then throws.
   */
  events<Value = unknown>(job: JobRef, options: EventsOptions = {}): AsyncGenerator<JobEvent<Value>, void, undefined> {
    return followEvents(this.context.nodes, this.queue, job, options);
  }

  /** Removes a job in any state, and aborts its handler's signal. Returns false if the job has ended before. */
  cancel(job: JobRef, options?: Abortable): Promise<boolean>;
  cancel(job: JobRef): Promise<boolean>;
  cancel(job: JobRef, options?: Abortable): Promise<boolean> {
    return this.#change("queue/cancel", job, options?.signal);
  }

  /** Makes a delayed or dead job ready. Returns false if the job has ended before. */
  runNow(job: JobRef, options?: Abortable): Promise<boolean>;
  runNow(job: JobRef): Promise<boolean>;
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

  /**
   * Creates or replaces a schedule, by which the cluster sends this task. A program may do so at every start.
   * The schedule is stored in the cluster, so it keeps firing until you delete it, even if you remove the call from your code.
   * It follows its task to another queue. A schedule of another npm package never moves, and is not replaced by one of another task.
   */
  async schedule(name: string, options: ScheduleOptions, data: Data): Promise<void> {
    checkOptions(options, "schedule", [...MESSAGE_OPTIONS, ...SCHEDULE_OPTIONS, "signal"]);
    const window = { start_ms: unixMs("start", options.start), end_ms: unixMs("end", options.end), jitter_ms: ms(options.jitter) };
    const request = {
      schedule: name,
      queue: this.queue,
      cron: options.cron,
      zone: options.timezone,
      every_ms: options.every,
      ...window,
      skip_if_unfinished: options.skipIfUnfinished,
      catch_up: options.catchUp,
      keep_ms: this.options.keep,
      message: this.pack(data, options),
    };
    // A put moves a schedule of the same name and source out of another queue, which must not be another task's or another program's.
    const source = await sourceFor(this.context, this.name, { schedule: name, queue: this.queue }, options);
    await this.context.nodes.call("schedule/put", { ...request, source }, { signal: options.signal });
  }

  /** @internal */
  pack(data: Data, options: JobOptions) {
    return { body: { text: this.#encode(data) }, ...message(options, this.options) };
  }

  /** @internal */
  packBody(data: Data): string {
    return this.#encode(data);
  }

  /** @internal */
  unknownFields(data: unknown): string[] {
    return this.#knownFields ? unknownFields(data, this.#knownFields) : [];
  }

  /** @internal Returns the data, or the name of an argument that has no place in it. */
  unpack(args: unknown[], kwargs: object): { data: unknown } | { extra: string } {
    const { params } = this.options;
    if (params && args.length <= params.length) {
      const positional = Object.fromEntries(args.map((arg, index) => [params[index], arg]));
      return { data: { ...positional, ...kwargs } };
    }
    if (args.length > 1) return { extra: `args[${params?.length ?? 1}]` };
    const [firstNamed] = Object.keys(kwargs);
    if (firstNamed === undefined) return { data: args[0] };
    return args.length ? { extra: firstNamed } : { data: kwargs };
  }

  #inSpan<T>(send: () => Promise<T>): Promise<T> {
    return Promise.resolve(inSpan(this.context, { task: this.name, queue: this.queue }, send));
  }

  #encode(data: Data): string {
    const { params, ignoreUnknownFields } = this.options;
    if (params) checkOptions(data as object, `the data of '${this.name}'`, params);
    // A worker with this same definition would decline the job until it is dead.
    const [unknown] = ignoreUnknownFields ? [] : this.unknownFields(data);
    if (unknown !== undefined) throw new TypeError(`the task '${this.name}' has no field '${unknown}': add it to its option 'fields'`);
    // With `params`, the data is the arguments by name. Otherwise it is the only argument, if there is any.
    if (params) return stringify({ task: this.name, args: [], kwargs: data });
    const args = stringify(data === undefined ? [] : [data]);
    return `${this.#beforeArgs}${args},"kwargs":{}}`;
  }

  #settings(options: SendOptions, allowed: readonly string[]): Settings {
    if (options === NO_OPTIONS && !mayHaveTrace(this.context)) return this.#plainSettings;
    checkOptions(options, "send", allowed);
    checkSafeguards(options);
    // The copy keeps later changes of the caller out of a request that waits for a slot.
    const own = options.headers && { ...options.headers };
    const fields = message(options, this.options);
    fields.headers = traced(this.context, own, { forNode: fields.unique?.again });
    return { options: { ...options }, fields };
  }

  #prepare(data: Data, options: SendOptions, allowed: readonly string[]): Prepared {
    return { settings: this.#settings(options, allowed), text: this.#encode(data), dedupId: options.dedupId };
  }

  #prepareMany(items: Iterable<Data>, options: SendOptions | ((data: Data) => SendOptions), allowed: readonly string[]): Prepared[] {
    if (typeof options === "function") return Array.from(items, (data) => this.#prepare(data, options(data), allowed));
    const settings = this.#settings(options, allowed);
    const { dedupId } = options;
    return Array.from(items, (data, index) => ({ settings, text: this.#encode(data), dedupId: dedupId && `${dedupId}:${index}` }));
  }

  /** Waits a while for the end of a job, and returns its state. The job may still be unfinished. */
  async #awaitEnd(named: ReturnType<typeof which>, { waitEnd, callEnd, signal }: WaitLimits): Promise<wire.Job> {
    const { queue } = this;
    const { nodes, resultWaits } = this.context;
    const show = (wait_ms: number) => {
      const deadline = Math.min(callEnd - nodes.clock.now() - wait_ms, nodes.connection.deadline);
      return nodes.call("queue/result", { queue, ...named, wait_ms }, { deadline, signal });
    };
    const waitLeft = waitEnd - nodes.clock.now();
    if (waitLeft <= 0) return show(0);
    if (resultWaits.hasRoomForOwnRequest) return resultWaits.ownRequest(show(ms(Math.min(waitLeft, RESULT_WAIT_MS))));
    const { id } = named.job;
    // A shared wait needs the id, which this answer has.
    if (id === undefined) return show(0);

    const wasUnfinished = await resultWaits.share({ queue, partition: named.partition, id }, waitLeft, signal);
    return show(0).catch((error) => {
      // Thousands of waits may time out together, and not all of them get a last look in time.
      const hasTimedOut = wasUnfinished && nodes.clock.now() >= waitEnd && hasCode(error, "Unreachable", "NoAnswer");
      throw hasTimedOut ? new TimeoutError(`the job of '${this.name}' has not ended in time`) : error;
    });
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
