// One delivery in a worker: finds its task, runs the handler within its time, and decides the report.

import { now } from "./clock.js";
import { type Context, type Scope, scope } from "./context.js";
import { LostError, Snooze, TimeoutError, UnrecoverableError } from "./errors.js";
import { Job } from "./job.js";
import { decode, encode } from "./json.js";
import { type Keeper, Lease } from "./keeper.js";
import type { News, Report } from "./messages.js";
import { retries } from "./options.js";
import { describe } from "./reasons.js";
import { Steps } from "./steps.js";
import type { Task } from "./task.js";
import type { Delivery } from "./wire.js";

const ATTEMPTS_DEFAULT = 10;
/** The time for a handler to end after its signal. Nothing can stop it later, but the cluster refuses its guarded writes. */
export const NOTICE_MS = 2_000;

export interface Verdict {
  report: Report;
  result?: unknown;
  error?: unknown;
}

const GIVEN_BACK: Verdict = { report: { route: "snooze", delay_ms: 0 } };

export class Attempt {
  readonly job: Job;
  readonly lease: Lease;
  verdict?: Verdict;
  readonly #delivery: Delivery;
  readonly #scope: Scope;
  readonly #timers: NodeJS.Timeout[] = [];
  #task?: Task<unknown, unknown>;
  #steps?: Steps;
  /** What an interruption makes of the attempt. */
  #interrupted?: Verdict;
  #onEnd = () => {};

  constructor(
    private readonly context: Context,
    private readonly keeper: Keeper,
    private readonly tasks: ReadonlyMap<string, Task<unknown, unknown>>,
    private readonly complain: (error: Error) => void,
    { id, queue, delivery, until }: News & { is: "job" },
  ) {
    this.#delivery = delivery;
    this.#scope = { id, headers: delivery.headers, abandoned: { listeners: new Set() }, locks: [] };
    this.lease = new Lease(keeper, `job ${delivery.id} of '${queue}'`, until);
    this.job = new Job(context, queue, delivery, this.lease, () => this.#getSteps());
  }

  async run(): Promise<void> {
    const refusal = this.#read();
    if (refusal || this.lease.isStopped()) return this.#end(refusal ?? GIVEN_BACK);
    if (!this.context.tracing.around) return scope.run(this.#scope, () => this.#execute());
    let ended: Promise<void> | undefined;
    const run = () =>
      (ended ??= new Promise((resolve, reject) => {
        this.#onEnd = () => (this.verdict?.report.route === "nack" ? reject(this.verdict.error) : resolve());
        void scope.run(this.#scope, () => this.#execute());
      }));
    let error: unknown = new TypeError("tracing.around has not called its function");
    try {
      await this.context.tracing.around(this.job, run);
    } catch (thrown) {
      error = thrown;
    }
    if (ended) await ended.catch(() => {});
    else this.#end(this.#failure(error));
  }

  hear(news: News): void {
    this.lease.hear(news);
    if (news.is === "lost") this.interrupt(this.lease.reason as Error);
  }

  /** Tells the handler to stop, and ends the attempt without it if it goes on. */
  interrupt(reason: Error, verdict = GIVEN_BACK): void {
    if (this.verdict || this.#interrupted) return;
    this.#interrupted = verdict;
    this.#timers.push(setTimeout(() => this.#abandon(verdict, reason), NOTICE_MS));
    this.lease.abort(reason);
  }

  /** Returns a verdict if the job cannot run. */
  #read(): Verdict | undefined {
    const { job } = this;
    let body: { task: string; args: unknown[]; kwargs: object };
    try {
      body = { args: [], kwargs: {}, ...decode<{ task: string }>(this.#delivery.body) };
      const { task, args, kwargs } = body;
      if (typeof task !== "string" || !Array.isArray(args) || !(kwargs instanceof Object) || Array.isArray(kwargs)) {
        throw new TypeError("`task` is a text, `args` a list, and `kwargs` an object");
      }
    } catch (error) {
      return this.#rejection(`no task: ${error}`);
    }
    job.name = body.task;
    const task = (this.#task = this.tasks.get(body.task));
    if (this.#delivery.max_attempts === undefined && job.attempt > (task?.options.attempts ?? ATTEMPTS_DEFAULT)) {
      return this.#rejection("WorkerLost: the worker of the last attempt has never reported");
    }
    try {
      // A newer worker may know the task, or its new parameters.
      if (!task?.handler) throw new ReferenceError(`no task '${body.task.slice(0, 200)}' in this worker`);
      job.data = task.unpack(body.args, body.kwargs);
      return undefined;
    } catch (error) {
      return this.#failure(error);
    }
  }

  async #execute(): Promise<void> {
    const { handler, options } = this.#task as Task<unknown, unknown>;
    if (options.timeout) this.#limit(options.timeout);
    let verdict: Verdict;
    let hasReturned = false;
    try {
      verdict = this.#success(await handler?.(this.job));
      hasReturned = true;
    } catch (error) {
      verdict = this.#failure(error);
    }
    // A handler that returns at its signal has not done its work.
    if (this.lease.reason) verdict = this.#interrupted ?? GIVEN_BACK;
    if (this.#steps) await this.#steps.close(hasReturned);
    this.#end(verdict);
  }

  #limit(timeout: number): void {
    const error = new TimeoutError(`the task took longer than ${timeout} ms`);
    const verdict = this.#failure(error);
    this.lease.limit = { at: now() + timeout, end: () => this.interrupt(error, verdict) };
    this.#timers.push(setTimeout(this.lease.limit.end, timeout));
    this.keeper.watch();
    this.keeper.order({ is: "limit", id: this.#scope.id, ms: timeout + 2 * NOTICE_MS, report: verdict.report });
  }

  #getSteps(): Steps {
    const { queue, receipt } = this.job;
    this.#steps ??= new Steps(this.context.nodes, { queue, receipt }, this.lease, this.#scope, {
      suspend: (delay_ms) => this.#abandon({ report: { route: "snooze", delay_ms } }, new Snooze(delay_ms)),
      fail: (error, reject) => this.#abandon(this.#failure(error, reject), error as Error),
      complain: (error) => this.complain(new TypeError(`job ${this.job.id} of '${queue}': ${error.message}`)),
    });
    return this.#steps;
  }

  #success(result: unknown): Verdict {
    const keep_ms = Math.max(this.#task?.options.keep ?? 0, this.#delivery.keep_ms ?? 0);
    try {
      return { result, report: keep_ms ? { route: "ack", result: { value: encode(result), keep_ms } } : { route: "ack" } };
    } catch (error) {
      return this.#rejection(`the result cannot be stored: ${error}`);
    }
  }

  #failure(error: unknown, reject = error instanceof UnrecoverableError): Verdict {
    if (error instanceof Snooze) return { report: { route: "snooze", delay_ms: Math.ceil(error.delay), hold: error.options.hold } };
    const next = reject ? { reject } : { defaults: retries(this.#task?.options ?? {}) };
    return { error, report: { route: "nack", ...describe(error), ...next } };
  }

  #rejection(reason: string): Verdict {
    return { error: new UnrecoverableError(reason), report: { route: "nack", reason, reject: true } };
  }

  /** Ends the attempt while its handler has not returned. */
  #abandon(verdict: Verdict, reason: Error): void {
    if (this.verdict) return;
    this.#end(verdict);
    this.lease.abort(reason);
    const { abandoned } = this.#scope;
    abandoned.reason = new LostError("the lock is lost: the attempt of its job has ended");
    for (const listener of abandoned.listeners) listener(abandoned.reason);
  }

  #end(verdict: Verdict): void {
    if (this.verdict) return;
    this.verdict = verdict;
    this.#timers.forEach(clearTimeout);
    this.lease.end();
    this.keeper.outbox.add({ is: "report", id: this.#scope.id, report: verdict.report });
    this.#onEnd();
  }
}
