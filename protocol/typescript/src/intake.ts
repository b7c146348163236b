// Takes the jobs of one queue, renews their leases, and reports their ends. Runs in the background thread, so a handler that blocks the
// event loop costs no running job its delivery. Jobs that it keeps from starting go back: see `watchdog.ts`.
//
// An intake has one slot for each job that may run at a time. A slot is free, or reserved by a request for jobs, or held by a job until the
// main thread ends its attempt. A batch of acknowledgements asks for the next jobs in the same request, so a busy queue needs only one
// request for each batch. That request stores small results too, so that they share a disk sync with the next jobs. It does not wait for
// jobs: a poll waits for those of the slots that stay free. The results of a map's items join the same batches, but travel in a second
// request beside that one.
//
// A *report* tells the cluster how an attempt has ended. A *start cell* is shared memory that both threads may `claim`: the main one to
// start the job, and this one to give it back. Only the first succeeds. A *suspect* is a job that may have crashed a worker. While the
// process holds one, jobs in their last attempt are *declined*, which returns them without using that attempt.

import { type Moment, moment, now } from "./clock.js";
import { hasCode, TrineError, tooOld } from "./errors.js";
import type { CallOptions, Nodes, Request } from "./http.js";
import { decode } from "./json.js";
import { LogReports } from "./log-reports.js";
import {
  DECLINE_REFUSED,
  type EventOf,
  GIVE_BACK,
  type IntakeConfig,
  type Nack,
  type Report,
  type ThreadEvent,
  unstoredResult,
  WAITS_FOR_SUSPECT,
} from "./messages.js";
import { Renewal } from "./renewal.js";
import { useFreeRestart } from "./restarts.js";
import { claim, offer } from "./starts.js";
import type { AckResult, Data, Delivery, JobResult } from "./wire.js";

const BATCH_MAX = 256;
/** The highest limit of attempts that a node reads. */
const ATTEMPTS_MAX = 2 ** 32 - 1;
/** Keeps the results of a batch below the size of a request, even if each character takes several bytes. */
const BATCH_RESULT_CHARACTERS_MAX = 512 * 1024;
/** The same for the results of a map's items, of which a request may have 1 MiB. */
const BATCH_ITEM_BYTES_MAX = 512 << 10;
/** A worker that stops waits for its poll. And behind a balancer, only the end of a poll shows that it has gone to a frozen node. */
const WAIT_MS = 2_000;
/** The time between two error events of an outage. */
const OUTAGE_EVENT_MS = 4_000;
/** How long acknowledgements wait for those of jobs that have just arrived. Otherwise two small batches would alternate, and never merge. */
const LINGER_MS = 3;

/** A job from its delivery until the main thread has ended it and the cluster has its report. */
export interface HeldJob {
  /** Names the delivery between the threads. It is not the job's id in its queue. */
  id: number;
  /** Its place in the start cells of its intake. */
  cell: number;
  delivery: Delivery;
  intake: Intake;
  renewal: Renewal;
  heldSince: number;
  /** The name of its task, once an announcement has needed that. */
  task?: string;
  /** Fires if the main thread has not ended the attempt long after its timeout. */
  overdueTimer?: NodeJS.Timeout;
  /** If it has a timeout: asks whether any group has been without a leader since its start. */
  wasGroupAway?: () => Promise<boolean>;
  /** Its request has promised to start no last attempt. */
  isAskedInRound: boolean;
  /** The main thread knows of the job. */
  isHandedOver?: boolean;
  /** Its report is decided, although perhaps not sent yet. */
  isReported?: boolean;
  /** Why this thread has reported in place of the main one. */
  overruled?: string;
  /** This thread has given it back before its start. */
  isWithdrawn?: boolean;
  /** The fallback of its report was sent. */
  hasFallenBack?: boolean;
  /** When the job returns, if the answer to its report has told that. */
  delayMs?: number;
  /** What a batch of acknowledgements has to store for it. */
  result?: JobResult;
  /** What such a batch has to give to its map. */
  itemResult?: Data;
  /** What its attempt has logged, until that is sent. */
  log?: string;
}

/** Sends a request that asks for jobs, and returns them. */
type Fetch = (fields: Request<"queue/receive">, options: CallOptions<unknown>) => Promise<Delivery[]>;

/** The jobs that hold a slot of any intake, by their ids. */
export const heldJobs = new Map<number, HeldJob>();
/** What this thread can see of the main one. `thread.ts` fills in both functions. */
export const mainThread = {
  /** No job is taken meanwhile. */
  isBlocked: (): boolean => false,
  holdsSuspect: (): boolean => false,
};
let lastId = 0;

/** Is empty for a body that is no task, which the main thread rejects. */
export function taskOf({ body }: Delivery): string {
  try {
    const { task } = decode<{ task: unknown }>(body);
    return typeof task === "string" ? task : "";
  } catch {
    return "";
  }
}

export class Intake {
  /** The main thread sets this from its checks of the permissions. */
  mayTake = false;
  readonly logs: LogReports;
  /** Slots that have no job, and that no request has reserved. */
  #freeSlots: number;
  readonly #freeCells: number[];
  /** The ids of the declined jobs whose slots stay taken while the process holds a suspect. */
  readonly #keptSlots = new Set<number>();
  /** The jobs that wait for a batch of acknowledgements. */
  #pendingAcks: HeldJob[] = [];
  #batchesInFlight = 0;
  /** Counts the reports that have a request of their own. */
  #reportsInFlight = 0;
  /** Is set while the pending acknowledgements wait for more. */
  #lingerTimer?: NodeJS.Timeout;
  #lastOutageEventAt = -Infinity;
  #isPolling = false;
  #isStopping = false;
  #isStopped = false;

  constructor(
    private readonly nodes: Nodes,
    logNodes: Nodes,
    readonly config: IntakeConfig,
    private readonly emit: (event: ThreadEvent) => void,
  ) {
    this.#freeSlots = config.concurrency;
    this.#freeCells = [...config.startCells.keys()];
    this.logs = new LogReports(logNodes, config.queue, {
      onError: (error) => this.#emitError(error, { isFatal: false }),
      onRoom: () => this.pump(),
    });
  }

  /**
   * Takes no more jobs. The event `stopped` follows when all jobs are reported and the poll has ended. The poll is not aborted, because a
   * proxy may keep it alive, and the jobs that it then got would each lose an attempt.
   */
  stop(): void {
    this.#isStopping = true;
  }

  /** Reports a job whose attempt has ended, and frees its slot unless it keeps that. */
  end(job: HeldJob, report: Report, { keepsSlot, log }: { keepsSlot?: boolean; log?: string } = {}): void {
    heldJobs.delete(job.id);
    this.#freeCells.push(job.cell);
    clearTimeout(job.overdueTimer);
    if (keepsSlot) this.#keptSlots.add(job.id);
    else this.#freeSlots++;
    this.#stopLingering();
    job.log = log;
    // This thread has reported in place of the main one, which could not hand over the log while its event loop was blocked.
    if (job.isReported) this.#sendLog(job);
    this.#report(job, report);
  }

  /** Call it as the job's report is sent, so that the two can share a disk sync. */
  #sendLog(job: HeldJob): void {
    if (!job.log) return;
    void this.logs.send(job.delivery.receipt, job.log);
    job.log = undefined;
  }

  /** Frees the slot that a job has kept, if it is one of this intake. */
  freeSlot(id: number): void {
    if (this.#keptSlots.delete(id)) this.#freeSlots++;
  }

  /** The main thread has not ended an attempt long after its timeout, so its event loop is blocked, perhaps for ever. */
  failOverdue(job: HeldJob, report: Report): void {
    this.#report(job, report, "it has timed out");
  }

  /** Gives a job back if it waits for the main thread to start it, and returns whether it did. */
  withdraw(job: HeldJob): boolean {
    if (!job.isHandedOver || job.isReported || !claim(this.config.startCells, job.cell, job.id)) return false;
    job.isWithdrawn = true;
    this.#report(job, GIVE_BACK);
    return true;
  }

  /** Takes a job away from an event loop that is not expected to turn again, even if its handler has begun. */
  async evict(job: HeldJob): Promise<void> {
    if (!job.isHandedOver || job.isReported || this.withdraw(job)) return;
    this.#reportsInFlight++;
    const delayMs = await useFreeRestart(this.nodes, { queue: this.config.queue, receipt: job.delivery.receipt });
    this.#reportsInFlight--;
    const why = "other code blocks the event loop";
    const defaults = { max_deliveries: this.#attemptsOfTask(job.delivery) };
    const failure: Report = { route: "nack", reason: `WorkerLost: ${why}`, defaults };
    this.#report(job, delayMs === undefined ? failure : { route: "snooze", delay_ms: delayMs }, why);
    this.pump();
  }

  /** Whether the cluster has yet to answer a report. */
  get hasReports(): boolean {
    return this.#pendingAcks.length > 0 || this.#batchesInFlight > 0 || this.#reportsInFlight > 0;
  }

  /** Starts the requests that are due. Call it after any change of state. */
  pump(): void {
    while (this.#pendingAcks.length > 0) {
      // While a batch is in flight or we linger, send only full batches. That keeps the batches large.
      const canWait = this.#batchesInFlight > 0 || this.#lingerTimer !== undefined;
      if (canWait && this.#pendingAcks.length < BATCH_MAX) break;
      const batch = this.#pendingAcks.splice(0, BATCH_MAX);
      void this.#sendBatch(batch);
    }

    // If acknowledgements are pending, their batch will ask for the free slots.
    const needsPoll = this.#pendingAcks.length === 0 && this.#jobsWanted() > 0;
    if (needsPoll && !this.#isPolling) void this.#poll();

    if (this.#isStopping && !this.#isStopped && this.#isIdle()) {
      this.#isStopped = true;
      this.emit({ type: "stopped", worker: this.config.worker });
    }
  }

  get #acceptsJobs(): boolean {
    return !this.#isStopping && !mainThread.isBlocked();
  }

  #isIdle(): boolean {
    // A poll has slots reserved, so this covers it too. A kept slot has no job, and must not hold up a stop.
    const areAllSlotsEmpty = this.#freeSlots + this.#keptSlots.size === this.config.concurrency;
    return areAllSlotsEmpty && !this.hasReports;
  }

  /** How many jobs the next request asks for. */
  #jobsWanted(): number {
    if (!this.mayTake || !this.#acceptsJobs || this.logs.holdsBackJobs) return 0;
    // A job leaves its slot before its result is stored. A worker that cannot store results must not go on taking jobs.
    const heldBack = Math.max(0, this.#reportsInFlight - this.config.concurrency);
    return Math.min(Math.max(0, this.#freeSlots - heldBack), BATCH_MAX);
  }

  /** Reserves slots for one request, and fills them with the jobs that it brings. */
  async #fillSlots(fetchJobs: Fetch): Promise<void> {
    const reserved = this.#jobsWanted();
    this.#freeSlots -= reserved;
    const { queue, consumer, visibility } = this.config;
    // Beside a suspect, the request promises to start no last attempt. In return, a crash costs those no attempt.
    const isAskedInRound = mainThread.holdsSuspect();
    const holds_back_from = isAskedInRound ? Math.min(ATTEMPTS_MAX, ...this.config.attempts.values()) : undefined;
    const fields = { queue, consumer, count_max: reserved, visibility_ms: visibility, holds_back_from };
    let asked = moment();
    let deliveries: Delivery[] = [];
    try {
      deliveries = await fetchJobs(fields, {
        deadline: Infinity,
        onOutage: (error) => this.#onOutage(error),
        onAnswer: (time) => {
          asked = time;
        },
      });
    } catch (error) {
      // A call without a deadline ends only if the cluster refuses it, or in place of a try after `stop`. Anything else is a bug.
      if (error instanceof TrineError) {
        this.#emitError(error, { isFatal: true });
      } else if (!this.#isStopping) {
        throw error;
      }
      // The main thread decides whether a missing permission ends the worker.
      if (hasCode(error, "Forbidden")) this.mayTake = false;
      else this.stop();
    }
    this.#freeSlots += reserved - deliveries.length;
    for (const delivery of deliveries) this.#hold(delivery, asked, isAskedInRound);
    if (deliveries.length > 0 && this.#pendingAcks.length > 0) this.#startLingering();
  }

  #onOutage(error: TrineError): void {
    if (now() - this.#lastOutageEventAt < OUTAGE_EVENT_MS) return;
    this.#lastOutageEventAt = now();
    this.#emitError(error, { isFatal: false });
  }

  #startLingering(): void {
    if (this.#lingerTimer) return;
    this.#lingerTimer = setTimeout(() => {
      this.#stopLingering();
      this.pump();
    }, LINGER_MS);
  }

  #stopLingering(): void {
    clearTimeout(this.#lingerTimer);
    this.#lingerTimer = undefined;
  }

  async #poll(): Promise<void> {
    this.#isPolling = true;
    await this.#fillSlots(async (fields, options) => {
      const request = { ...fields, wait_ms: WAIT_MS };
      const onTry = () => {
        if (this.#isStopping) throw new Error("the worker stops");
      };
      const answer = await this.nodes.call("queue/receive", request, { ...options, onTry });
      return answer.messages;
    });
    this.#isPolling = false;
    this.pump();
  }

  async #sendBatch(jobs: HeldJob[]): Promise<void> {
    this.#batchesInFlight++;
    for (const job of jobs) this.#sendLog(job);
    const items = jobs.filter((job) => job.itemResult);
    if (items.length === 0) await this.#acknowledge(jobs);
    else await Promise.all([this.#finishItems(items), this.#acknowledge(jobs.filter((job) => !job.itemResult))]);
    this.#batchesInFlight--;
    this.pump();
  }

  /** Acknowledges jobs of maps, and gives their results to those. */
  async #finishItems(jobs: HeldJob[]): Promise<void> {
    const items = jobs.map(({ delivery, itemResult }) => ({ receipt: delivery.receipt, result: itemResult as Data }));
    let results: AckResult[] = [];
    let batchError: TrineError | undefined;
    let tries = 0;
    const options = { deadline: Infinity, onTry: () => void tries++, onOutage: (error: TrineError) => this.#onOutage(error) };
    try {
      ({ results } = await this.nodes.call("queue/finish-items", { queue: this.config.queue, items }, options));
    } catch (error) {
      batchError = error as TrineError;
    }
    for (const [index, job] of jobs.entries()) {
      const result = results[index];
      if (result && !result.error) {
        this.#settle(job);
      } else {
        // A request of its own finds out what is to become of the job.
        const isRefused = tries === 1 && (result?.error ?? batchError)?.outcome === "refused";
        void this.#sendReport(job, { route: "finish-items", result: job.itemResult as Data }, { mayBeDone: !isRefused });
      }
    }
  }

  /** Acknowledges jobs, if there are any, and fills the free slots in the same request. */
  async #acknowledge(jobs: HeldJob[]): Promise<void> {
    const plain = jobs.filter((job) => !job.result);
    const receipts = plain.map((job) => job.delivery.receipt);
    const with_results = jobs.flatMap(({ delivery, result }) => (result ? [{ receipt: delivery.receipt, result }] : []));
    let results: AckResult[] = [];
    let hasSentResults = false;
    let batchError: TrineError | undefined;
    let tries = 0;
    const countTry = () => {
      tries++;
    };
    await this.#fillSlots(async (fields, receiveOptions) => {
      const options = { ...receiveOptions, onTry: countTry };
      try {
        if (fields.count_max === 0) {
          if (receipts.length === 0) return [];
          const answer = await this.nodes.call("queue/ack-batch", { queue: fields.queue, receipts }, options);
          results = answer.results;
          return [];
        }
        if (jobs.length === 0) return (await this.nodes.call("queue/receive", { ...fields, wait_ms: 0 }, options)).messages;
        hasSentResults = true;
        const answer = await this.nodes.call("queue/ack-and-receive", { ...fields, receipts, with_results }, options);
        results = answer.results;
        return answer.messages;
      } catch (error) {
        // Each job gets a request of its own, and the next poll shows whether the worker is refused.
        batchError = error as TrineError;
        return [];
      }
    });

    // The answer has the jobs with a result last.
    for (const [index, job] of [...plain, ...jobs.filter((job) => job.result)].entries()) {
      const result = results[index];
      // A request of its own finds out what is to become of a job whose result is refused.
      const isFinal = result && (!result.error || (result.error.outcome === "refused" && !job.result));
      if (isFinal) {
        // After a repetition, a refusal may only mean that an earlier try has worked.
        const refusal = tries === 1 ? result.error?.detail : undefined;
        this.#settle(job, refusal);
      } else {
        const isRefused = tries === 1 && (result?.error ?? batchError)?.outcome === "refused";
        const mayBeDone = (hasSentResults || !job.result) && !isRefused;
        void this.#sendReport(job, { route: "ack", result: job.result }, { mayBeDone });
      }
    }
  }

  /** Starts to renew the lease of a delivery. The main thread gets the job as soon as that lease is certain. */
  #hold(delivery: Delivery, asked: Moment, isAskedInRound: boolean): void {
    const { queue } = this.config;
    const { receipt, visibility_ms = 0 } = delivery;
    const renewal = new Renewal({
      leaseMs: visibility_ms,
      renew: (options) => this.nodes.call("queue/extend", { queue, receipt, visibility_ms }, options),
      onHeld: (until) => this.#onHeld(job, until),
      onLost: (why) => this.#onLost(job, why),
    });
    lastId++;
    const cell = this.#freeCells.pop() as number;
    const job: HeldJob = { id: lastId, cell, delivery, intake: this, renewal, heldSince: now(), isAskedInRound };
    heldJobs.set(job.id, job);

    // The first poll may be ahead of `checkLevel`, and no lease can be renewed in time without the visibility timeout.
    if (!visibility_ms) {
      this.#emitError(tooOld("a delivery lacks its visibility timeout"), { isFatal: true });
      this.stop();
      this.end(job, GIVE_BACK);
      return;
    }
    renewal.start(asked);
  }

  #onHeld(job: HeldJob, until: Moment): void {
    if (job.isHandedOver) {
      this.emit({ type: "held", id: job.id, until });
      return;
    }
    const { id, cell, delivery } = job;
    // A suspect may block the event loop until it crashes, and the main thread could then decline nothing.
    const holdsBack = job.isAskedInRound || mainThread.holdsSuspect();
    const isDeclined = holdsBack && delivery.attempt === this.#maxAttempts(delivery);
    if (!this.#acceptsJobs) {
      this.end(job, isDeclined && !this.#isStopping ? WAITS_FOR_SUSPECT : GIVE_BACK);
      return;
    }
    job.isHandedOver = true;
    const { worker, queue, startCells } = this.config;
    offer(startCells, cell, id);
    this.emit({ type: "job", id, cell, worker, queue, delivery, until, isDeclined });
    if (isDeclined) this.#report(job, WAITS_FOR_SUSPECT);
  }

  /** `excused` attempts belong to the job's steps, so they come on top of the task's limit. */
  #maxAttempts(delivery: Delivery): number {
    return delivery.max_attempts ?? (this.#attemptsOfTask(delivery) ?? Infinity) + (delivery.excused ?? 0);
  }

  #attemptsOfTask(delivery: Delivery): number | undefined {
    return this.config.attempts.get(taskOf(delivery));
  }

  #onLost(job: HeldJob, why: string): void {
    if (job.isHandedOver) {
      this.emit({ type: "lost", id: job.id, why });
      return;
    }
    const detail = `job ${job.delivery.id} of '${this.config.queue}' is lost before its start: ${why}`;
    this.#emitError({ code: "NotInFlight", detail }, { isFatal: false });
    this.end(job, GIVE_BACK);
  }

  /** Only the first report of a job counts. `overruled` is the reason for a report that does not come from the main thread. */
  #report(job: HeldJob, report: Report, overruled?: string): void {
    if (job.isReported) return;
    job.isReported = true;
    job.overruled = overruled;
    if (overruled) job.renewal.lose(overruled);
    if (report.route === "ack" && this.#fitsBatch(report.result?.value.text?.length ?? 0, BATCH_RESULT_CHARACTERS_MAX)) {
      job.result = report.result;
      this.#pendingAcks.push(job);
    } else if (report.route === "finish-items" && this.#fitsBatch(Buffer.byteLength(report.result.text ?? ""), BATCH_ITEM_BYTES_MAX)) {
      job.itemResult = report.result;
      this.#pendingAcks.push(job);
    } else if (report.route === "nack" && report.fallback) {
      void this.#reportUnlessOutage(job, report, report.fallback);
    } else {
      void this.#sendReport(job, report, { mayBeDone: false });
    }
  }

  async #reportUnlessOutage(job: HeldJob, failure: Nack, afterOutage: Report): Promise<void> {
    this.#reportsInFlight++;
    // A handler that has timed out may have spent its time waiting for another group than the job's.
    job.hasFallenBack = (await job.renewal.hasMetOutage()) || (failure.isTimeout && (await job.wasGroupAway?.()));
    this.#reportsInFlight--;
    await this.#sendReport(job, job.hasFallenBack ? afterOutage : failure, { mayBeDone: false });
  }

  /** Whether a result stays within its share of a full batch. */
  #fitsBatch(size: number, batchSizeMax: number): boolean {
    return size <= batchSizeMax / Math.min(this.config.concurrency, BATCH_MAX);
  }

  /** Sends a report in a request of its own, through any outage. `mayBeDone` means that a batch may have executed it. */
  async #sendReport(job: HeldJob, report: Report, { mayBeDone }: { mayBeDone: boolean }): Promise<void> {
    this.#reportsInFlight++;
    this.#sendLog(job);
    try {
      const answer = await this.#requestReport(job.delivery.receipt, report);
      job.delayMs = (answer as { delay_ms?: number }).delay_ms;
      this.#settle(job);
    } catch (error) {
      this.#onReportRefused(job, report, error as TrineError, mayBeDone);
    }
    this.#reportsInFlight--;
    this.pump();
  }

  #requestReport(receipt: string, report: Report): Promise<object> {
    const { queue } = this.config;
    if (report.route === "finish-items") {
      const request = { queue, items: [{ receipt, result: report.result }] };
      return this.nodes.call("queue/finish-items", request, { deadline: Infinity, failure: ({ results }) => results[0]?.error });
    }
    // All of a report but these three goes on the wire. Only a nack has the last two, hence the defaults.
    const { route, fallback: _, isTimeout: __, ...fields } = { fallback: undefined, isTimeout: false, ...report };
    // A failure that no code has thrown has no stack. Its traceback is then the whole reason, of which a node keeps only the start.
    const traceback = report.route === "nack" ? { traceback: report.traceback || report.reason } : undefined;
    return this.nodes.call(`queue/${route}`, { queue, receipt, ...fields, ...traceback }, { deadline: Infinity });
  }

  #onReportRefused(job: HeldJob, report: Report, error: TrineError, mayBeDone: boolean): void {
    const { outcome, detail, message } = error;
    if (hasCode(error, "StaleReceipt", "NotInFlight")) {
      // The receipt is void because the job is lost, or because an earlier try of this report has worked.
      const mayHaveWorked = mayBeDone || outcome === "unknown";
      this.#settle(job, mayHaveWorked ? undefined : detail);
      return;
    }
    if (report.route === "decline") {
      job.hasFallenBack = true;
      void this.#sendReport(job, DECLINE_REFUSED, { mayBeDone: outcome === "unknown" });
      return;
    }
    const hasResult = "result" in report;
    if (!hasResult && report.route !== "snooze") {
      this.#settle(job, message);
      return;
    }
    // For example, the result is too large, or the worker has no permission to store it. Another attempt would repeat the work and end
    // the same way, so the job is rejected.
    const reason = `the ${hasResult ? "result" : "snooze"} is refused: ${message}`;
    this.#settle(job, reason);
    // The main thread has its event, and must not get a second one.
    const settled = { ...job, isHandedOver: false };
    const rejection: Report = hasResult ? unstoredResult(message) : { route: "nack", reject: true, reason };
    void this.#sendReport(settled, rejection, { mayBeDone: false });
  }

  /** The report of a job is over. Until now its lease was renewed, so that a report that a silent node holds up is not too late. */
  #settle({ id, renewal, isHandedOver, overruled, hasFallenBack, isWithdrawn, delayMs }: HeldJob, refusal?: string): void {
    renewal.stop();
    if (isHandedOver) this.emit({ type: "reported", id, refusal: overruled ?? refusal, hasFallenBack, isWithdrawn, delayMs });
  }

  /** Copies the fields of the error, because a message between threads would lose them. */
  #emitError({ code, detail, hint }: EventOf<"error">["error"], { isFatal }: { isFatal: boolean }): void {
    this.emit({ type: "error", worker: this.config.worker, error: { code, detail, hint }, isFatal });
  }
}
