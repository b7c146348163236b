// The steps of one attempt.
//
// A step that has to wait ends its branch from outside, and its promise never settles. An exception would run the handler's `catch`,
// which might swallow it, or undo the earlier steps.
//
// Only `all` makes further branches that may wait. Nothing tells when any other flow has taken its steps, so a wait beside one could put
// the job off for ever without them. If such a flow shows only afterwards, the cluster makes the job dead.

import { type Scope, scope } from "./context.js";
import { hasCode, LostError, TrineError } from "./errors.js";
import type { Answer, Nodes, Request } from "./http.js";
import { encode } from "./json.js";
import type { Lease } from "./lease.js";
import { setImmediate, sleep } from "./timers.js";
import type { QueueReceipt, Step } from "./wire.js";

/** A job that lacks room for its steps comes again after this time. */
const FULL_MS = 5_000;
/** A step that has run, and lacks room, asks again after this time. */
const ROOM_MS = 1_000;
/** So long the report of a late step outlasts an outage. It keeps the process alive meanwhile. */
const LATE_MS = 600_000;
const NAME_BYTES_MAX = 128;
const USE_ALL = "use job.all for branches, or the timeout of job.wait";

type Fields = Pick<Request<"queue/step">, "sleep_ms" | "wait" | "call"> & { result?: unknown };
/** Returns the fields of the request that stores a step. For `job.step`, that runs the program's function. */
type Describe = (idempotencyKey: string) => Fields | Promise<Fields>;
/** How a function of `all` has ended. Exactly one member is present, although its value may be undefined. */
type BranchEnd = { value?: unknown; error?: unknown; waitMs?: number };

/** What the steps need of their attempt. The first two end it although its handler has not returned. */
export interface AttemptControl {
  suspend(delayMs: number): void;
  fail(error: unknown, reject: boolean): void;
  /** A late step could not be told to the cluster. */
  emitError(error: Error): void;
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

/** Steps of different kinds may share a name. */
function stepId(kind: Step["kind"], name: string): string {
  return `${kind} ${name}`;
}

export class Steps {
  /** The ids of the steps that have begun and not failed. */
  readonly #used = new Set<string>();
  /** The errors of functions that have not worked since, by the names of their steps. */
  readonly #failed = new Map<string, unknown>();
  /** Each step that runs, with its branch. */
  readonly #running = new Map<Promise<unknown>, Scope["branch"]>();
  /** What earlier attempts have stored. The first step asks for it. */
  #stored?: Promise<Answer<"queue/steps">>;
  /** Fails the attempt in place of a suspension. */
  #fault?: { error: unknown; reject: boolean };
  /** The shortest wait of the handler's own flow. */
  #waitMs = Infinity;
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
    private readonly nodes: Nodes,
    private readonly delivery: QueueReceipt,
    private readonly lease: Lease,
    private readonly root: Scope,
    private readonly attempt: AttemptControl,
  ) {}

  /** Returns the outcome of a step, or never settles if it has to wait. `describe` is called only if the step has no outcome yet. */
  async take(kind: Step["kind"], name: string, describe: Describe): Promise<Step> {
    const what = `the step '${name}'`;
    const caller = this.#callerScope(what);
    const isNameValid = typeof name === "string" && name !== "" && Buffer.byteLength(name) <= NAME_BYTES_MAX;
    if (!isNameValid) throw new TypeError(`the name of a step has 1 to ${NAME_BYTES_MAX} bytes`);
    const id = stepId(kind, name);
    if (this.#used.has(id)) throw new TypeError(`${what} is used twice: in a loop, add the index to its name`);
    if (this.#state !== "open") return this.#refuseLate(caller, name);
    this.#used.add(id);

    const describeInStep: Describe = (key) => scope.run({ ...caller, step: name, locks: [] }, describe, key);
    const running = this.#run(kind, name, describeInStep);
    this.#running.set(running, caller.branch);
    const stepOrWaitMs = await running.finally(() => this.#running.delete(running));
    if (typeof stepOrWaitMs !== "number") return stepOrWaitMs;

    // A plain step waits only for room, or after a fault. That is no mistake of its caller.
    if (kind !== "run") this.#refuseCombinator(what);
    return this.#wait(caller, stepOrWaitMs);
  }

  /** Runs each function until it ends or waits. */
  async all(functions: readonly (() => unknown)[]): Promise<unknown[]> {
    const caller = this.#callerScope("job.all");
    if (!Array.isArray(functions) || functions.some((run) => typeof run !== "function")) {
      throw new TypeError('job.all takes a list of functions, as in job.all([() => job.wait("a"), () => job.wait("b")])');
    }
    const branches: Promise<BranchEnd>[] = [];
    for (const run of functions) branches.push(this.#runBranch(caller, run));
    const ends = await Promise.all(branches);

    const failed = ends.find((end) => "error" in end);
    if (failed) throw failed.error;
    const haveAllReturned = ends.every((end) => "value" in end);
    if (haveAllReturned) return ends.map((end) => end.value);

    this.#refuseCombinator("job.all");
    const shortestWaitMs = Math.min(...ends.map((end) => end.waitMs ?? Infinity));
    return this.#wait(caller, shortestWaitMs);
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
  async close(hasReturned: boolean): Promise<void> {
    // A return after the suspension shows a flow beside the wait. One that comes at once may only follow the abort of the signal.
    const isLateReturn = this.#state === "suspended" && hasReturned && this.#hasHeardSignal;
    if (isLateReturn) this.#reportLate("return");
    this.#state = "closed";
    await Promise.allSettled(this.#running.keys());
    if (this.#fault?.reject) this.attempt.fail(this.#fault.error, true);
  }

  /** The scope of the calling code, which must not be inside a step: a later attempt would skip it. */
  #callerScope(what: string): Scope {
    const caller = scope.getStore() ?? this.root;
    if (caller.step) throw new TypeError(`${what} is inside the step '${caller.step}': put it after that one`);
    return caller;
  }

  /** Resolves when the function returns, throws or waits. */
  #runBranch(parent: Scope, run: () => unknown): Promise<BranchEnd> {
    return new Promise((resolve) => {
      const branch = (waitMs: number) => resolve({ waitMs });
      // `async` turns an exception of a synchronous function into a rejection.
      const flow = scope.run({ ...parent, locks: [], branch }, async () => run());
      flow.then(
        (value) => resolve({ value }),
        (error) => resolve({ error }),
      );
    });
  }

  /** Refuses a wait inside `Promise.all`, `allSettled` or `any`, whose frames read like `async Promise.all (index 0)`. */
  #refuseCombinator(what: string): void {
    const frame = callers().find((caller) => /^async Promise\.\w+ \(index/.test(caller));
    if (!frame) return;
    const combinator = frame.split(" ")[1];
    this.#refuse(`${what} waits inside ${combinator}`);
  }

  /** Stops a flow whose step begins after the handler has waited or ended. */
  #refuseLate(caller: Scope, name: string): Promise<never> {
    if (this.#state === "waiting" && !this.#fault) {
      this.#refuse(`the step '${name}' begins beside a wait, so it would not run before that wait ends`);
    } else if (this.#state === "suspended") {
      this.#reportLate(name);
    }
    return this.#wait(caller, Infinity);
  }

  /** The job is put off already, so only the cluster can end it. */
  #reportLate(name: string): void {
    const request = { ...this.delivery, name };
    this.nodes.call("queue/late-step", request, { deadline: LATE_MS }).catch(this.attempt.emitError);
  }

  /** Fails the attempt for a mistake of the handler, unless it has a fault already. */
  #refuse(mistake: string): void {
    this.#fault ??= { error: new TypeError(`${mistake}: ${USE_ALL}`), reject: false };
    this.#endWithFault();
  }

  /** A wait of the handler's own flow stores the running steps, and then finds the fault. */
  #endWithFault(): void {
    void this.#wait(this.root, Infinity);
  }

  /** Ends a branch, or the attempt if the scope has no branch, once its running steps are stored. */
  async #wait({ branch, locks }: Scope, waitMs: number): Promise<never> {
    if (!branch) {
      this.#waitMs = Math.min(this.#waitMs, waitMs);
      if (this.#state === "open") this.#state = "waiting";
    }
    await Promise.allSettled(this.#runningIn(branch));
    // A step that has ended meanwhile reaches the handler first, so that its failure counts, and so does the handler's return.
    await new Promise(setImmediate);

    // The flow never resumes, so it cannot leave `withLock` by itself.
    for (const release of locks) release(new LostError("the lock is released: its job waits, or its attempt has ended"));
    if (branch) {
      branch(waitMs);
    } else if (this.#state === "waiting") {
      this.#suspend();
    }
    return never();
  }

  /** The running steps of a branch, or all of them for the handler's own flow. */
  #runningIn(branch: Scope["branch"]): Promise<unknown>[] {
    const steps: Promise<unknown>[] = [];
    for (const [running, owner] of this.#running) {
      if (!branch || owner === branch) steps.push(running);
    }
    return steps;
  }

  /** Puts the job off, or fails the attempt if there is a fault. */
  #suspend(): void {
    // After a failure that the handler has caught, the next run might take another way.
    const [firstFailed] = this.#failed;
    if (firstFailed && !this.#fault) {
      const [name, cause] = firstFailed;
      const error = new TypeError(`the step '${name}' would run again after the wait: catch its error inside the step`, { cause });
      this.#fault = { error, reject: false };
    }
    if (this.#fault) {
      this.#state = "closed";
      this.attempt.fail(this.#fault.error, this.#fault.reject);
    } else {
      this.#state = "suspended";
      this.attempt.suspend(this.#waitMs);
    }
    setImmediate(() => {
      this.#hasHeardSignal = true;
    });
  }

  /** The outcome of a step, or the time for which its branch waits. */
  async #run(kind: Step["kind"], name: string, describe: Describe): Promise<Step | number> {
    this.#stored ??= this.#call("queue/steps", this.delivery);
    const earlier = await this.#stored.catch((error) => {
      if (hasCode(error, "QueueFull")) return undefined;
      throw error;
    });
    // The job waits for room as if it slept, which uses no attempt.
    if (!earlier) return FULL_MS;
    const stored = earlier.steps.find((step) => step.kind === kind && step.name === name);
    if (stored?.state === "done" || stored?.state === "timed_out") return stored;

    // Start no new work for a job that is lost or interrupted.
    this.lease.check();
    let fields: Fields;
    try {
      fields = await describe(`${earlier.key}:${name}`);
    } catch (error) {
      // The handler may try the step again.
      this.#used.delete(stepId(kind, name));
      if (kind === "run") this.#failed.set(name, error);
      throw error;
    }
    this.#failed.delete(name);
    return this.#store(kind, name, fields);
  }

  async #store(kind: Step["kind"], name: string, { result, ...fields }: Fields): Promise<Step | number> {
    // A call does not outlast a queue that is full, since that queue may be waiting for the caller.
    const mayWaitForRoom = kind !== "call";
    for (;;) {
      try {
        const encoded = kind === "run" ? encode(result) : undefined;
        const step = await this.#call("queue/step", { ...this.delivery, name, ...fields, result: encoded });
        if (step.state === "waiting") return step.left_ms ?? 0;
        return step;
      } catch (error) {
        if (mayWaitForRoom && hasCode(error, "QueueFull") && !this.lease.isStopped()) {
          await sleep(ROOM_MS);
          continue;
        }
        if (!this.#isUnstorable(error)) throw error;
        // A retry would only repeat the work, so the job is rejected.
        this.#fault = { error, reject: true };
        this.#endWithFault();
        return Infinity;
      }
    }
  }

  /** Whether an error of `#store` means that the step is too large, or that its result has no JSON. */
  #isUnstorable(error: unknown): boolean {
    if (error instanceof TrineError) return error.code === "TooLarge";
    // Apart from the cluster, only the lease and the encoder throw.
    return error !== this.lease.reason;
  }

  /** Repeats a request, and never the work, for as long as the job is this worker's. */
  #call<R extends "queue/steps" | "queue/step">(route: R, request: Request<R>): Promise<Answer<R>> {
    const onTry = (lastError?: TrineError) => {
      if (!lastError) return;
      // A call ends at a queue that is draining, as at a full one.
      if (lastError.code === "QueueDraining") throw new TrineError(lastError.code, "refused", lastError.detail, lastError.hint);
      this.lease.check();
    };
    return this.nodes.call(route, request, { deadline: Infinity, onTry });
  }
}
