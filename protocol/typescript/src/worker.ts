// Runs the handlers of the jobs that the client's own thread takes, and drains on a signal.

import { EventEmitter } from "node:events";
import { hostname } from "node:os";
import { inspect } from "node:util";
import { Attempt, NOTICE_MS } from "./attempt.js";
import { known, TIMER_MS_MAX, whole } from "./check.js";
import type { Context } from "./context.js";
import { LostError, TrineError } from "./errors.js";
import type { Job } from "./job.js";
import type { Keeper } from "./keeper.js";
import type { News } from "./messages.js";
import type { Task } from "./task.js";

/** After the grace period, the time for a cluster that does not answer to take the last reports. */
const REPORTS_MS = 10_000;
/** After a drain on a signal, the time for the program to end by itself. */
const EXIT_MS = 5_000;
const SIGNALS = ["SIGTERM", "SIGINT"] as const;

export interface WorkerOptions {
  /** Jobs at a time from each queue; by default 8. */
  concurrency?: number;
  /** By default those of all tasks that have a handler. */
  queues?: string[];
  /** How long running jobs may go on after `close`; by default 30,000 ms. */
  grace?: number;
  /** How soon the jobs of a dead worker return; by default the queue's setting, or 30,000 ms. */
  visibility?: number;
  /** Whether SIGTERM and SIGINT close the worker; by default true. */
  signals?: boolean;
}

export interface WorkerEvents {
  completed: [job: Job, result: unknown];
  failed: [job: Job, error: unknown];
  /** A request has failed, a job is lost, or a step has come too late. The worker goes on. */
  error: [error: Error];
}

const signalled = new Set<Worker>();

function onSignal(signal: NodeJS.Signals): void {
  // A listener keeps Node.js from ending at the signal. If the program has one of its own, the end is left to it.
  const isAlone = process.listenerCount(signal) === 1;
  const closing = [...signalled].map((worker) => worker.close({ force: worker.isClosing }));
  void Promise.allSettled(closing).then(() => isAlone && setTimeout(() => process.exit(), EXIT_MS).unref());
}

export class Worker {
  /** Resolves after a drain. Rejects if the cluster refuses the worker, as for a missing grant. */
  readonly closed: Promise<void>;
  /** @internal */
  isClosing = false;
  readonly #events = new EventEmitter();
  readonly #attempts = new Map<number, Attempt>();
  readonly #timers: NodeJS.Timeout[] = [];
  readonly #keeper: Keeper;
  readonly #id: number;
  readonly #grace: number;
  #queuesLeft: number;
  #refusal?: Error;
  #lastLogged = "";
  #finish = () => {};

  /** @internal */
  constructor(
    private readonly context: Context,
    private readonly tasks: ReadonlyMap<string, Task<unknown, unknown>>,
    options: WorkerOptions,
  ) {
    known(options, "worker", ["concurrency", "queues", "grace", "visibility", "signals"]);
    const { concurrency = 8, grace = 30_000, visibility, signals = true } = options;
    whole("concurrency", concurrency, 1, 100_000);
    whole("grace", grace, 0, TIMER_MS_MAX);
    whole("visibility", visibility, 100, 43_200_000);
    const handled = [...tasks.values()].filter((task) => task.handler).map((task) => task.queue);
    if (!handled.length) throw new TypeError("a worker needs a task with a handler");
    const names = options.queues ?? handled;
    if (!Array.isArray(names) || !names.length) throw new TypeError(`queues is ${inspect(names)}; give a list of names`);
    const queues = new Set(names);
    const keeper = (this.#keeper = context.keeper());
    const [worker, unuse] = [keeper.newId(), keeper.use()];
    [this.#id, this.#grace, this.#queuesLeft] = [worker, grace, queues.size];
    this.closed = new Promise<void>((resolve) => (this.#finish = resolve)).then(() => {
      this.#timers.forEach(clearTimeout);
      keeper.workers.delete(worker);
      for (const [id, { job }] of this.#attempts) {
        keeper.leases.delete(id);
        this.#tell("error", new LostError(`job ${job.id} of '${job.queue}' may run again: no node has taken its report in time`));
      }
      if (signalled.delete(this) && !signalled.size) for (const signal of SIGNALS) process.off(signal, onSignal);
      unuse();
      if (this.#refusal) throw this.#refusal;
    });
    if (signals && signalled.add(this).size === 1) for (const signal of SIGNALS) process.on(signal, onSignal);
    keeper.workers.set(worker, (news) => this.#hear(news));
    const consumer = `${hostname().slice(0, 50)}-${process.pid}`;
    for (const queue of queues) keeper.outbox.add({ is: "take", taking: { worker, queue, concurrency, consumer, visibility } });
  }

  /** Without a listener, `failed` and `error` go to the standard error. */
  on<E extends keyof WorkerEvents>(event: E, listener: (...values: WorkerEvents[E]) => void): this {
    this.#events.on(event, listener as (...values: unknown[]) => void);
    return this;
  }

  /** Takes no more jobs, and lets the running ones finish. After the grace period, or with `force`, they are given back. */
  close({ force = false } = {}): Promise<void> {
    const keeper = this.#keeper;
    if (!keeper.workers.has(this.#id)) return this.closed;
    if (!this.isClosing) keeper.order({ is: "stop", worker: this.#id });
    this.isClosing = true;
    const interrupt = () => {
      for (const attempt of this.#attempts.values()) attempt.interrupt(new LostError("the worker stops"));
      this.#timers.push(setTimeout(this.#finish, NOTICE_MS + REPORTS_MS));
    };
    this.#timers.push(setTimeout(interrupt, force ? 0 : this.#grace));
    return this.closed;
  }

  #hear(news: News): void {
    if (news.is === "job") this.#start(news);
    else if (news.is === "stopped" && --this.#queuesLeft === 0) this.#finish();
    else if (news.is === "trouble") {
      const error = new TrineError(news.error.code, news.isFatal ? "refused" : "not_done", news.error.detail);
      if (!news.isFatal) this.#tell("error", error);
      else {
        this.#refusal ??= error;
        void this.close();
      }
    }
  }

  #start(news: News & { is: "job" }): void {
    const { leases } = this.#keeper;
    const attempt = new Attempt(this.context, this.#keeper, this.tasks, (error) => this.#tell("error", error), news);
    this.#attempts.set(news.id, attempt);
    leases.set(news.id, (later) => {
      if (later.is !== "reported") return attempt.hear(later);
      leases.delete(news.id);
      this.#attempts.delete(news.id);
      this.#announce(attempt, later.refusal);
    });
    if (this.isClosing) attempt.interrupt(new LostError("the worker stops"));
    // News are also read inside a handler that asks its signal, where no other handler may begin.
    queueMicrotask(() => attempt.run());
  }

  #announce({ job, verdict, lease }: Attempt, refusal?: string): void {
    if (refusal === undefined && verdict?.report.route === "ack") this.#tell("completed", job, verdict.result);
    else if (refusal === undefined && verdict?.report.route === "nack") this.#tell("failed", job, verdict.error);
    else if (lease.isLost) this.#tell("error", lease.reason as Error);
    else if (refusal) this.#tell("error", new LostError(`job ${job.id} of '${job.queue}' is lost: ${refusal}`));
  }

  #tell<E extends keyof WorkerEvents>(event: E, ...values: WorkerEvents[E]): void {
    const [first, second] = values;
    // A listener that throws must not keep the other news from their jobs.
    if (this.#events.listenerCount(event)) queueMicrotask(() => this.#events.emit(event, ...values));
    else if (!(first instanceof Error)) {
      if (event === "failed") console.error("trine: attempt %d of job %s (%s) has failed:", first.attempt, first.id, first.name, second);
    } else if (!(first instanceof TrineError && first.code === this.#lastLogged)) {
      // An outage fails several requests a second.
      this.#lastLogged = first instanceof TrineError ? first.code : "";
      setTimeout(() => (this.#lastLogged = ""), 10_000).unref();
      console.error("trine: %s", first.message);
    }
  }
}
