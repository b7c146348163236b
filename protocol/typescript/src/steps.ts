// Steers the flows of a handler around its steps, and decides when the job is put off. `step-runner.ts` takes each single step.
//
// A flow is a chain of the handler's code that awaits one thing after another. A branch is a flow that this file knows: the handler's own,
// or a function of `all` or `first`. A halted branch takes no further step in this run.
//
// A step that has to wait ends its branch from outside, and its promise never settles. An exception would run the handler's `catch`,
// which might swallow it, or undo the earlier steps.
//
// A step that will be retried throws a `SuspendedError` instead. Any step may fail, so `finally` has to free what the handler holds
// around it. Its branch is halted, so a `catch` can neither take a step nor change how the attempt ends.
//
// Only `all` and `first` make branches that may wait. Suppose that a handler leaves a promise running whose step asks for an approval, and
// waits for that approval. If the wait came first, the job would be put off without having asked, and for ever. So a wait beside any other
// flow fails the attempt. If that flow shows only afterwards, the cluster makes the job dead.

import { Branch, type Halt, shortestWaitMs } from "./branch.js";
import { type Scope, scope } from "./context.js";
import type { Emitter, Part } from "./emitter.js";
import { LostError, SuspendedError } from "./errors.js";
import { decode, encode } from "./json.js";
import { stepId } from "./known-steps.js";
import type { Lease } from "./lease.js";
import { PATCH_PREFIX } from "./step-history.js";
import type { Action, StepOutcome, StepRunner, Taken } from "./step-runner.js";
import { setImmediate } from "./timers.js";
import type { StepName } from "./wire.js";

/** A halted flow that asks for more steps than this is taken for a loop. */
const REFUSALS_MAX = 1_000;
const NAME_BYTES_MAX = 128;
const USE_ALL = "use job.all or job.first for branches, or the timeout of job.wait";

/** What the steps need of their attempt. The first three end it although its handler has not returned. */
export interface AttemptControl {
  suspend(delayMs: number): void;
  fail(error: unknown, reject: boolean): void;
  /** Fails an attempt that counts for a step, and not for the job. */
  retry(error: unknown, delayMs: number): void;
  /** A late step could not be told to the cluster. */
  emitError(error: Error): void;
  /** Whether the worker could get the result of a job in this queue soon, without the slot of the caller. */
  mayWaitFor(queue: string): boolean;
}

const never = () => new Promise<never>(() => {});

/** The names of the calling functions, and of those that await them. Only V8's stack shows what a promise is combined with. */
function callers(): string[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  try {
    Error.stackTraceLimit = 200;
    Error.prepareStackTrace = (_, sites) => sites.map(String);
    // With that hook, the stack is a list. If the hook has no effect, it is one text.
    const stack: string | string[] = new Error().stack ?? [];
    return [stack].flat();
  } finally {
    Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  }
}

/** The `Promise.all`, `allSettled` or `any` that awaits the calling code. Their frames read like `async Promise.all (index 0)`. */
function combinatorOfCaller(): string | undefined {
  const frame = callers().find((caller) => /^async Promise\.\w+ \(index/.test(caller));
  return frame?.split(" ")[1];
}

function checkName(name: string, what = "step", bytesMax = NAME_BYTES_MAX): void {
  const isValid = typeof name === "string" && name !== "" && Buffer.byteLength(name) <= bytesMax;
  if (!isValid) throw new TypeError(`the name of a ${what} has 1 to ${bytesMax} bytes`);
}

export class Steps {
  /** The ids of the steps that have begun and not failed. */
  readonly #used = new Set<string>();
  /** The ids of the steps that have thrown a `SuspendedError`. */
  readonly #refused = new Set<string>();
  /** The steps that run, in any branch. */
  readonly #running = new Set<Promise<unknown>>();
  /** The handler's own flow. */
  readonly #main = new Branch();
  /** The answers of `job.patched`, by name. */
  readonly #patches = new Map<string, boolean>();
  #stepsBegun = 0;
  /** A mistake of the handler, which fails the attempt in place of a suspension. */
  #mistake?: Error;
  /** The handler has had a turn of the event loop to react to the abort of its signal. */
  #hasHeardSignal = false;
  /**
   * - `open`: steps may begin.
   * - `waiting`: the handler's own flow waits, and the steps that still run are being stored.
   * - `suspended`: the job is put off.
   * - `closed`: the handler has ended, or a fault has ended the attempt.
   */
  #state: "open" | "waiting" | "suspended" | "closed" = "open";

  constructor(
    readonly runner: StepRunner,
    private readonly lease: Lease,
    private readonly root: Scope,
    private readonly attempt: AttemptControl,
  ) {}

  /** Returns the outcome of a step, or never settles if it has to wait. */
  async take(step: StepName, action: Action): Promise<StepOutcome> {
    const what = `the step '${step.name}'`;
    const caller = this.#callerScope(what);
    const branch = caller.branch ?? this.#main;
    const refusal = this.#claim(caller, step);
    if (refusal) return refusal;

    const inStep = { ...caller, step: step.name, locks: [] };
    const running = scope.run(inStep, () => this.#run(branch, step, action));
    this.#running.add(running);
    branch.running.set(running, branch.failureCount);
    const order = ++this.#stepsBegun;
    const taken = await running;
    // A step that will be retried counts too. What a `catch` emits then must not restart the events before the step.
    branch.notePassed(step.name, order);
    this.#running.delete(running);
    branch.running.delete(running);
    if (taken && "outcome" in taken) return taken.outcome;
    if (taken && "error" in taken) throw taken.error;
    if (this.#mustFail(branch)) return this.#unwind(caller, step);

    // A plain step waits only for the cluster. That is no mistake of its caller.
    if (step.kind !== "run") this.#refuseCombinator(what);
    return this.#wait(caller);
  }

  /**
   * Whether the call that is about to be sent may wait for its result. It has to be all that the job does. A call that would be refused as a
   * wait must not work just because its result comes quickly.
   */
  mayWaitFor(queue: string): boolean {
    const isAlone = this.#state === "open" && this.#running.size === 1 && !scope.getStore()?.branch;
    return isAlone && this.attempt.mayWaitFor(queue) && !combinatorOfCaller();
  }

  /** Returns whether the job takes the new code of a change. */
  async patched(name: string): Promise<boolean> {
    const caller = this.#callerScope("job.patched");
    checkName(name, "patch", NAME_BYTES_MAX - PATCH_PREFIX.length);
    const known = this.#patches.get(name);
    if (known !== undefined) return known;
    const marker: StepName = { kind: "run", name: PATCH_PREFIX + name };
    // The stored steps of the other branches would make a new job look old.
    if (caller.branch && !this.#main.used.has(stepId(marker))) {
      throw new TypeError(`job.patched is inside a branch: ask job.patched('${name}') before the branches begin`);
    }
    // Another flow may be asking too. Both get the outcome that is stored first.
    this.#used.delete(stepId(marker));
    const { value } = await this.take(marker, { isPatch: true });
    this.#patches.set(name, value === true);
    return value === true;
  }

  /** Whether it is certain that no run has begun a step. */
  async isNew(step: StepName): Promise<boolean> {
    await this.runner.history.load().catch((error) => this.runner.noteFault(error));
    return this.runner.fault === undefined && this.runner.history.find(step) === undefined;
  }

  /** Throws if the caller could not take a step of this name. */
  checkStep(name: string): void {
    this.#callerScope(`the step '${name}'`);
    checkName(name);
  }

  /** Returns the part of the job in which the caller runs. If the replay is over, the events that it has held go first. */
  enterPart(emitter: Emitter): Part {
    const current = scope.getStore();
    // The listener of a shared connection may run in the scope of another job.
    const isOwn = current?.id === this.root.id && current.threadId === this.root.threadId;
    const { step, branch = this.#main } = isOwn ? current : this.root;
    // Before the first step, the stored steps may be unknown. The node leaves out what a replay emits there.
    if (step || !branch.eventStep) return { step: step ?? "", isReplayed: false };
    const isReplayed = this.runner.history.isReplaying;
    if (!isReplayed) emitter.sendHeld();
    return { step: branch.eventStep, isReplayed };
  }

  /** Runs each function until it ends or halts. */
  async all(functions: readonly (() => unknown)[]): Promise<unknown[]> {
    const caller = this.#callerScope("job.all");
    if (!Array.isArray(functions) || functions.some((run) => typeof run !== "function")) {
      throw new TypeError('job.all takes a list of functions, as in job.all([() => job.wait("a"), () => job.wait("b")])');
    }
    const parent = caller.branch ?? this.#main;
    const branches = await this.#runBranches(caller, functions);
    await this.#haltSnoozed(branches);
    for (const branch of branches) parent.join(branch);
    if (!caller.branch) this.runner.history.skipLosers();
    const halts = branches.flatMap((branch) => branch.halts);

    // Compensation must not run beside work that is unfinished.
    const isWorkOver = !this.#mustFail(parent) && halts.every(({ why }) => why === "idle" || why === "abandoned");
    const failed = branches.find((branch) => branch.hasFailed);
    if (isWorkOver && failed) {
      for (const { step } of halts) {
        this.runner.abandon(parent, step);
        this.#used.delete(stepId(step));
      }
      // This throws the error of the branch.
      failed.result();
    }
    if (isWorkOver && branches.every((branch) => branch.hasEnded)) return branches.map((branch) => branch.result());
    return this.#haltParent("job.all", caller, halts);
  }

  /** Runs the functions like `all`, and stores the label of the one that has ended first. A replay runs only that one. */
  async first(name: string, functions: Record<string, () => unknown>): Promise<[string, unknown]> {
    const caller = this.#callerScope("job.first");
    const parent = caller.branch ?? this.#main;
    const entries = Object.entries(functions ?? {});
    if (Array.isArray(functions) || entries.length === 0 || entries.some(([, run]) => typeof run !== "function")) {
      throw new TypeError('job.first takes a name and labelled functions, as in job.first("reply", { paid: () => job.wait("paid") })');
    }
    const step: StepName = { kind: "run", name };
    const refusal = this.#claim(caller, step);
    if (refusal) return refusal;
    const { history } = this.runner;
    // This is 0 if steps may begin, the time to wait if the cluster has no room for them, and undefined after a fault.
    const roomMs = await history.load().catch((error) => this.runner.noteFault(error));
    if (roomMs !== 0) return this.#haltParent("job.first", caller, [{ why: "busy", step, waitMs: roomMs ?? 0 }]);

    const decided = decode<string | undefined>(history.find(step)?.value);
    const candidates = entries.filter(([label]) => decided === undefined || label === decided);
    if (candidates.length === 0) {
      this.runner.noteFault(new TypeError(`'${decided}' has won the step '${name}' in an earlier run: keep a function with that label`));
    }
    const runs = candidates.map(([, run]) => run);
    const branches = await this.#runBranches(caller, runs);
    const halts = branches.flatMap((branch) => branch.halts);
    const ended = branches.filter((branch) => branch.hasEnded && !branch.snooze);
    // Several waits may have ended while the job had no worker. The oldest outcome was the first.
    const [winner] = ended.sort((one, other) => (other.ageMs ?? 0) - (one.ageMs ?? 0));
    if (!winner || this.#mustFail(parent)) {
      await this.#haltSnoozed(branches);
      for (const branch of branches) parent.join(branch);
      return this.#haltParent("job.first", caller, halts);
    }

    const [label] = candidates[branches.indexOf(winner)] as [string, unknown];
    const losers = branches.filter((branch) => branch !== winner);
    for (const id of losers.flatMap((loser) => [...loser.used])) {
      this.#used.delete(id);
      this.#refused.delete(id);
    }
    await history.ignore(halts.map((halt) => halt.step)).catch((error) => this.runner.noteFault(error));
    // The label is stored before the join, or else that step would count as the handler's answer to a failure of the winner.
    this.#used.delete(stepId(step));
    history.noteChoice(step);
    await this.take(step, { result: encode(label) });
    if (!caller.branch) history.skipLosers();
    parent.join(winner);
    parent.notePassed(name, ++this.#stepsBegun);
    return [label, winner.result()];
  }

  /** Refuses the promise of a wait in `Promise.race`, which leaves no frame in the stack of those who await it. */
  forbidRace<T>(what: string, promise: Promise<T>): Promise<T> {
    const then: typeof promise.then = (...handlers) => {
      // The first two frames are `callers` and this function.
      const caller = callers()[2] ?? "";
      if (/^(Function|Promise)\.race /.test(caller)) this.#refuse(`${what} may wait inside Promise.race`);
      return Promise.prototype.then.apply(promise, handlers) as never;
    };
    // biome-ignore lint/suspicious/noThenProperty: the object is a promise already.
    return Object.defineProperty(promise, "then", { value: then });
  }

  /** The handler has ended. Starts no further step, and resolves when those that run are stored. */
  async close({ hasReturned, hasSnoozed }: { hasReturned: boolean; hasSnoozed: boolean }): Promise<void> {
    // A return after the suspension shows a flow beside the wait. One that comes at once may only follow the abort of the signal.
    const isLateReturn = this.#state === "suspended" && hasReturned && this.#hasHeardSignal;
    if (isLateReturn) this.#reportLate("return");
    this.#state = "closed";
    await Promise.all(this.#running);
    if (!this.#mustFail(this.#main)) {
      if (hasSnoozed) await this.runner.prepareSnooze(this.#main);
      else if (!this.lease.isStopped()) this.runner.checkFollowers([...this.#main.failures.values()]);
    }
    this.#failIfHalted();
  }

  /** The scope of the calling code, which must not be inside a step: a later attempt would skip it. */
  #callerScope(what: string): Scope {
    const caller = scope.getStore() ?? this.root;
    if (caller.step) throw new TypeError(`${what} is inside the step '${caller.step}': put it after that one`);
    return caller;
  }

  /** Takes the name of a step. Returns what the caller gets in place of an outcome if its flow may take no step. */
  #claim(caller: Scope, step: StepName): Promise<never> | undefined {
    checkName(step.name);
    const branch = caller.branch ?? this.#main;
    if (this.#state === "open" && this.#mustFail(branch)) return this.#unwind(caller, step);
    if (this.#state !== "open") return this.#refuseLate(caller, step.name);
    const id = stepId(step);
    if (this.#used.has(id)) throw new TypeError(`the step '${step.name}' is used twice: in a loop, add the index to its name`);
    this.#used.add(id);
    branch.used.add(id);
    return undefined;
  }

  /** Takes a step, and notes in its branch what has become of it. Never rejects. */
  async #run(branch: Branch, step: StepName, action: Action): Promise<Taken | undefined> {
    const taken = await this.runner.take(branch, step, action);
    if (!taken) return undefined;
    if ("halt" in taken) {
      branch.halts.push(taken.halt);
      return taken;
    }
    branch.noteOutcome(this.runner.history.find(step)?.age_ms ?? 0);
    if ("error" in taken) {
      branch.noteFailure(step);
      // The handler may have a retry loop of its own.
      this.#used.delete(stepId(step));
    }
    return taken;
  }

  /** Whether the attempt will fail for this flow, as opposed to a wait. */
  #mustFail(branch: Branch): boolean {
    return this.runner.fault !== undefined || branch.retry !== undefined;
  }

  /** Throws into a halted flow. One that catches that in a loop is ended from outside. */
  async #unwind(caller: Scope, step?: StepName): Promise<never> {
    // `all` and `first` have no step, and get a new id each time.
    const id = step ? stepId(step) : `join ${this.#refused.size}`;
    if (this.#refused.has(id) || this.#refused.size >= REFUSALS_MAX) return this.#wait(caller);
    this.#refused.add(id);
    this.lease.check();
    const cause = (this.runner.fault ?? (caller.branch ?? this.#main).retry)?.error;
    throw new SuspendedError("this run of the job takes no further step", { cause });
  }

  /** A snooze is no outcome of its branch, so the flow around it must not compensate for it. */
  async #haltSnoozed(branches: Branch[]): Promise<void> {
    for (const branch of branches.filter(({ snooze }) => snooze)) {
      await this.runner.prepareSnooze(branch);
      this.runner.noteFault(branch.snooze);
    }
  }

  /** Passes the halts of branches on to the flow that has started them. */
  #haltParent(what: string, caller: Scope, halts: Halt[]): Promise<never> {
    const parent = caller.branch ?? this.#main;
    parent.halts.push(...halts);
    if (this.#mustFail(parent)) return this.#unwind(caller);
    this.#refuseCombinator(what);
    return this.#wait(caller);
  }

  /** Resolves when each function has returned, thrown or begun to wait, and its running steps are stored. */
  #runBranches(caller: Scope, functions: readonly (() => unknown)[]): Promise<Branch[]> {
    const parent = caller.branch ?? this.#main;
    this.runner.forgetSettled(parent);
    const start = (run: () => unknown, resolve: (branch: Branch) => void) => {
      const branch: Branch = new Branch(parent, () => resolve(branch));
      const finish = async (end: Branch["end"]) => {
        // The function may have left steps running, and the end of one may begin another.
        while (branch.running.size > 0) {
          await Promise.all(branch.running.keys());
          await new Promise(setImmediate);
        }
        branch.end = end;
        resolve(branch);
      };
      // `async` turns an exception of a synchronous function into a rejection.
      const flow = scope.run({ ...caller, locks: [], branch }, async () => run());
      flow.then(
        (value) => finish({ value }),
        (error) => finish({ error }),
      );
    };
    return Promise.all(functions.map((run) => new Promise<Branch>((resolve) => start(run, resolve))));
  }

  #refuseCombinator(what: string): void {
    const combinator = combinatorOfCaller();
    if (combinator) this.#refuse(`${what} waits inside ${combinator}`);
  }

  /** Stops a flow whose step begins after the handler has waited or ended. */
  #refuseLate(caller: Scope, name: string): Promise<never> {
    if (this.#state === "waiting") {
      this.#refuse(`the step '${name}' begins beside a wait, so it would not run before that wait ends`);
    } else if (this.#state === "suspended") {
      this.#reportLate(name);
    }
    return this.#wait(caller);
  }

  #reportLate(name: string): void {
    this.runner.history.reportLate(name).catch(this.attempt.emitError);
  }

  /** Fails the attempt for a mistake of the handler. A wait of its own flow stores the running steps, and then finds the mistake. */
  #refuse(mistake: string): void {
    this.#mistake ??= new TypeError(`${mistake}: ${USE_ALL}`);
    void this.#wait(this.root);
  }

  /** Ends a branch, or the attempt if the scope has no branch, once its running steps are stored. */
  async #wait({ branch, locks }: Scope): Promise<never> {
    if (!branch && this.#state === "open") this.#state = "waiting";
    await Promise.all((branch?.running ?? this.#running).keys());
    // A step that has ended meanwhile reaches the handler first, so that its failure counts, and so does the handler's return.
    await new Promise(setImmediate);

    // The flow never resumes, so it cannot leave `withLock` by itself.
    for (const release of locks) release(new LostError("the lock is released: its job waits, or its attempt has ended"));
    if (branch) {
      branch.onWait?.();
    } else if (this.#state === "waiting") {
      this.#suspend();
    }
    return never();
  }

  /** Ends the attempt if it has a fault or a step to retry, and returns whether it did. */
  #failIfHalted(): boolean {
    const { fault } = this.runner;
    const retries = this.#main.halts.filter(({ why }) => why === "retry");
    const [retry] = retries;
    // A rejection outranks a retry, which outranks any other fault.
    if (fault && (fault.reject || !retry)) this.attempt.fail(fault.error, fault.reject);
    else if (retry) this.attempt.retry(retry.error, shortestWaitMs(retries));
    return this.#mustFail(this.#main);
  }

  /** Nothing would wake a job that is halted only at waits which an earlier run has left behind. */
  #refusalOfAbandoned(): Error | undefined {
    const { halts } = this.#main;
    if (halts.some(({ why }) => why !== "abandoned")) return undefined;
    const name = halts[0]?.step.name;
    return new TypeError(`an earlier run has left the step '${name}' for an error that has not come again: throw it inside a step`);
  }

  /** Puts the job off, unless the attempt has to fail. */
  #suspend(): void {
    this.#state = "closed";
    if (this.#failIfHalted()) return;
    const mistake = this.#mistake ?? this.#refusalOfAbandoned();
    if (mistake) {
      this.attempt.fail(mistake, false);
      return;
    }
    this.#state = "suspended";
    this.attempt.suspend(shortestWaitMs(this.#main.halts));
    setImmediate(() => {
      this.#hasHeardSignal = true;
    });
  }
}
