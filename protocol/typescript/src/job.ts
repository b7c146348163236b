// A job as its handler sees it: its data, its signal, its progress, its events and its steps. `attempt.ts` makes one for each delivery. The
// methods for steps only check their arguments, and leave the rest to `steps.ts`.

import { listen } from "./call.js";
import { checkInteger, checkOptions, ms } from "./check.js";
import { type Context, inSpan } from "./context.js";
import { type Emitter, encodeEvent, FIRST_PART, type Part } from "./emitter.js";
import { JobError, LostError, TimeoutError } from "./errors.js";
import type { Abortable } from "./http.js";
import { decode, encode } from "./json.js";
import type { Lease } from "./lease.js";
import { type CallOptions, ITEMS_MAX, type MapAction, type MapOptions, type MapOutcome } from "./map.js";
import { MESSAGE_OPTIONS, message } from "./options.js";
import { which } from "./refs.js";
import { isUnfinished } from "./results.js";
import type { StepOptions } from "./step-runner.js";
import type { Steps } from "./steps.js";
import type { Task } from "./task.js";
import { traced } from "./trace.js";
import type { Delivery } from "./wire.js";

const CALL_OPTIONS = [...MESSAGE_OPTIONS, "at", "detached"];

/** The id of a job in a partition ends like its receipt, as in `21#1`. */
function jobId({ id, receipt }: Delivery): string {
  const suffixStart = receipt.indexOf("#");
  if (suffixStart < 0) return `${id}`;
  return `${id}${receipt.slice(suffixStart)}`;
}

function childError({ name }: { name: string }, reason: string): JobError {
  return new JobError("failed", `the job of '${name}' has failed: ${reason}`);
}

/** Without this flag, the node takes a priority of 0 for none, and gives the child that of its parent. */
function hasPriority({ priority }: CallOptions): true | undefined {
  return priority === undefined ? undefined : true;
}

function flushUnlessAborted(emitter: Emitter, signal?: AbortSignal): Promise<void> {
  if (!signal) return emitter.flush();
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const unlisten = listen(signal, () => reject(signal.reason));
    emitter.flush().then(resolve, reject).finally(unlisten);
  });
}

/** The label of one of these functions, with its value. */
type Winner<T extends Record<string, () => unknown>> = { [L in keyof T]: [`${L & (string | number)}`, Awaited<ReturnType<T[L]>>] }[keyof T];

export class Job<Data = unknown> {
  /** The same as `send` has returned. */
  readonly id: string;
  /** The name of the task. */
  name = "";
  data = undefined as Data;
  /** From 1. Snoozes and sleeps do not count. */
  readonly attempt: number;
  /** The job is dead after so many failures, by its own settings, or those of its queue or its task. */
  maxAttempts = 0;
  /** The fencing token of this delivery, greater than those of the job's earlier ones. */
  readonly token: bigint;
  readonly receipt: string;
  readonly headers: Record<string, string>;
  readonly key?: string;
  readonly tenant?: string;
  readonly #context: Context;
  readonly #lease: Lease;
  readonly #makeSteps: () => Steps;
  readonly #emitter: () => Emitter;
  #begunSteps?: Steps;
  #progressUpdates = 0;
  #hasReadBookmark = false;
  #expectsRetry = false;

  /** @internal */
  constructor(
    context: Context,
    readonly queue: string,
    delivery: Delivery,
    lease: Lease,
    steps: () => Steps,
    emitter: () => Emitter,
  ) {
    this.#context = context;
    this.#lease = lease;
    this.#makeSteps = steps;
    this.#emitter = emitter;
    this.id = jobId(delivery);
    this.attempt = delivery.attempt ?? delivery.deliveries;
    this.token = BigInt(delivery.token);
    this.receipt = delivery.receipt;
    this.headers = delivery.headers;
    this.key = delivery.key;
    this.tenant = delivery.tenant;
  }

  /** Whether a failure of this attempt makes the job dead. */
  get isLastAttempt(): boolean {
    const isLast = this.#begunSteps?.runner.isLastAttempt ?? this.beganAsLastAttempt;
    // A handler may keep its clean-up for the last attempt. Once it has been told that another follows, the worker must not skip that
    // attempt because a called job has failed for good.
    this.#expectsRetry ||= !isLast;
    return isLast;
  }

  /** @internal For the worker. Unlike `isLastAttempt`, reading it does not set `expectsRetry`. */
  get beganAsLastAttempt(): boolean {
    return this.attempt >= this.maxAttempts;
  }

  /** @internal The handler has been told that this is not the last attempt. */
  get expectsRetry(): boolean {
    return this.#expectsRetry;
  }

  /**
   * Aborts if the job is cancelled or lost, at its timeout, and when the grace period of a stopping worker ends.
   *
   * A cancellation takes about 2 seconds to arrive. `signal.aborted` and `signal.throwIfAborted()` also work inside a busy loop. However,
   * the worker does not notice SIGTERM while such a loop runs.
   *
   * If a handler is still running 5 seconds after its signal aborted, the worker abandons it. The worker ends the attempt and frees the
   * slot, so that a hung handler cannot starve other jobs. The next attempt may then run at the same time as the abandoned handler, which
   * no longer counts towards `concurrency`.
   *
   * The cluster refuses the steps, events, progress updates and guarded writes of an abandoned handler. If the handler is inside
   * `withLock`, the lock's signal aborts too. The lock stays held until the function returns or the lease expires.
   */
  get signal(): AbortSignal {
    return this.#lease.signal;
  }

  // An overload without options lets a method be the callback of `map`, which passes an index in their place.
  /**
   * Saves a value that `task.state` shows for as long as the job exists, and that `bookmark` returns. If updates overlap, the one that you
   * made last stays.
   */
  updateProgress(progress: unknown, options?: Abortable): Promise<void>;
  updateProgress(progress: unknown): Promise<void>;
  async updateProgress(progress: unknown, options?: Abortable): Promise<void> {
    const request = { queue: this.queue, receipt: this.receipt, progress: encode(progress), number: ++this.#progressUpdates };
    const signal = options?.signal;
    const step = this.#hasReadBookmark ? await this.#flushForBookmark(signal) : undefined;
    await this.#context.nodes.call("queue/progress", { ...request, step }, { signal });
  }

  /**
   * Returns the progress that this attempt or an earlier one has saved last, or `undefined`. Like `task.state`, it needs `queue:look`.
   *
   * A handler that reads its bookmark is taken to go on from there. So each later `updateProgress` first stores the job's events, and no
   * `restart` voids those. Await that update before you emit again.
   */
  async bookmark<Progress = unknown>(options: Abortable = {}): Promise<Progress | undefined> {
    checkOptions(options, "bookmark", ["signal"]);
    const request = { queue: this.queue, ...which(this.id) };
    const { state, progress } = await this.#context.nodes.call("queue/state", request, { signal: options.signal });
    // The progress has gone with the job, and the handler must not take that for a fresh start.
    if (!isUnfinished(state)) throw new LostError(`job ${this.id} of '${this.queue}' is lost: it is ${state}`);
    this.#hasReadBookmark = true;
    return decode<Progress | undefined>(progress);
  }

  /** Stores the events so far. Returns the `step` that the caller's events have, unless they would be held. */
  async #flushForBookmark(signal?: AbortSignal): Promise<string | undefined> {
    const emitter = this.#emitter();
    const part = this.#enterPart(emitter);
    const step = emitter.holds(part) ? undefined : part.step;
    await flushUnlessAborted(emitter, signal);
    return step;
  }

  /**
   * Appends a value to the job's stream, which `task.events` follows. Throws at once if the value has no JSON, or more than 1 MiB of it.
   *
   * The event is sent in the background. It is stored before the outcome of the step that emits it, and before the job waits or ends. The
   * promise resolves at once, unless more than 4,096 events or 4 MiB are still unsent. Await it to keep a fast loop from filling the
   * memory. It is also safe to ignore: if it rejects, because the job is lost or the cluster has refused an event, the attempt cannot
   * succeed anyway.
   *
   * A replay does not send the events of earlier runs again. If a part of the job really runs again, readers first get a `restart`. An
   * event belongs to the step in whose async context it is emitted, so wrap the listener of a connection that is older than the step in
   * `AsyncResource.bind`.
   */
  emit(value: unknown): Promise<void> {
    const event = encodeEvent(value);
    const emitter = this.#emitter();
    return emitter.emit(this.#enterPart(emitter), event);
  }

  #enterPart(emitter: Emitter): Part {
    return this.#begunSteps?.enterPart(emitter) ?? FIRST_PART;
  }

  /**
   * Lets a deploy change a workflow for new runs only, as in `if (await job.patched("tax")) await job.step("tax", addTax)`.
   *
   * It is false for a job that had come further than this before the deploy, and true for any other. The answer is stored as a step, so a
   * job gets the same one in each run, however often it asks.
   *
   * The first question about a name throws inside a branch of `all` or `first`, so ask before the branches begin.
   */
  patched(name: string): Promise<boolean> {
    return this.#steps().patched(name);
  }

  /**
   * Runs a function unless an earlier attempt has stored its result, and returns that result as JSON gives it back. If the function fails,
   * this throws a `SuspendedError` while the step has attempts left, and the function's last error from then on.
   *
   * The `cause` of a `SuspendedError` is the function's error, and `finally` can free what the handler holds. Catching the error changes
   * nothing: no further step starts in that branch, and the attempt fails even if the handler returns. Put compensation in a step, because
   * other code in a `catch` runs at each retry.
   *
   * Later runs of the job get a copy of the last error, with the same name, message, `cause` and plain properties such as `code`, within 4
   * KiB.
   *
   * `instanceof` works on the copy, and gives it the methods of that class. For this, the worker defines `Error[Symbol.hasInstance]` when
   * it first replays a class that it does not know. That does not reach a class made without `extends`, as by `util.inherits`, so list such
   * a class, as in `job.step("charge", charge, { errors: [CardDeclined] })`. If you do not, and a replay skips the step that followed the
   * failure, the job becomes dead with that advice.
   */
  async step<T>(name: string, run: (idempotencyKey: string) => T | Promise<T>, options: StepOptions = {}): Promise<T> {
    checkOptions(options, "step", ["attempts", "errors"]);
    const { attempts, errors = [] } = options;
    checkInteger("attempts", attempts, 1, 2 ** 32 - 1);
    if (!Array.isArray(errors) || errors.some((item) => !item?.prototype)) throw new TypeError("errors is a list of classes");
    const runInSpan = (key: string) => inSpan(this.#context, { task: this.name, queue: this.queue, step: name }, () => run(key));
    const step = await this.#steps().take({ kind: "run", name }, { run: runInSpan, attempts, errors });
    return step.value as T;
  }

  /** Runs functions with steps side by side, each until it ends or waits. Then it throws the first error, waits, or returns their values. */
  all<const T extends readonly (() => unknown)[]>(functions: T): Promise<{ -readonly [I in keyof T]: Awaited<ReturnType<T[I]>> }> {
    const steps = this.#steps();
    const values = steps.all(functions);
    return steps.forbidRace("job.all", values) as never;
  }

  /** Runs functions like `all`, but waits only for the one that ends first. Returns its label and its value, or throws its error. */
  first<T extends Record<string, () => unknown>>(name: string, functions: T): Promise<Winner<T>> {
    return this.#waitingStep(name, (steps) => steps.first(name, functions)) as never;
  }

  /**
   * Sleeps without a worker. The handler then runs again from its start.
   *
   * In the run that is suspended, the promise you awaited never settles, so neither `catch` nor `finally` runs. Instead, `job.signal`
   * aborts, and an enclosing `withLock` releases its lock.
   *
   * Do not put `sleep`, `wait`, `call` or `map` inside `Promise.all`, `allSettled`, `any` or `race`: that fails the attempt. To limit how
   * long `job.wait` waits, use its `timeout` option. `job.step` on its own does work in `Promise.all`.
   *
   * Await all other work before you suspend. The worker cannot detect a promise that you left running, or a `Promise.race` around a
   * function that waits somewhere inside. If such work starts a step or returns from the handler after the job was suspended, the job
   * becomes dead.
   */
  sleep(name: string, time: number): Promise<void> {
    return this.#waitingStep(name, async (steps) => {
      await steps.take({ kind: "sleep", name }, { sleep_ms: ms(Math.max(time, 0)) });
    });
  }

  /** Sleeps until `task.signal`, and returns its value. Throws a `TimeoutError` after `timeout`. */
  wait<T = unknown>(name: string, options: { timeout?: number } = {}): Promise<T> {
    return this.#waitingStep(name, async (steps) => {
      checkOptions(options, "wait", ["timeout"]);
      const { stored } = await steps.take({ kind: "wait", name }, { wait: { timeout_ms: ms(options.timeout) } });
      if (stored.state === "timed_out") throw new TimeoutError(`the signal '${name}' has not come in time`);
      return decode<T>(stored.value);
    });
  }

  /**
   * Sends another task once, and sleeps until it has a result. Throws a `JobError` if that job is dead or gone.
   *
   * If the result comes within a moment, the handler may go on without being suspended. The task's `timeout` then starts again.
   *
   * The called job is a child of this one. It has this job's tenant, priority and trace unless the options name others, and it is
   * cancelled with this job unless it is `detached`.
   */
  call<D, R>(name: string, task: Task<D, R>, data: D, options: CallOptions = {}): Promise<R> {
    return this.#waitingStep(name, async (steps) => {
      checkOptions(options, "call", CALL_OPTIONS);
      const { detached } = options;
      const packed = task.pack(data, options);
      const headers = traced(this.#context, options.headers, { forNode: true, marks: detached ? 1 : 0 });
      const call = { queue: task.queue, ...packed, headers, detached, has_priority: hasPriority(options) };
      const errorOf = (reason: string) => childError(task, reason);
      const mayWait = () => steps.mayWaitFor(task.queue);
      const step = await steps.take({ kind: "call", name }, { call, errorOf, mayWait });
      return step.value as R;
    });
  }

  /**
   * Runs a task for each of up to 100,000 items, as one step, and sleeps until all these jobs have ended. Returns their outcomes in the
   * order of the items, like `Promise.allSettled`. The `reason` of a job that is dead or gone is a `JobError`.
   *
   * The jobs are children of this one, as with `call`, and the options apply to each. No retry or replay sends an item twice. Each run
   * has to pass the same items, so compute them in a step if they can change. An item that cannot be encoded fails the attempt before any
   * is sent. The outcomes count towards the 64 MiB of this job's steps.
   */
  map<D, R>(name: string, task: Task<D, R>, items: Iterable<D>, options: MapOptions = {}): Promise<MapOutcome<R>[]> {
    return this.#waitingStep(name, async (steps) => {
      checkOptions(options, "map", [...CALL_OPTIONS, "atOnce"]);
      const { atOnce, detached } = options;
      checkInteger("atOnce", atOnce, 1, 2 ** 32 - 1);
      const list = [...items];
      if (list.length > ITEMS_MAX) {
        throw new RangeError(`the map '${name}' has ${list.length} items, and the limit is ${ITEMS_MAX}: give each job several of them`);
      }
      steps.checkStep(name);
      if (list.length === 0 && (await steps.isNew({ kind: "call", name }))) return [];

      const headers = traced(this.#context, options.headers, { forNode: true, marks: detached ? 2 : 1 });
      const action: MapAction = {
        map: { to: task.queue, items: list.length, at_once: atOnce, has_priority: hasPriority(options) },
        fields: { ...message(options, task.options), headers, detached, keep_ms: task.options.keep },
        encode: (position) => task.packBody(list[position] as D),
        errorOf: (reason) => childError(task, reason),
      };
      const step = await steps.take({ kind: "call", name }, action);
      return step.value as MapOutcome<R>[];
    });
  }

  /** Most jobs have no steps, so the first one makes this object. */
  #steps(): Steps {
    this.#begunSteps ??= this.#makeSteps();
    return this.#begunSteps;
  }

  /** Takes a step that may put the job off. */
  #waitingStep<T>(name: string, take: (steps: Steps) => Promise<T>): Promise<T> {
    const steps = this.#steps();
    const value = take(steps);
    return steps.forbidRace(`the step '${name}'`, value);
  }
}
