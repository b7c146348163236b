// Runs the handlers of the jobs that the background thread takes, and drains on a signal.
//
// The worker asks that thread for an intake of each queue (`intake.ts`), makes an `Attempt` of each job that arrives, and tells the program's
// listeners how it has ended once the cluster has the report. The worker is closed when all its intakes have stopped.

import { EventEmitter } from "node:events";
import { inspect } from "node:util";
import { Attempt, type AttemptHost, attemptsOfTask, NOTICE_MS } from "./attempt.js";
import type { BackgroundThread } from "./background.js";
import { checkBoolean, checkInteger, checkOptions, TIMER_MS_MAX } from "./check.js";
import type { Context } from "./context.js";
import { LostError, TrineError } from "./errors.js";
import type { Job } from "./job.js";
import { StepCache } from "./known-steps.js";
import { DECLINE_REFUSED, type EventOf, isSuccess, type ThreadEvent } from "./messages.js";
import { Permissions } from "./permissions.js";
import { closeOnSignals, programHandlesSignals, stopClosingOnSignals } from "./signals.js";
import { newStartCells, type StartCells } from "./starts.js";
import { consumerName } from "./suspects.js";
import type { Task } from "./task.js";
import { type Clock, queueMicrotask } from "./timers.js";

export const GRACE_MS_DEFAULT = 20_000;
/** Bounds the whole drain unless `grace` is set. Many platforms send SIGKILL 30 s after SIGTERM. */
export const DRAIN_MS_DEFAULT = 28_000;
/** After the grace period, the time for a cluster that does not answer to take the last reports. */
const REPORTS_MS = 10_000;
/** For so long, the standard error gets no second error with the same code. */
const REPEAT_LOG_MS = 10_000;
/** For so long, the standard error gets no second warning with the same reason. */
const REPEAT_WARNING_MS = 60_000;
/** The most warnings within `REPEAT_WARNING_MS`, since a flood of jobs may each have a reason of its own. */
const WARNINGS_MAX = 20;
const EXIT_IF_BLOCKED_MS = 60_000;

export interface WorkerOptions {
  /** Jobs at a time from each queue; by default 8. */
  concurrency?: number;
  /**
   * By default those of all tasks that have a handler.
   * Any queue is allowed, such as a dead-letter queue.
   */
  queues?: string[];
  /** How long running jobs may go on after `close`. By default 20,000 ms, and the whole drain then takes at most 28 seconds. */
  grace?: number;
  /** How soon the jobs of a dead worker return; by default the queue's setting, or 30,000 ms. */
  visibility?: number;
  /** The option `logs` of the tasks that do not set it. Logs may hold secrets, so it is false by default. */
  logs?: boolean;
  /** Whether SIGTERM and SIGINT close the worker; by default true. */
  signals?: boolean;
  /**
   * The process exits if a job that was failed for its timeout blocks the event loop for so much longer. By default 60,000 ms, but
   * `Infinity` if `signals` is false or the program listens for SIGTERM or SIGINT.
   *
   * While a handler blocks the event loop, no other job can start or go on, and no timer can enforce a timeout. So the background thread
   * steps in:
   *
   * - After about a second, it asks for no more jobs until the loop runs again. Jobs that have not started go back to the end of their
   *   queues, without using an attempt. Running jobs stay.
   * - When the blocking job is 7 seconds past its timeout, it fails that job, and keeps saying so on standard error.
   * - If that job still blocks after `exitIfBlocked`, it gives the running jobs back, and ends the process.
   * - When any one job, or code outside a job, has blocked for 15 minutes, it gives the other running jobs back. The blocking job and the
   *   process stay. If that block ends after all, the next one may last twice as long as it did.
   *
   * While one job blocks the loop, the timeouts of the others stand still, apart from the first 50 ms of each block. A block by code
   * outside any job counts against all timeouts.
   *
   * Each time that jobs go back unstarted, the next ones wait twice as long, until the loop has not been blocked for a minute. Otherwise a
   * worker whose handlers all compute for seconds would return most of its jobs again and again. A crash during the wait costs the waiting
   * jobs an attempt, so give such a worker `concurrency: 1`.
   *
   * The process exits with status 1, or by SIGKILL if it is stuck in native code, so that your service manager starts a new one. A program
   * that listens for SIGTERM or SIGINT, or sets `signals: false`, is ended only if it sets `exitIfBlocked`. Do set it there, because a
   * blocked loop runs no signal listener either. A process that is not ended still gives its running jobs back after the 60 seconds.
   *
   * A running job that goes back starts over, and normally loses no attempt. But a stream of handlers that never return must not restart a
   * long job for ever. So the worker records each restart as a step of the job, such as `trine:restart:1`. The first restart is immediate,
   * and the later ones wait for 1, 3, 7 and more seconds, up to an hour. After 20 of them, which takes at least nine hours, each further
   * restart fails the attempt with `WorkerLost`.
   */
  exitIfBlocked?: number;
}

export interface WorkerEvents {
  completed: [job: Job, result: unknown];
  failed: [job: Job, error: unknown];
  /** The job has gone back without a run, and has lost no attempt. For example, this worker does not know its task. */
  declined: [job: Job, reason: string];
  /** A request has failed, a job is lost, or a step has come too late. The worker goes on. */
  error: [error: Error];
}

/** The queues that the options name, or else those of the tasks that have a handler. */
function chooseQueues(tasks: ReadonlyMap<string, Task<unknown, unknown>>, options: WorkerOptions): Set<string> {
  const handled = [...tasks.values()].filter((task) => task.handler);
  if (handled.length === 0) throw new TypeError("a worker needs a task with a handler");
  const names = options.queues ?? handled.map((task) => task.queue);
  if (!Array.isArray(names) || names.length === 0) throw new TypeError(`queues is ${inspect(names)}; give a list of names`);
  return new Set(names);
}

export class Worker {
  /**
   * Resolves after a drain. Rejects if the cluster refuses the worker, is below feature level 6, or permits none of its tasks.
   *
   * A drain takes up to 2 seconds for an idle worker, whose poll has to end, and at most 15 seconds more than the grace period. If the
   * worker could not report a job's outcome to any node by then, it emits an `error` event for that job, which may run again.
   */
  readonly closed: Promise<void>;
  #isClosing = false;
  readonly #events = new EventEmitter();
  /** The attempts that are not reported yet, by the ids of their leases. */
  readonly #attempts = new Map<number, Attempt>();
  /** The attempts that the next microtask runs. */
  readonly #arrived: Attempt[] = [];
  /** The memory by which both threads agree whether a job has started (`starts.ts`), by the name of each queue. */
  readonly #startCells = new Map<string, StartCells>();
  readonly #clock: Clock;
  readonly #timers: NodeJS.Timeout[] = [];
  readonly #thread: BackgroundThread;
  readonly #permissions: Permissions;
  readonly #id: number;
  readonly #grace?: number;
  /** The slots in which no attempt runs, by the name of each queue. */
  readonly #freeSlots = new Map<string, number>();
  readonly #host: AttemptHost;
  /** Counts the queues whose intake has not stopped. */
  #queuesLeft: number;
  /** Why the cluster has refused the worker. */
  #refusal?: Error;
  #lastLoggedCode = "";
  /** The reasons of the recent warnings. */
  readonly #warned = new Set<string>();
  /** Ends the drain. */
  #finish = () => {};

  /** @internal */
  constructor(
    private readonly context: Context,
    tasks: ReadonlyMap<string, Task<unknown, unknown>>,
    options: WorkerOptions,
  ) {
    checkOptions(options, "worker", ["concurrency", "queues", "grace", "visibility", "logs", "signals", "exitIfBlocked"]);
    const { concurrency = 8, grace, visibility, logs = false, signals = true, exitIfBlocked } = options;
    checkInteger("concurrency", concurrency, 1, 100_000);
    checkInteger("grace", grace, 0, TIMER_MS_MAX);
    checkInteger("visibility", visibility, 100, 43_200_000);
    checkBoolean("logs", logs);
    if (exitIfBlocked !== Infinity) checkInteger("exitIfBlocked", exitIfBlocked, 1_000, TIMER_MS_MAX);
    const queues = chooseQueues(tasks, options);
    this.#host = {
      tasks,
      logs,
      stepCache: new StepCache(),
      emitError: (error) => this.#emitError(error),
      // The program may add its listeners for signals after the worker has started.
      exitIfBlocked: () => exitIfBlocked ?? (signals && !programHandlesSignals() ? EXIT_IF_BLOCKED_MS : Infinity),
      // In a queue of this worker that has no free slot, the called job may be waiting for the slot of its caller.
      mayWaitFor: (queue) => !this.#isClosing && (this.#freeSlots.get(queue) ?? Infinity) > 0,
      onEnd: (queue) => this.#addFreeSlots(queue, 1),
    };
    this.#clock = context.nodes.clock;
    this.#grace = grace;
    this.#queuesLeft = queues.size;

    this.#thread = context.thread();
    this.#id = this.#thread.newId();
    const releaseThread = this.#thread.retain();
    const finished = new Promise<void>((resolve) => {
      this.#finish = resolve;
    });
    this.closed = finished.then(() => {
      this.#cleanUp();
      releaseThread();
      if (this.#refusal) throw this.#refusal;
    });
    if (signals) closeOnSignals(this, grace === undefined ? DRAIN_MS_DEFAULT : Infinity);

    this.#thread.workers.set(this.#id, (event) => this.#onEvent(event));
    const consumer = consumerName();
    const attempts = new Map([...tasks].map(([name, task]) => [name, attemptsOfTask(task)]));
    for (const queue of queues) {
      const startCells = newStartCells(concurrency);
      this.#startCells.set(queue, startCells);
      this.#freeSlots.set(queue, concurrency);
      const config = { worker: this.#id, queue, concurrency, consumer, visibility, attempts, startCells };
      this.#thread.outbox.add({ type: "startIntake", config });
    }
    this.#permissions = new Permissions(context.nodes.connection, this.#clock, [...queues], [...tasks.values()], {
      onQueues: (permitted) => this.#thread.outbox.add({ type: "serveQueues", worker: this.#id, consumer, queues: permitted, concurrency }),
      onRefusal: (error) => this.#closeWith(error),
    });
  }

  /**
   * Without a listener, `failed`, `declined` and `error` go to the standard error.
   * Each reason for a decline is printed once a minute.
   */
  on<E extends keyof WorkerEvents>(event: E, listener: (...values: WorkerEvents[E]) => void): this {
    this.#events.on(event, listener as (...values: unknown[]) => void);
    return this;
  }

  /**
   * Takes no more jobs, and lets the running ones finish. After the grace period, or with `force`, they are given back.
   *
   * A second signal, or `close({ force: true })`, ends the grace period at once. A handler that returns after that still counts as done if
   * it has used neither `job.signal` nor a step, because nothing can have cut its work short.
   *
   * Your program may have its own listener for SIGTERM or SIGINT, and may call `worker.close()` from it. Ending the process is then up to
   * you. Without such a listener, the package exits the process within 5 seconds of the end of the drain.
   */
  close({ force = false } = {}): Promise<void> {
    const isClosed = !this.#thread.workers.has(this.#id);
    if (isClosed) return this.closed;
    if (!this.#isClosing) {
      this.#thread.sendNow({ type: "stopWorker", worker: this.#id });
      this.#isClosing = true;
      this.#permissions.stop();
      for (const attempt of this.#attempts.values()) attempt.stopWaiting();
      if (this.#grace === undefined) this.#timers.push(this.#clock.setTimeout(this.#finish, DRAIN_MS_DEFAULT));
    }
    const graceMs = force ? 0 : (this.#grace ?? GRACE_MS_DEFAULT);
    this.#timers.push(this.#clock.setTimeout(() => this.#endGracePeriod(), graceMs));
    return this.closed;
  }

  #endGracePeriod(): void {
    for (const attempt of this.#attempts.values()) attempt.interruptForDrain();
    // The drain ends when the last intake has stopped. This bounds it if the cluster takes no reports.
    this.#timers.push(this.#clock.setTimeout(this.#finish, NOTICE_MS + REPORTS_MS));
  }

  #cleanUp(): void {
    for (const timer of this.#timers) this.#clock.clearTimeout(timer);
    this.#thread.workers.delete(this.#id);
    for (const [id, attempt] of this.#attempts) {
      const { job } = attempt;
      attempt.onReported();
      this.#thread.leases.delete(id);
      this.#emitError(new LostError(`job ${job.id} of '${job.queue}' may run again: no node has taken its report in time`));
    }
    stopClosingOnSignals(this);
  }

  #onEvent(event: ThreadEvent): void {
    switch (event.type) {
      case "job":
        this.#startAttempt(event);
        break;
      case "error":
        this.#onIntakeError(event);
        break;
      case "stopped":
        this.#queuesLeft--;
        if (this.#queuesLeft === 0) this.#finish();
        break;
    }
  }

  #onIntakeError({ error: { code, detail, hint }, isFatal }: EventOf<"error">): void {
    if (!isFatal) {
      this.#emitError(new TrineError(code, "not_done", detail));
      return;
    }
    const refusal = new TrineError(code, "refused", detail, hint);
    if (code === "Forbidden") void this.#onForbiddenPoll(refusal);
    else this.#closeWith(refusal);
  }

  /** The other queues may still be permitted. Nor do all nodes get a new access file at the same moment. */
  async #onForbiddenPoll(refusal: TrineError): Promise<void> {
    const canCheck = await this.#permissions.refresh();
    if (!canCheck) this.#closeWith(refusal);
    else if (!this.#isClosing) this.#emitError(refusal);
  }

  #closeWith(refusal: TrineError): void {
    this.#refusal ??= refusal;
    void this.close();
  }

  #addFreeSlots(queue: string, count: number): void {
    this.#freeSlots.set(queue, (this.#freeSlots.get(queue) as number) + count);
  }

  #startAttempt(delivered: EventOf<"job">): void {
    const { id, queue } = delivered;
    const startCells = this.#startCells.get(queue) as StartCells;
    const attempt = new Attempt(this.context, this.#thread, this.#host, startCells, delivered);
    this.#addFreeSlots(queue, -1);
    this.#attempts.set(id, attempt);
    this.#thread.leases.set(id, (event) => {
      if (event.type !== "reported") {
        attempt.onEvent(event);
        return;
      }
      this.#thread.leases.delete(id);
      this.#attempts.delete(id);
      attempt.onReported(event.delayMs);
      // If a permission was taken away, jobs would otherwise keep dying until the next regular check.
      if (event.refusal) void this.#permissions.refresh();
      if (!event.isWithdrawn) this.#emitEnd(attempt, event);
    });
    if (delivered.isDeclined) {
      attempt.endAsDeclined();
      return;
    }
    if (this.#isClosing) attempt.interruptForDrain();
    // A handler that checks its signal reads the thread's events, and may be what has called this. The new handler must not start in the
    // middle of that one, so it waits for a microtask.
    if (this.#arrived.length === 0) queueMicrotask(() => this.#runArrived());
    this.#arrived.push(attempt);
  }

  #runArrived(): void {
    for (const attempt of this.#arrived.splice(0)) attempt.run(this.#permissions);
  }

  /** Tells the program how an attempt has ended, once its report is over. A snooze has no event. */
  #emitEnd({ job, verdict, lease }: Attempt, { refusal, hasFallenBack }: EventOf<"reported">): void {
    const isAccepted = refusal === undefined;
    const fallback = verdict?.report.route === "nack" ? verdict.report.fallback : DECLINE_REFUSED;
    const report = hasFallenBack ? fallback : verdict?.report;
    const isExcusedByOutage = report?.route === "snooze" && verdict?.error !== undefined;
    if (isAccepted && report && isSuccess(report)) {
      this.#emit("completed", job, verdict?.result);
    } else if (isAccepted && report?.route === "nack") {
      this.#emitFailure(job, verdict?.error);
    } else if (isAccepted && report?.route === "decline") {
      this.#emitDecline(job, report.reason);
    } else if (isAccepted && isExcusedByOutage) {
      const why = `job ${job.id} of '${job.queue}' goes back without using an attempt, because the cluster was away`;
      this.#emitError(new LostError(why, { cause: verdict.error }));
    } else if (lease.isLost) {
      this.#emitError(lease.reason as Error);
    } else if (refusal) {
      this.#emitError(new LostError(`job ${job.id} of '${job.queue}' is lost: ${refusal}`));
    }
  }

  /** Returns false if the event has no listener. */
  #emit<E extends keyof WorkerEvents>(event: E, ...values: WorkerEvents[E]): boolean {
    if (this.#events.listenerCount(event) === 0) return false;
    // Listeners run later, so that one that throws does not keep the other events of the thread from their jobs.
    queueMicrotask(() => this.#events.emit(event, ...values));
    return true;
  }

  #emitFailure(job: Job, error: unknown): void {
    const hasListener = this.#emit("failed", job, error);
    if (hasListener) return;
    console.error("trine: attempt %d of job %s (%s) has failed:", job.attempt, job.id, job.name, error);
  }

  #emitDecline(job: Job, reason: string): void {
    const hasListener = this.#emit("declined", job, reason);
    if (hasListener || this.#warned.has(reason) || this.#warned.size >= WARNINGS_MAX) return;
    this.#warned.add(reason);
    this.#clock.setTimeout(() => this.#warned.delete(reason), REPEAT_WARNING_MS).unref();
    console.warn("trine: warning: job %s of '%s' is declined, and loses no attempt: %s", job.id, job.queue, reason);
  }

  #emitError(error: Error): void {
    const hasListener = this.#emit("error", error);
    if (!hasListener) this.#logError(error);
  }

  #logError(error: Error): void {
    // An outage fails several requests a second, all with the same code.
    const isRepeated = error instanceof TrineError && error.code === this.#lastLoggedCode;
    if (isRepeated) return;
    this.#lastLoggedCode = error instanceof TrineError ? error.code : "";
    const forgetCode = () => {
      this.#lastLoggedCode = "";
    };
    this.#clock.setTimeout(forgetCode, REPEAT_LOG_MS).unref();
    console.error("trine: %s", error.message);
  }
}
