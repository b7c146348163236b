// Takes single steps: replays an outcome, or begins the step and stores what becomes of it. `steps.ts` steers the flows around them.
//
// Only stored outcomes may decide which steps run, or a replay could go another way. So `take` ends:
// - with an outcome, or with a stored failure, which the handler gets;
// - with a halt, if the step has to wait or to be retried, which stops its branch;
// - with a fault, for any error that is not stored, which stops all branches and ends the attempt.
//
// Suppose that the step `charge` fails, and the handler catches the error and takes the step `refund`. That is a *compensation*. Before it
// begins, the failure is marked as `handled`, which makes it final: not even a redrive runs `charge` again.
//
// A wait is *abandoned* if the handler goes on before its end, because a branch beside it has failed.

import type { Branch, Halt } from "./branch.js";
import { scope } from "./context.js";
import type { Emitter } from "./emitter.js";
import { hasCode, Snooze, UnrecoverableError } from "./errors.js";
import { isDueToOutage } from "./job-outage.js";
import { decode, encode } from "./json.js";
import { stepId } from "./known-steps.js";
import type { Lease } from "./lease.js";
import { type MapAction, readOutcomes, sendItems } from "./map.js";
import { decodeError, type ErrorClass, encodeError, lostClass, quotes, restoreError, wraps } from "./step-errors.js";
import type { StepFields, StepHistory, StoredStep } from "./step-history.js";
import type { CallStep, RetryDefaults, StepName } from "./wire.js";

/** A loop that retries a final failure would never end. It is stopped so many rounds after the attempts that the step has had. */
const RETHROWS_MAX = 100;
/** How often a handler may snooze after a final failure, without finishing a step, before that counts as endless. */
const SNOOZES_MAX = 100;
/** Once the failures of a job have this size, further ones are cut short, which leaves room for their compensation. */
const FULL_FAILURES_BYTES = 32 * 1_024;
const SHORT_FAILURE_BYTES = 400;
/** Keeps a job with many failures from using up its steps for their followers. */
const FOLLOWERS_MAX = 50;
/** The longest time for which a node waits for the result of a call. */
const CALL_WAIT_MS_MAX = 1_000;

/**
 * The step that has followed an error whose copy fails `instanceof`. Suppose that `error instanceof Declined` begins a refund, and the worker
 * dies. The replay would silently skip the refund. So the first run stores that step, and a replay that does not take it makes the job dead.
 */
interface Follower {
  id: string;
  className: string;
}

export interface StepOptions {
  /**
   * How often the function is tried before the handler gets its error. By default as often as the job.
   * An `UnrecoverableError` ends the step at once.
   */
  attempts?: number;
  /**
   * The classes that the stored error gets at once in a later run. `instanceof` needs that for one that was made without `extends`.
   * They are found by name. Their constructors do not run, so private fields are missing.
   */
  errors?: readonly ErrorClass[];
}

type StepFunction = StepOptions & { run: (idempotencyKey: string) => unknown };
/** `mayWait` tells whether the job may keep its slot for a moment, in case the result comes soon. */
type Call = { call: CallStep; errorOf: (reason: string) => Error; mayWait: () => boolean };
/** The marker of `job.patched`. */
type Patch = { isPatch: true };
/** What a step does unless it has an outcome. */
export type Action = StepFunction | Call | MapAction | Patch | StepFields;
/** What a step gives the handler unless it has failed. A wait reads its own value, so that the handler can catch a bad signal. */
export type StepOutcome = { stored: StoredStep; value: unknown };
/** An outcome, an error for the handler, or a halt. */
export type Taken = { outcome: StepOutcome } | { error: unknown } | { halt: Halt };

/** What applies to a job when its delivery begins. */
export interface JobLimits {
  /** Without those that belong to its steps. */
  attempts: number;
  isLastAttempt: boolean;
  defaults: RetryDefaults;
}

/** The runner reads a value, so that an error here halts the attempt, and the handler cannot take it for a failure of the step. */
function readValue({ name, value }: StoredStep): unknown {
  try {
    return decode(value);
  } catch (cause) {
    throw new TypeError(`the value of the step '${name}' is not JSON`, { cause });
  }
}

/** Refuses a wait under a lock. The run would end, and the next one go on under another grant. */
function checkNoLock({ name }: StepName): void {
  const lock = scope.getStore()?.lock;
  if (!lock || lock.isReleased()) return;
  const what = `the step '${name}' would release the lock '${lock.name}', because a job that waits holds no lock`;
  throw new TypeError(`${what}: leave withLock before this step, or give the jobs an ordering key`);
}

export class StepRunner {
  /** Halts all branches, and ends the attempt whatever the handler does. */
  fault?: { error: unknown; reject: boolean };
  /** The errors of functions and calls that the handler has got, and how many `times` in this run, by the ids of their steps. */
  readonly #thrown = new Map<string, { step: StepName; error: unknown; times: number }>();
  /** How often this run has abandoned each wait, by the id of its step. */
  readonly #abandoned = new Map<string, number>();
  /** The functions that have begun the last of the job's attempts, and have not worked. */
  readonly #inLastAttempt = new Set<string>();
  /** The classes that a replay will lack, by the ids of the failed steps. */
  readonly #lostClasses = new Map<string, string>();
  /** What this replay has to take next, by the ids of the failed steps. */
  readonly #followers = new Map<string, Follower>();
  /** The ids of the steps that the handler has asked for. */
  readonly #asked = new Set<string>();
  /** The size of the job's failures, with those that are on their way. */
  #failureBytes?: number;

  constructor(
    readonly history: StepHistory,
    private readonly lease: Lease,
    private readonly limits: JobLimits,
    /** A job has none until it emits. */
    private readonly emitter: () => Emitter | undefined,
  ) {}

  get isLastAttempt(): boolean {
    const isLastOfJob = this.history.hasRenewedAttempts ? this.limits.attempts === 1 : this.limits.isLastAttempt;
    return isLastOfJob || this.#inLastAttempt.size > 0;
  }

  /**
   * Whether an error of the handler comes from a stored failure, so that another attempt would only repeat it.
   * `expectsRetry`: the handler has asked whether this is its last attempt, and was told that it is not.
   */
  isFinal(error: unknown, expectsRetry: boolean): boolean {
    return [...this.#thrown.values()].some((thrown) => {
      const isHandled = this.history.find(thrown.step)?.handled;
      // The next attempt may find the called job redriven, or the handler may keep its clean-up for the last one.
      if (thrown.step.kind === "call" && (!isHandled || expectsRetry)) return false;
      const hasItAsCause = wraps(error, thrown.error);
      // Repeating the failure's message is weaker evidence, which counts only while no step has followed the failure.
      return hasItAsCause || (!isHandled && quotes(error, thrown.error));
    });
  }

  /** Lets the functions run again whose failures a branch answers with a snooze. */
  async prepareSnooze(branch: Branch): Promise<void> {
    const failures = [...branch.failures.values()];
    try {
      await Promise.all(failures.map((step) => this.history.reopen(step)));
      await this.#countSnooze(branch.lastFailure);
    } catch (error) {
      this.noteFault(error);
    }
  }

  /**
   * Rejects a job that keeps snoozing after a final failure. The handler may be polling for something else, or hoping that the failed step
   * runs again, which it never will. Only the number of snoozes tells these apart. So each is stored as a failure of a made-up step, which a
   * redrive resets. That step is named after the number of finished ones, so any progress starts a new count.
   */
  async #countSnooze(failed?: StepName): Promise<void> {
    if (!failed || !this.history.find(failed)?.handled || this.history.hasRenewedAttempts) return;
    const done = this.history.all().filter(({ state }) => state === "done");
    const reason = `no snooze runs the step '${failed.name}' again, since a step has followed its failure: snooze inside a step`;
    const counter = await this.history.fail({ name: `trine:snoozes:${done.length}`, reason, attempts: SNOOZES_MAX });
    if (counter.state === "failed") throw new UnrecoverableError(reason);
  }

  /** Ends a replay that goes on after these failures without the steps that have followed them in the first run. */
  checkFollowers(failures: StepName[]): void {
    for (const failed of failures) {
      const follower = this.#followers.get(stepId(failed));
      if (!follower || this.#asked.has(follower.id)) continue;
      const what = `an earlier run has gone on with '${follower.id}' after the step '${failed.name}' failed, and this one does not`;
      this.noteFault(new UnrecoverableError(`${what}: add ${follower.className} to that step's option errors, and redrive the job`));
    }
  }

  async #storeFollower(failures: StepName[], next: StepName): Promise<void> {
    for (const failed of failures) {
      const className = this.#lostClasses.get(stepId(failed));
      if (!className) continue;
      this.#lostClasses.delete(stepId(failed));
      const follower: Follower = { id: stepId(next), className };
      await this.history.store(this.history.followerMarker(failed), { result: encode(follower) });
    }
  }

  /** Removes the failures and abandonments that no later step has to store or check. Otherwise each step would go through all of them. */
  forgetSettled({ failures, abandonments }: Branch): void {
    for (const [id, failed] of failures) {
      const follower = this.#followers.get(id);
      const needsFollower = this.#lostClasses.has(id) || (follower && !this.#asked.has(follower.id));
      if (!needsFollower && this.history.find(failed)?.handled) failures.delete(id);
    }
    for (const abandonment of abandonments) {
      if (this.history.hasAbandoned(abandonment)) abandonments.delete(abandonment);
    }
  }

  /** Notes that a branch abandons a wait. That is stored before its next step begins. */
  abandon(branch: Branch, step: StepName): void {
    const count = this.#nextAbandonment(step);
    this.#abandoned.set(stepId(step), count);
    branch.abandonments.add({ step, count });
  }

  /** An error that is not stored must not decide which steps run, because the next run may not meet it. */
  noteFault(error: unknown): void {
    // A step stays too large, whereas the quota may have room for the events in the next attempt.
    const isTooLarge = hasCode(error, "TooLarge") && !this.emitter()?.hasFailedWith(error);
    const reject = isTooLarge || error instanceof UnrecoverableError;
    if (!this.fault || reject) this.fault = { error, reject };
  }

  /** Resolves to nothing if the step ends at a fault, or if its branch was halted before it could begin. */
  async take(branch: Branch, step: StepName, action: Action): Promise<Taken | undefined> {
    try {
      return await this.#take(branch, step, action);
    } catch (error) {
      this.noteFault(error);
      return undefined;
    }
  }

  async #take(branch: Branch, step: StepName, action: Action): Promise<Taken | undefined> {
    this.#asked.add(stepId(step));
    this.forgetSettled(branch);
    // These are read before the first `await`. A step beside this one may fail during it, but the handler has not seen that failure, so
    // this step is no compensation for it, and must not make it final.
    const failures = [...branch.failures.values()];
    const unfinished = branch.runningBesideFailure();
    // The cluster may have no room for the steps of another job yet.
    const waitForRoomMs = await this.history.load();
    if (waitForRoomMs) return { halt: { why: "busy", step, waitMs: waitForRoomMs } };
    const isPatched = !this.history.isReplaying;
    this.#reach(branch, step, { beginsNewCode: !("isPatch" in action) || isPatched });

    // If an earlier run has gone on without this wait, this one has to go the same way, even if the wait has ended since.
    const isAbandoned = branch.parent && this.history.hasAbandoned({ step, count: this.#nextAbandonment(step) });
    if (isAbandoned) return { halt: { why: "abandoned", step } };
    const stored = this.history.find(step);
    const isTakenAgain = stored?.state === "failed" && this.#thrown.has(stepId(step));
    if (isTakenAgain) {
      const retry = await this.#retryForLoop(step);
      if (retry) return { halt: retry };
    }
    if (stored && stored.state !== "waiting" && !stored.early) return this.#read(step, stored, action);

    // The refusal comes before the wait is stored. Otherwise the next attempt could find it over, and go on.
    if (!stored && step.kind !== "run") checkNoLock(step);

    // The step has no outcome, or is an early signal. If it is a compensation, what has led to it is made final before it begins.
    if (failures.length > 0 || unfinished.length > 0 || branch.abandonments.size > 0) {
      await Promise.all(unfinished);
      this.checkFollowers(failures);
      if (!this.#mayBegin(branch)) return undefined;
      const halt = await this.#handle(failures);
      if (halt) return { halt };
      await this.#storeFollower(failures, step);
      await this.history.abandon([...branch.abandonments]);
    }
    if (!this.#mayBegin(branch)) return undefined;
    this.history.reserve(step);
    if ("run" in action) return this.#runFunction(step, action);
    // The cluster already knows that this step's end has to wake the job, so there is nothing to store.
    if (stored?.awaited) return this.#read(step, stored, action);
    await this.emitter()?.flush();
    if ("map" in action) return this.#read(step, await sendItems(this.history, step, action), action);
    if ("errorOf" in action) return this.#read(step, await this.#call(step, action), action);
    const fields = "isPatch" in action ? { result: encode(isPatched) } : action;
    return this.#read(step, await this.history.store(step, fields), action);
  }

  /**
   * Decides on the events that are held before a step. They are stored before their step is, so an earlier run that has come here has sent
   * them. A branch decides only on its own events, and the handler's own flow on all. `beginsNewCode`: a step that is not stored shows that
   * the replay is over.
   */
  #reach(branch: Branch, step: StepName, { beginsNewCode }: { beginsNewCode: boolean }): void {
    const eventStep = branch.parent ? branch.eventStep : undefined;
    const wasReachedBefore = this.history.reach(step);
    if (wasReachedBefore) this.emitter()?.dropHeld(eventStep);
    else if (beginsNewCode && this.history.isNew(step)) this.emitter()?.sendHeld(eventStep);
  }

  /** A timeout applies to each run, and a call ends a run unless the node waits for it. So that wait does not count, nor the time before. */
  async #call(step: StepName, { call, mayWait }: Call): Promise<StoredStep> {
    if (!mayWait()) return this.history.store(step, { call });
    this.lease.timeout?.restart(CALL_WAIT_MS_MAX);
    const stored = await this.history.store(step, { call: { ...call, may_wait: true } });
    this.lease.timeout?.restart();
    return stored;
  }

  /** For a handler that retries in a loop of its own. After three stored failures, three rounds are a replay, and the fourth is a new attempt. */
  async #retryForLoop(step: StepName): Promise<Halt | undefined> {
    const { error, times = 0 } = this.#thrown.get(stepId(step)) ?? {};
    const storedFailures = this.history.find(step)?.failures ?? 0;
    const isReplay = times < storedFailures;
    if (isReplay) return undefined;
    const waitMs = await this.history.reopen(step);
    if (waitMs !== undefined) return { why: "retry", step, error, waitMs };
    // The failure is final, so the loop gets the same error again.
    const extraRounds = times - storedFailures;
    if (extraRounds < RETHROWS_MAX) return undefined;
    throw new UnrecoverableError(`the step '${step.name}' has no attempt left, but a loop keeps taking it`, { cause: error });
  }

  #nextAbandonment(step: StepName): number {
    return (this.#abandoned.get(stepId(step)) ?? 0) + 1;
  }

  #mayBegin(branch: Branch): boolean {
    this.lease.check();
    this.emitter()?.check();
    return !this.fault && !branch.retry;
  }

  /**
   * Makes failures final before their compensation begins. Calls go first: an operator may have redriven a called job since the history was
   * loaded. The branch then waits for it again, and no failure of a function may be final for a compensation that never runs.
   */
  async #handle(failures: StepName[]): Promise<Halt | undefined> {
    for (const kind of ["call", "run"]) {
      const steps = failures.filter((step) => step.kind === kind);
      const answers = await Promise.all(steps.map(async (step) => ({ step, waitMs: await this.history.handle(step) })));
      const open = answers.find(({ waitMs }) => waitMs !== undefined);
      if (open) return { why: "busy", ...open };
    }
    return undefined;
  }

  /** Turns a stored step into what its branch gets. */
  #read(step: StepName, stored: StoredStep, action: Action): Taken {
    if (stored.state === "waiting") return { halt: { why: step.kind === "call" ? "busy" : "idle", step, waitMs: stored.left_ms ?? 0 } };
    if (stored.state !== "failed") {
      const value = step.kind === "wait" ? undefined : readValue(stored);
      return { outcome: { stored, value: "map" in action ? readOutcomes(this.history, step, value, action) : value } };
    }

    const thrown = this.#thrown.get(stepId(step)) ?? { step, error: this.#errorOf(step, stored.reason ?? "", action), times: 0 };
    this.#thrown.set(stepId(step), thrown);
    thrown.times++;
    return { error: thrown.error };
  }

  /** Makes the error of a stored failure. */
  #errorOf(step: StepName, reason: string, action: Action): unknown {
    if ("errorOf" in action) return action.errorOf(reason);
    const failure = decodeError(reason);
    if (failure.fatal) throw new UnrecoverableError(failure.message);
    const classes = ("errors" in action && action.errors) || [];
    const marker = this.history.find(this.history.followerMarker(step));
    const follower = decode<Follower | undefined>(marker?.value);
    if (follower && !classes.some(({ name }) => name === follower.className)) this.#followers.set(stepId(step), follower);
    return restoreError(failure, classes);
  }

  async #runFunction(step: StepName, action: StepFunction): Promise<Taken> {
    const attempt = (this.history.find(step)?.failures ?? 0) + 1;
    if (action.attempts === undefined && attempt >= this.limits.attempts) this.#inLastAttempt.add(step.name);
    let value: unknown;
    try {
      value = await action.run(`${this.history.key}:${step.name}`);
    } catch (error) {
      return this.#fail(step, action, error);
    }
    this.#inLastAttempt.delete(step.name);
    this.#thrown.delete(stepId(step));
    await this.emitter()?.flush();

    let result: StepFields["result"];
    try {
      result = encode(value);
      return this.#read(step, await this.history.store(step, { result }), action);
    } catch (error) {
      const isUnstorable = !result || hasCode(error, "TooLarge");
      if (!isUnstorable) throw error;
      return this.#refuseResult(step, error);
    }
  }

  async #fail(step: StepName, action: StepFunction, error: unknown): Promise<Taken> {
    // The function may have turned an interruption into any error.
    this.lease.check();
    if (error instanceof Snooze || (await isDueToOutage(error, this.history.nodes, this.history.delivery))) throw error;
    await this.emitter()?.flush();
    const reject = error instanceof UnrecoverableError;
    const { reason, isShortened } = this.#encodeFailure(error, reject);
    const attempts = reject ? 1 : action.attempts;
    const stored = await this.history.fail({ name: step.name, reason, attempts, defaults: this.limits.defaults });
    if (stored.state === "waiting") return { halt: { why: "retry", step, error, waitMs: stored.left_ms ?? 0 } };
    const classes = action.errors ?? [];
    const className = lostClass(error, classes);
    if (className && this.#thrown.size < FOLLOWERS_MAX) this.#lostClasses.set(stepId(step), className);
    // This run must not decide by a text or a property that a replay lacks.
    const ownClass = error instanceof Error ? [error.constructor as ErrorClass] : [];
    const thrown = isShortened ? restoreError(decodeError(reason), [...classes, ...ownClass]) : error;
    this.#thrown.set(stepId(step), { step, error: thrown, times: 1 });
    return { error: thrown };
  }

  #encodeFailure(error: unknown, reject: boolean): { reason: string; isShortened: boolean } {
    this.#failureBytes ??= this.history.all().reduce((sum, { reason }) => sum + Buffer.byteLength(reason ?? ""), 0);
    const isShortened = this.#failureBytes >= FULL_FAILURES_BYTES;
    const reason = encodeError(error, reject ? { reject } : {}, isShortened ? SHORT_FAILURE_BYTES : undefined);
    this.#failureBytes += Buffer.byteLength(reason);
    return { reason, isShortened };
  }

  /** The work is done, so the job must neither repeat it nor compensate for it. */
  async #refuseResult(step: StepName, cause: unknown): Promise<never> {
    const error = new UnrecoverableError(`the result of '${step.name}' cannot be stored (rename the step to run it again): ${cause}`);
    this.noteFault(error);
    await this.history.fail({ name: step.name, reason: encodeError(error, { fatal: true }), attempts: 1 });
    await this.history.handle(step);
    throw error;
  }
}
