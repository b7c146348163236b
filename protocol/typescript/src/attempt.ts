// One delivery in a worker: finds its task, runs the handler within its time, and decides the report.
//
// `run` leads through `#prepare`, `#admit` (see `suspects.ts`), `#start` and `#execute`. Every path ends in `#end`, which hands the report
// to the background thread once the job's events are stored. A timeout, a lost lease or a drain calls `interrupt`, which aborts the
// handler's signal. If the handler does not return, or a step has to wait, `#abandon` ends the attempt without it.
//
// The *report* tells the cluster how the attempt has ended. *Admission* keeps a *suspect*, a job that may have crashed a worker, apart from
// jobs in their last attempt. A job that it *holds back* is declined, which uses no attempt. The slot of that job may then *rest*: it stays
// empty for a while, so that it does not fetch and decline one job after another.

import { JobTimeout, noteActiveJob } from "./active-job.js";
import type { BackgroundThread } from "./background.js";
import { type Context, type Scope, scope } from "./context.js";
import { Emitter } from "./emitter.js";
import { LostError, Snooze, TimeoutError, UnrecoverableError } from "./errors.js";
import { Job } from "./job.js";
import { OUTAGE_SNOOZE_MS, showsOutage, unservedCalls } from "./job-outage.js";
import { decode, encode } from "./json.js";
import type { StepCache } from "./known-steps.js";
import { Lease } from "./lease.js";
import { AttemptLog, captureConsole } from "./logs.js";
import { ACK, type EventOf, GIVE_BACK, type Report, type ThreadEvent, unstoredResult, WAITS_FOR_SUSPECT } from "./messages.js";
import { attemptsOf, retries } from "./options.js";
import { type Permissions, permissionToStore, permissionToTake } from "./permissions.js";
import { describe } from "./reasons.js";
import { claim, type StartCells } from "./starts.js";
import { StepHistory } from "./step-history.js";
import { StepRunner } from "./step-runner.js";
import { Steps } from "./steps.js";
import { admit, admitAtOnce, beginReport, endReport, expectBack, type HeldBack, noteDeclined, restSlot } from "./suspects.js";
import type { Task } from "./task.js";
import type { Delivery } from "./wire.js";

const ATTEMPTS_DEFAULT = 10;
/** Marks a job that a step has called. */
const CALLER_HEADER = "trine-caller";
/** Marks a job of a map, which has the other header too. */
const ITEM_HEADER = "trine-item";
/** The time for a handler to end after its signal. Nothing can stop it later, but the cluster refuses its guarded writes. */
export const NOTICE_MS = 5_000;
/** After that time too, the background thread takes the event loop for blocked. */
const BLOCKED_MS = 2_000;
/** Leaves room for the advice in a reason. */
const NAME_CHARS_MAX = 100;

/** How an attempt ends: the report for the cluster, and the result or the error for the worker's listeners. */
export interface Verdict {
  report: Report;
  result?: unknown;
  error?: unknown;
  heldBack?: HeldBack;
}

const GIVEN_BACK: Verdict = { report: GIVE_BACK };

/** What an attempt needs of its worker. */
export interface AttemptHost {
  tasks: ReadonlyMap<string, Task<unknown, unknown>>;
  /** For the tasks that do not say whether they report their logs. */
  logs: boolean;
  stepCache: StepCache;
  emitError(error: Error): void;
  exitIfBlocked(): number;
  /** Whether a call to this queue may wait for its result. */
  mayWaitFor(queue: string): boolean;
  /** An attempt in this queue has handed over its report. */
  onEnd(queue: string): void;
}

/** The body of a task in every language. */
interface Envelope {
  task: string;
  args: unknown[];
  kwargs: object;
}

export function readEnvelope(body: Delivery["body"]): Envelope {
  const { task, args = [], kwargs = {} } = decode<Partial<Envelope> | null>(body) ?? {};
  const areKwargsValid = kwargs instanceof Object && !Array.isArray(kwargs);
  if (typeof task !== "string" || !Array.isArray(args) || !areKwargsValid) {
    throw new TypeError("`task` is a text, `args` a list, and `kwargs` an object");
  }
  return { task, args, kwargs };
}

export function attemptsOfTask(task: Task<unknown, unknown> | undefined): number {
  return attemptsOf(task?.options ?? {}) ?? ATTEMPTS_DEFAULT;
}

export class Attempt {
  readonly job: Job;
  readonly lease: Lease;
  /** Is set when the attempt ends. Until the report, events that cannot be stored may still change it. */
  verdict?: Verdict;
  readonly #delivery: Delivery;
  readonly #cell: number;
  readonly #scope: Scope;
  #timeout?: JobTimeout;
  #abandonTimer?: NodeJS.Timeout;
  #task?: Task<unknown, unknown>;
  #steps?: Steps;
  #emitter?: Emitter;
  /** Is set if the job cannot start at once, and ends its wait. */
  #admission?: AbortController;
  /** Is set by an interruption, and replaces the handler's own verdict. */
  #interruptVerdict?: Verdict;
  /** The background thread may report a job before its attempt ends. */
  #isReported = false;
  #onEnd?: (verdict: Verdict) => void;

  constructor(
    private readonly context: Context,
    private readonly thread: BackgroundThread,
    private readonly host: AttemptHost,
    private readonly startCells: StartCells,
    { id, cell, queue, delivery, until }: EventOf<"job">,
  ) {
    this.#delivery = delivery;
    this.#cell = cell;
    this.#scope = { id, threadId: thread.id, headers: delivery.headers, abandoned: { listeners: new Set() }, locks: [] };
    this.lease = new Lease(thread, `job ${delivery.id} of '${queue}'`, until);
    const makeSteps = () => this.#makeSteps();
    this.job = new Job(context, queue, delivery, this.lease, makeSteps, () => this.#useEmitter());
  }

  /** The usual path makes no promise of its own. Each one runs the async hooks, which cost more than the rest of a short job. */
  run(permissions: Permissions): void {
    const refusal = this.#prepare();
    if (refusal) {
      this.#end(refusal);
      return;
    }
    const { queue, receipt } = this.job;
    const usesCache = this.#resultRoute === "ack";
    const need = usesCache ? permissionToStore(queue, receipt) : permissionToTake(queue);
    const goOn = () => {
      if (!usesCache || !permissions.isMissing(need)) return this.#admit();
      const reason = `the worker may not store the result: it needs "${need}"`;
      this.#end(this.#decline(reason));
    };
    if (permissions.isChecked(need)) {
      goOn();
    } else {
      this.#admission = new AbortController();
      void permissions.require(need).then(goOn);
    }
  }

  #admit(): void {
    if (this.lease.reason || this.#isReported || this.#admission?.signal.aborted) this.#end(GIVEN_BACK);
    else if (admitAtOnce(this.job)) this.#start();
    else void this.#startWhenAdmitted();
  }

  /** Both the task and the sender can ask to keep the result. */
  get #keepMs(): number {
    return Math.max(this.#task?.options.keep ?? 0, this.#delivery.keep_ms ?? 0);
  }

  /** The request that takes the job's result, if anybody wants that. Only `ack` writes it to the cache. */
  get #resultRoute(): "ack" | "finish-call" | "finish-items" | undefined {
    const { headers } = this.#delivery;
    // The delivery of an item always asks for a result, so only its task decides. A result in the cache reaches the map too.
    if (ITEM_HEADER in headers) return this.#task?.options.keep ? "ack" : "finish-items";
    if (this.#keepMs === 0) return undefined;
    return CALLER_HEADER in headers ? "finish-call" : "ack";
  }

  async #startWhenAdmitted(): Promise<void> {
    this.#admission = new AbortController();
    const { signal } = this.#admission;
    const heldBack = await admit(this.context.nodes, this.job, signal);
    if (signal.aborted) return this.#end(GIVEN_BACK);
    if (heldBack) return this.#end({ report: WAITS_FOR_SUSPECT, heldBack });
    this.#start();
  }

  #start(): void {
    if (this.lease.isStopped() || this.#isReported) this.#end(GIVEN_BACK);
    else if (this.context.tracing.around) void this.#runTraced();
    else this.#runInScope();
  }

  /** Takes the place of `run` for a job that the background thread has declined. */
  endAsDeclined(): void {
    this.#prepare();
    this.#end({ report: WAITS_FOR_SUSPECT, heldBack: noteDeclined(this.context.nodes, this.job) });
  }

  onEvent(event: ThreadEvent): void {
    this.lease.onEvent(event);
    if (event.type === "lost") this.interrupt(this.lease.reason as Error);
  }

  /** The report is over, or the worker has given up on it. A declined job returns after `delayMs`. */
  onReported(delayMs?: number): void {
    this.#isReported = true;
    this.stopWaiting();
    endReport(this.job);
    const heldBack = this.verdict?.heldBack;
    if (!heldBack) return;
    void expectBack(heldBack, delayMs);
    const freeSlot = () => this.thread.outbox.add({ type: "freeSlot", id: this.#scope.id });
    if (heldBack.restsDuring) void restSlot(heldBack.restsDuring).then(freeSlot);
  }

  /** Gives the job back if it still waits for its start. */
  stopWaiting(): void {
    this.#admission?.abort();
  }

  /** Tells the handler to stop, and ends the attempt without it if it goes on. */
  interrupt(reason: Error, verdict = GIVEN_BACK): void {
    if (this.verdict || this.#interruptVerdict) return;
    this.#interruptVerdict = verdict;
    this.stopWaiting();
    this.#abandonTimer = this.context.nodes.clock.setTimeout(() => this.#abandon(verdict, reason), NOTICE_MS);
    this.lease.abort(reason);
  }

  /** Tells the handler that its worker stops. */
  interruptForDrain(): void {
    this.interrupt(new LostError("the worker stops"));
  }

  /** Finds the task, and sets the name and the data of the job. Returns a verdict if the job cannot run. */
  #prepare(): Verdict | undefined {
    let envelope: Envelope;
    try {
      envelope = readEnvelope(this.#delivery.body);
    } catch (error) {
      return this.#rejection(`no task: ${error}`);
    }
    const task = this.host.tasks.get(envelope.task);
    this.#task = task;
    this.job.name = envelope.task;

    // `excused` attempts belong to the job's steps, so they come on top of the task's limit.
    this.job.maxAttempts = this.#delivery.max_attempts ?? attemptsOfTask(task) + (this.#delivery.excused ?? 0);

    // Unless the job or its queue has a limit, the node learns the task's limit only from the report of a failure. A job that kills its
    // worker never gets such a report, so the limit is applied here.
    const nodeHasLimit = this.#delivery.max_attempts !== undefined;
    const isOverLimit = !nodeHasLimit && this.job.attempt > this.job.maxAttempts;

    // Only a worker that knows the task knows its limit.
    if (!task?.handler) {
      const reason = `unknown task '${envelope.task.slice(0, NAME_CHARS_MAX)}': start a worker that has a handler for it`;
      return this.#decline(reason);
    }
    if (isOverLimit) return this.#rejection("WorkerLost: the worker of the last attempt has never reported");
    const unpacked = task.unpack(envelope.args, envelope.kwargs);
    if ("extra" in unpacked) return this.#declineField(unpacked.extra, "list all arguments in the task's option params");
    this.job.data = unpacked.data;
    return this.#checkFields(task);
  }

  /** Declines a job with a field that its task does not know, or drops such fields if the task asks for that. */
  #checkFields(task: Task<unknown, unknown>): Verdict | undefined {
    const unknown = task.unknownFields(this.job.data);
    if (unknown[0] === undefined) return undefined;
    if (task.options.ignoreUnknownFields) {
      for (const name of unknown) Reflect.deleteProperty(this.job.data as object, name);
      return undefined;
    }
    return this.#declineField(unknown[0], "add it to the task's option fields, or set ignoreUnknownFields");
  }

  #declineField(name: string, advice: string): Verdict {
    const reason = `unknown field '${name.slice(0, NAME_CHARS_MAX)}' in a job of task '${this.job.name}': ${advice}`;
    return this.#decline(reason);
  }

  /** Runs the handler inside the program's `tracing.around`, whose own errors count only if the handler has not started. */
  async #runTraced(): Promise<void> {
    let ended: Promise<void> | undefined;
    const runOnce = () => {
      ended ??= this.#runUntilVerdict();
      return ended;
    };
    let error: unknown = new TypeError("tracing.around has not called its function");
    try {
      await this.context.tracing.around?.(this.job, runOnce);
    } catch (thrown) {
      error = thrown;
    }
    if (ended) {
      // The tracer may have ignored the promise, whose rejection must not end the process.
      await ended.catch(() => {});
    } else {
      this.#end(this.#failure(error));
    }
  }

  /** Settles with the attempt, and not with the handler, which may never return. Rejects if the attempt fails. */
  #runUntilVerdict(): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#onEnd = ({ report, error }) => {
        if (report.route === "nack") reject(error);
        else resolve();
      };
      this.#runInScope();
    });
  }

  #runInScope(): void {
    // While the event loop was blocked, the background thread may have given the job back, and another worker may be running it.
    if (claim(this.startCells, this.#cell, this.#scope.id)) scope.run(this.#scope, () => this.#execute());
    else this.#end(GIVEN_BACK);
  }

  #execute(): void {
    const { handler, options } = this.#task as Task<unknown, unknown>;
    noteActiveJob();
    if (options.logs ?? this.host.logs) {
      this.#scope.log = new AttemptLog();
      captureConsole();
    }
    if (options.timeout) this.#startTimeout(options.timeout);
    const onReturn = (result: unknown) => this.#onHandlerEnd(this.#success(result), { hasReturned: true });
    const onThrow = (error: unknown) => this.#onHandlerEnd(this.#failure(error), { hasReturned: false });
    try {
      const returned = handler?.(this.job);
      const mayBePromise = (typeof returned === "object" && returned !== null) || typeof returned === "function";
      if (mayBePromise) {
        this.thread.trackActiveJob();
        Promise.resolve(returned).then(onReturn, onThrow);
      } else {
        onReturn(returned);
      }
    } catch (error) {
      onThrow(error);
    }
  }

  #onHandlerEnd(ownVerdict: Verdict, { hasReturned }: { hasReturned: boolean }): void {
    // A handler that returns after its signal may only have given up. One that has used neither its signal nor a step cannot have noticed,
    // so its work is done, and must not run again. The receipt is still valid for that in a drain, and often after an outage.
    const mayHaveNoticed = this.lease.hasSignal || this.#steps !== undefined;
    const hasFinished = hasReturned && this.lease.reason instanceof LostError && !mayHaveNoticed;
    const isInterrupted = this.lease.reason !== undefined && !hasFinished;
    const verdict = isInterrupted ? (this.#interruptVerdict ?? GIVEN_BACK) : ownVerdict;
    const hasSnoozed = !isInterrupted && verdict.report.route === "snooze";
    if (this.#steps) void this.#steps.close({ hasReturned, hasSnoozed }).then(() => this.#end(verdict));
    else this.#end(verdict);
  }

  /** A timeout is watched in three ways, because the handler may block the event loop. */
  #startTimeout(timeoutMs: number): void {
    const error = new TimeoutError(`the task took longer than ${timeoutMs} ms`);
    const verdict = this.#failure(error);
    if (verdict.report.route === "nack") verdict.report = { ...verdict.report, fallback: GIVE_BACK, isTimeout: true };
    // For a handler that lets the loop run.
    this.#timeout = new JobTimeout(this.#scope, timeoutMs, () => this.interrupt(error, verdict));
    // For a handler that blocks the loop, but checks its signal.
    this.lease.timeout = this.#timeout;
    // For one that does neither. The background thread waits longer than this one would take to abandon the handler.
    this.thread.trackActiveJob();
    const limits = { timeoutMs, overdueMs: NOTICE_MS + BLOCKED_MS, exitAfterMs: this.host.exitIfBlocked() };
    this.thread.sendNow({ type: "watchTimeout", id: this.#scope.id, report: verdict.report, ...limits });
  }

  #makeSteps(): Steps {
    const { id, queue, receipt, maxAttempts, beganAsLastAttempt: isLastAttempt } = this.job;
    const history = new StepHistory(this.context.nodes, { queue, receipt }, this.lease, this.host.stepCache.take(this.#cacheKey));
    const limits = { attempts: maxAttempts - (this.#delivery.excused ?? 0), isLastAttempt, defaults: retries(this.#task?.options ?? {}) };
    const runner = new StepRunner(history, this.lease, limits, () => this.#emitter);
    this.#steps = new Steps(runner, this.lease, this.#scope, {
      suspend: (delayMs) => {
        const report: Report = { route: "snooze", delay_ms: delayMs };
        this.#abandon({ report }, new Snooze(delayMs));
      },
      fail: (error, reject) => {
        const isInterrupted = this.lease.reason !== undefined && !reject;
        this.#abandon(isInterrupted ? (this.#interruptVerdict ?? GIVEN_BACK) : this.#failure(error, reject), error as Error);
      },
      retry: (error, delayMs) => this.#abandon({ error, report: { route: "nack", ...describe(error), delay_ms: delayMs } }, error as Error),
      emitError: (error) => this.host.emitError(new TypeError(`job ${id} of '${queue}': ${error.message}`)),
      mayWaitFor: this.host.mayWaitFor,
    });
    return this.#steps;
  }

  get #cacheKey(): string {
    return `${this.job.id} ${this.job.queue}`;
  }

  /** Leaves the steps to the job's next run in this worker, unless the report ends the job. */
  #keepSteps({ history, isLastAttempt }: StepRunner, report: Report): void {
    // The retry of a step has a delay of its own, and uses none of the job's attempts.
    const isRetried = report.route === "nack" && !report.reject && (report.delay_ms !== undefined || !isLastAttempt);
    const comesBack = (report.route === "snooze" || isRetried) && !this.lease.isLost;
    if (comesBack && history.known) this.host.stepCache.keep(this.#cacheKey, history.known);
  }

  /** Most jobs emit nothing, so the first event makes this object. */
  #useEmitter(): Emitter {
    const { lease, job } = this;
    this.#emitter ??= new Emitter(this.context.nodes, { queue: job.queue, receipt: job.receipt }, this.#task?.options.keep, {
      // An interrupted job may still emit, because a step that runs may still be stored.
      checkOpen: () => {
        if (this.verdict) throw new LostError(`the attempt of job ${job.id} of '${job.queue}' has ended`);
        if (lease.isStopped() && lease.isLost) throw lease.reason;
      },
      checkPatience: () => {
        if (this.#interruptVerdict || lease.isLost) throw lease.reason;
        if (this.#isReported) throw new LostError("the worker has stopped");
      },
    });
    return this.#emitter;
  }

  #success(result: unknown): Verdict {
    const route = this.#resultRoute;
    // A map takes a plain acknowledgement for a result of null.
    const isEmptyItem = route === "finish-items" && (result === undefined || result === null);
    if (!route || isEmptyItem) return { result, report: ACK };
    try {
      const value = encode(result);
      return { result, report: route === "ack" ? { route, result: { value, keep_ms: this.#keepMs } } : { route, result: value } };
    } catch (error) {
      const report = { ...unstoredResult(error), traceback: describe(error).traceback };
      return { error: new UnrecoverableError(report.reason), report };
    }
  }

  /** Whether another attempt would be in vain. */
  #isFinal(error: unknown): boolean {
    if (error instanceof UnrecoverableError) return true;
    return this.#steps?.runner.isFinal(error, this.job.expectsRetry) ?? false;
  }

  #failure(error: unknown, reject = this.#isFinal(error)): Verdict {
    if (error instanceof Snooze) {
      return { report: { route: "snooze", delay_ms: Math.ceil(error.delay), hold: error.options.hold } };
    }
    const { reason, traceback } = describe(error);
    if (reject) return { error, report: { route: "nack", reason, traceback, reject } };
    const defaults = retries(this.#task?.options ?? {});
    const nack: Report = { route: "nack", reason, traceback, defaults };
    const unserved = unservedCalls(error);
    if (unserved.length === 0) return { error, report: nack };
    const snooze: Report = { route: "snooze", delay_ms: OUTAGE_SNOOZE_MS };
    return { error, report: showsOutage(unserved, this.context.nodes) ? snooze : { ...nack, fallback: snooze } };
  }

  /** Gives back a job whose handler has not begun. */
  #decline(reason: string): Verdict {
    return { report: { route: "decline", reason } };
  }

  /** Makes the job dead at once. */
  #rejection(reason: string): Verdict {
    return { error: new UnrecoverableError(reason), report: { route: "nack", reason, reject: true } };
  }

  /** Ends the attempt while its handler has not returned. */
  #abandon(verdict: Verdict, reason: Error): void {
    if (this.verdict) return;
    this.#end(verdict);
    this.lease.abort(reason);
    // The handler may be inside `withLock`, whose renewals must not go on for ever.
    const { abandoned } = this.#scope;
    abandoned.reason = new LostError("the lock is lost: the attempt of its job has ended");
    for (const listener of abandoned.listeners) listener(abandoned.reason);
  }

  /** Only the first verdict counts. */
  #end(verdict: Verdict): void {
    if (this.verdict) return;
    this.verdict = verdict;
    this.#timeout?.stop();
    this.context.nodes.clock.clearTimeout(this.#abandonTimer);
    this.lease.end();
    if (this.#emitter) void this.#reportAfterEvents(this.#emitter, verdict);
    else this.#report(verdict);
  }

  /** A job whose stream lacks an event must not go on as if it were complete. */
  async #reportAfterEvents(emitter: Emitter, ownVerdict: Verdict): Promise<void> {
    let verdict = ownVerdict;
    try {
      // An interrupted replay may hold only some of the events that an earlier run has sent.
      if (ownVerdict !== this.#interruptVerdict) emitter.sendHeld();
      await emitter.flush();
    } catch (error) {
      const hasFailedAnyway = ownVerdict.report.route === "nack";
      if (!hasFailedAnyway) verdict = this.#interruptVerdict ?? (error instanceof LostError ? GIVEN_BACK : this.#failure(error));
    }
    this.verdict = verdict;
    this.#report(verdict);
  }

  #report(verdict: Verdict): void {
    if (this.#steps) this.#keepSteps(this.#steps.runner, verdict.report);
    this.host.onEnd(this.job.queue);
    beginReport(this.job);
    if (this.#isReported) endReport(this.job);
    const keepsSlot = verdict.heldBack?.restsDuring !== undefined;
    this.thread.outbox.add({ type: "report", id: this.#scope.id, report: verdict.report, keepsSlot, log: this.#scope.log?.close() });
    this.#onEnd?.(verdict);
  }
}
