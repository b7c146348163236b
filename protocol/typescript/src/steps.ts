// The steps of one attempt.
//
// A step that has to wait ends its branch from outside, and its promise never settles. An exception would run the handler's `catch`,
// which might swallow it, or undo the earlier steps.
//
// Only `all` makes further branches that may wait. Nothing tells when any other flow has taken its steps, so a wait beside one could put
// the job off for ever without them. If such a flow shows only afterwards, the cluster makes the job dead.

import { setTimeout as sleep } from "node:timers/promises";
import { type Scope, scope } from "./context.js";
import { hasCode, LostError, TrineError } from "./errors.js";
import type { Answer, Nodes, Request } from "./http.js";
import { encode } from "./json.js";
import type { Lease } from "./keeper.js";
import type { QueueReceipt, Step } from "./wire.js";

/** A job that lacks room for its steps comes again after this time. */
const FULL_MS = 5_000;
/** A step that has run, and lacks room, asks again after this time. */
const ROOM_MS = 1_000;
/** So long the report of a late step outlasts an outage. It keeps the process alive meanwhile. */
const LATE_MS = 600_000;
const USE_ALL = "use job.all for branches, or the timeout of job.wait";

type Fields = Pick<Request<"queue/step">, "sleep_ms" | "wait" | "call"> & { result?: unknown };
type Describe = (key: string) => Fields | Promise<Fields>;

/** How the steps end an attempt whose handler has not returned. */
export interface Ending {
  suspend(delay: number): void;
  fail(error: unknown, reject: boolean): void;
  /** A late step could not be told to the cluster. */
  complain(error: Error): void;
}

const never = () => new Promise<never>(() => {});

/** The names of the calling functions, and of those that await them. Only V8's stack shows what a promise is combined with. */
function callers(): string[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  try {
    Error.stackTraceLimit = 200;
    Error.prepareStackTrace = (_, sites) => sites.map(String);
    return [new Error().stack ?? []].flat();
  } finally {
    Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  }
}

export class Steps {
  readonly #used = new Set<string>();
  /** The errors of functions that have not worked since. */
  readonly #failed = new Map<string, unknown>();
  /** Each step that runs, with its branch. */
  readonly #running = new Map<Promise<unknown>, Scope["branch"]>();
  #stored?: Promise<Answer<"queue/steps">>;
  #fault?: { error: unknown; reject: boolean };
  #waitMs = Infinity;
  #hasHeardSignal = false;
  #state: "open" | "waiting" | "suspended" | "closed" = "open";

  constructor(
    private readonly nodes: Nodes,
    private readonly delivery: QueueReceipt,
    private readonly lease: Lease,
    private readonly root: Scope,
    private readonly ending: Ending,
  ) {}

  /** `describe` gets the step's idempotency key. It is called only if the step has no outcome yet. */
  async take(kind: Step["kind"], name: string, describe: Describe): Promise<Step> {
    const here = this.#enter(`the step '${name}'`);
    if (typeof name !== "string" || !name || Buffer.byteLength(name) > 128) throw new TypeError("the name of a step has 1 to 128 bytes");
    if (this.#used.has(`${kind} ${name}`)) throw new TypeError(`the step '${name}' is used twice: in a loop, add the index to its name`);
    if (this.#state !== "open") return this.#refuseLate(here, name);
    this.#used.add(`${kind} ${name}`);
    const running = this.#run(kind, name, (key) => scope.run({ ...here, step: name, locks: [] }, describe, key));
    this.#running.set(running, here.branch);
    const step = await running.finally(() => this.#running.delete(running));
    if (typeof step !== "number") return step;
    if (kind !== "run") this.#refuseCombined(`the step '${name}'`);
    return this.#wait(here, step);
  }

  /** Runs each function until it ends or waits. */
  async all(functions: readonly (() => unknown)[]): Promise<unknown[]> {
    const here = this.#enter("job.all");
    if (!Array.isArray(functions) || functions.some((run) => typeof run !== "function")) {
      throw new TypeError('job.all takes a list of functions, as in job.all([() => job.wait("a"), () => job.wait("b")])');
    }
    const follow = (run: () => unknown) =>
      new Promise<{ value?: unknown; error?: unknown; waitMs?: number }>((end) => {
        const flow = scope.run({ ...here, locks: [], branch: (waitMs) => end({ waitMs }) }, async () => run());
        flow.then(
          (value) => end({ value }),
          (error) => end({ error }),
        );
      });
    const ends = await Promise.all(functions.map(follow));
    for (const end of ends) if ("error" in end) throw end.error;
    if (ends.every((end) => "value" in end)) return ends.map((end) => end.value);
    this.#refuseCombined("job.all");
    return this.#wait(here, Math.min(...ends.map((end) => end.waitMs ?? Infinity)));
  }

  /** Refuses the promise of a wait in `Promise.race`, which leaves no frame in the stack of those who await it. */
  unraced<T>(what: string, promise: Promise<T>): Promise<T> {
    const then: typeof promise.then = (...handlers) => {
      if (/^(Function|Promise)\.race /.test(callers()[2] ?? "")) this.#refuse(`${what} may wait inside Promise.race`);
      return Promise.prototype.then.apply(promise, handlers) as never;
    };
    // biome-ignore lint/suspicious/noThenProperty: the object is a promise already.
    return Object.defineProperty(promise, "then", { value: then });
  }

  /** The handler has ended. Starts no further step, and resolves when those that run are stored. */
  async close(hasReturned: boolean): Promise<void> {
    // A handler may end because of its signal, which the wait has aborted.
    if (this.#state === "suspended" && hasReturned && this.#hasHeardSignal) this.#tellLate("return");
    this.#state = "closed";
    await Promise.allSettled(this.#running.keys());
    if (this.#fault?.reject) this.ending.fail(this.#fault.error, true);
  }

  #enter(what: string): Scope {
    const here = scope.getStore() ?? this.root;
    if (here.step) throw new TypeError(`${what} is inside the step '${here.step}': put it after that one`);
    return here;
  }

  #refuseCombined(what: string): void {
    const combinator = callers().find((caller) => /^async Promise\.\w+ \(index/.test(caller));
    if (combinator) this.#refuse(`${what} waits inside ${combinator.split(" ")[1]}`);
  }

  #refuseLate(here: Scope, name: string): Promise<never> {
    const mistake = `the step '${name}' begins beside a wait, so it would not run before that wait ends`;
    if (this.#state === "waiting" && !this.#fault) this.#refuse(mistake);
    else if (this.#state === "suspended") this.#tellLate(name);
    return this.#wait(here, Infinity);
  }

  #tellLate(name: string): void {
    this.nodes.call("queue/late-step", { ...this.delivery, name }, { deadline: LATE_MS }).catch(this.ending.complain);
  }

  #refuse(mistake: string): void {
    this.#fault ??= { error: new TypeError(`${mistake}: ${USE_ALL}`), reject: false };
    void this.#wait(this.root, Infinity);
  }

  /** Ends a branch, or the attempt, once its running steps are stored. */
  async #wait({ branch, locks }: Scope, waitMs: number): Promise<never> {
    if (!branch) this.#waitMs = Math.min(this.#waitMs, waitMs);
    if (!branch && this.#state === "open") this.#state = "waiting";
    await Promise.allSettled([...this.#running].map(([running, owner]) => (!branch || owner === branch) && running));
    // A step that has ended meanwhile reaches the handler first, so that its failure counts, and so does the handler's return.
    await new Promise(setImmediate);
    for (const release of locks) release(new LostError("the lock is released: its job waits, or its attempt has ended"));
    if (branch) branch(waitMs);
    else if (this.#state === "waiting") this.#suspend();
    return never();
  }

  #suspend(): void {
    for (const [name, cause] of this.#failed) {
      const error = new TypeError(`the step '${name}' would run again after the wait: catch its error inside the step`, { cause });
      this.#fault ??= { error, reject: false };
    }
    this.#state = this.#fault ? "closed" : "suspended";
    if (this.#fault) this.ending.fail(this.#fault.error, this.#fault.reject);
    else this.ending.suspend(this.#waitMs);
    setImmediate(() => (this.#hasHeardSignal = true));
  }

  /** The outcome of a step, or the time for which its branch waits. */
  async #run(kind: Step["kind"], name: string, describe: Describe): Promise<Step | number> {
    this.#stored ??= this.#call("queue/steps", this.delivery);
    const begun = await this.#stored.catch((error) => (hasCode(error, "QueueFull") ? undefined : Promise.reject(error)));
    if (!begun) return FULL_MS;
    const stored = begun.steps.find((step) => step.kind === kind && step.name === name);
    if (stored?.state === "done" || stored?.state === "timed_out") return stored;
    this.lease.check();
    let fields: Fields;
    try {
      fields = await describe(`${begun.key}:${name}`);
      this.#failed.delete(name);
    } catch (error) {
      // The handler may try the step again.
      this.#used.delete(`${kind} ${name}`);
      if (kind === "run") this.#failed.set(name, error);
      throw error;
    }
    return this.#store(kind, name, fields);
  }

  async #store(kind: Step["kind"], name: string, { result, ...rest }: Fields): Promise<Step | number> {
    for (;;) {
      try {
        const step = await this.#call("queue/step", {
          ...this.delivery,
          name,
          ...rest,
          result: kind === "run" ? encode(result) : undefined,
        });
        return step.state === "waiting" ? (step.left_ms ?? 0) : step;
      } catch (error) {
        // A call does not outlast a queue that is full, since that queue may be waiting for the caller.
        if (kind !== "call" && hasCode(error, "QueueFull") && !this.lease.isStopped()) await sleep(ROOM_MS);
        else if (error instanceof TrineError ? error.code !== "TooLarge" : error === this.lease.reason) throw error;
        else {
          // For a result that has no JSON or is too large, a retry would only repeat the work.
          this.#fault = { error, reject: true };
          void this.#wait(this.root, Infinity);
          return Infinity;
        }
      }
    }
  }

  /** Repeats a request, and never the work, for as long as the job is this worker's. */
  #call<R extends "queue/steps" | "queue/step">(route: R, request: Request<R>): Promise<Answer<R>> {
    const onTry = (error?: TrineError) => {
      // A call ends at a queue that is draining, as at a full one.
      if (error?.code === "QueueDraining") throw new TrineError(error.code, "refused", error.detail, error.hint);
      if (error) this.lease.check();
    };
    return this.nodes.call(route, request, { deadline: Infinity, onTry });
  }
}
