// Takes the jobs of one queue, keeps them, and reports their ends. Runs in the client's own thread, so a handler that blocks the
// event loop costs no job its delivery: neither its own, nor one that arrives meanwhile.

import { type Moment, moment, now } from "./clock.js";
import { hasCode, TrineError } from "./errors.js";
import type { Calling, Nodes, Request } from "./http.js";
import type { News, Report, Taking } from "./messages.js";
import { Renewal } from "./renewal.js";
import type { AckResult, Delivery } from "./wire.js";

const BATCH_MAX = 256;
/** Behind a balancer, only the end of a poll shows that it has gone to a frozen node. */
const WAIT_MS = 2_000;
/** The time between two reports of an outage. */
const COMPLAINT_MS = 4_000;
/** How long acknowledgements wait for those of jobs that have just arrived. Otherwise two small batches would take turns for ever. */
const LINGER_MS = 3;
const GIVE_BACK: Report = { route: "snooze", delay_ms: 0 };

/** A job from its delivery until the main thread has ended it and the cluster has its report. */
export interface Taken {
  id: number;
  receipt: string;
  intake: Intake;
  renewal: Renewal;
  limit?: NodeJS.Timeout;
  isHandedOver?: boolean;
  isReported?: boolean;
  /** Why this thread has reported in place of the main one. */
  overruled?: string;
}

/** The jobs that have a place, by their ids. Those of locks are negative. */
export const taken = new Map<number, Taken>();
/** No job is taken from an overdue timeout until the main thread is heard again. */
export const main = { isBlocked: false };
let lastId = 0;

export class Intake {
  readonly #stopping = new AbortController();
  /** Places that have no job, and for which no request asks. */
  #free: number;
  #acks: Taken[] = [];
  #reports = 0;
  #batches = 0;
  #lingering?: NodeJS.Timeout;
  #complainedAt = -Infinity;
  #isPolling = false;
  #isStopped = false;

  constructor(
    private readonly nodes: Nodes,
    readonly taking: Taking,
    private readonly tell: (news: News) => void,
  ) {
    this.#free = taking.concurrency;
  }

  stop(): void {
    this.#stopping.abort();
  }

  /** The main thread has ended an attempt. */
  end(job: Taken, report: Report): void {
    taken.delete(job.id);
    clearTimeout(job.limit);
    this.#free++;
    this.#stopLingering();
    this.#report(job, report);
  }

  /** The main thread has not ended an attempt long after its timeout, so its event loop is blocked, perhaps for ever. */
  overdue(job: Taken, report: Report, isBlocker: boolean): void {
    main.isBlocked = true;
    this.#report(job, report, "it has timed out");
    // A job may compute for as long as it likes. If it were given back for the timeouts of others, it might never end.
    if (!isBlocker) return;
    for (const other of taken.values()) other.intake.#report(other, GIVE_BACK, "a job that has timed out blocks the event loop");
  }

  /** Starts the requests that are due. */
  pump(): void {
    // With one request at a time that is not full, the batches stay large.
    while (this.#acks.length >= (this.#batches || this.#lingering ? BATCH_MAX : 1)) void this.#acknowledge(this.#acks.splice(0, BATCH_MAX));
    // Acknowledgements that wait will ask for the free places.
    if (!this.#isPolling && !this.#acks.length && this.#wanted()) void this.#poll();
    const isIdle = this.#free === this.taking.concurrency && !this.#acks.length && !this.#batches && !this.#reports;
    if (isIdle && this.#stopping.signal.aborted && !this.#isStopped) {
      this.#isStopped = true;
      this.tell({ is: "stopped", worker: this.taking.worker });
    }
  }

  #wanted(): number {
    return this.#stopping.signal.aborted || main.isBlocked ? 0 : Math.min(this.#free, BATCH_MAX);
  }

  /** Sets places aside for one request, and fills them with the jobs that it brings. */
  async #receive(ask: (fields: Request<"queue/receive">, calling: Calling<unknown>) => Promise<Delivery[]>): Promise<void> {
    const count = this.#wanted();
    let [asked, deliveries] = [moment(), [] as Delivery[]];
    this.#free -= count;
    const onOutage = (error: TrineError) => {
      if (now() - this.#complainedAt < COMPLAINT_MS) return;
      this.#complainedAt = now();
      this.#trouble(error, false);
    };
    try {
      deliveries = await ask(this.#fields(count), { deadline: Infinity, onOutage, onAnswer: (time) => (asked = time) });
    } catch (error) {
      if (error instanceof TrineError) this.#trouble(error, true);
      else if (!this.#stopping.signal.aborted) throw error;
      this.stop();
    }
    this.#free += count - deliveries.length;
    for (const delivery of deliveries) this.#keep(delivery, asked);
    if (!deliveries.length || !this.#acks.length || this.#lingering) return;
    this.#lingering = setTimeout(() => {
      this.#stopLingering();
      this.pump();
    }, LINGER_MS);
  }

  #stopLingering(): void {
    clearTimeout(this.#lingering);
    this.#lingering = undefined;
  }

  #fields(count_max: number): Request<"queue/receive"> {
    const { queue, consumer, visibility } = this.taking;
    return { queue, consumer, count_max, visibility_ms: visibility };
  }

  async #poll(): Promise<void> {
    this.#isPolling = true;
    await this.#receive(async (fields, calling) => {
      const request = { ...fields, wait_ms: WAIT_MS };
      return (await this.nodes.call("queue/receive", request, { ...calling, signal: this.#stopping.signal })).messages;
    });
    this.#isPolling = false;
    this.pump();
  }

  async #acknowledge(jobs: Taken[]): Promise<void> {
    this.#batches++;
    let results: AckResult[] = [];
    let tries = 0;
    await this.#receive(async (fields, receiving) => {
      const receipts = jobs.map((job) => job.receipt);
      const calling = { ...receiving, onTry: () => tries++ };
      try {
        const answer = fields.count_max
          ? await this.nodes.call("queue/ack-and-receive", { ...fields, receipts }, calling)
          : { ...(await this.nodes.call("queue/ack-batch", { queue: fields.queue, receipts }, calling)), messages: [] };
        results = answer.results;
        return answer.messages;
      } catch {
        // Each job gets a request of its own, and the next poll shows whether the worker is refused.
        return [];
      }
    });
    for (const [place, job] of jobs.entries()) {
      const result = results[place];
      if (!result || (result.error && result.error.outcome !== "refused")) void this.#send(job, { route: "ack" }, true);
      else this.#settle(job, tries === 1 ? result.error?.detail : undefined);
    }
    this.#batches--;
    this.pump();
  }

  #keep(delivery: Delivery, asked: Moment): void {
    const { worker, queue } = this.taking;
    const [id, { receipt, visibility_ms = 0 }] = [++lastId, delivery];
    const renewal = new Renewal({
      leaseMs: visibility_ms,
      renew: (calling) => this.nodes.call("queue/extend", { queue, receipt, visibility_ms }, calling),
      onHeld: (until) => {
        if (job.isHandedOver) return this.tell({ is: "held", id, until });
        if (this.#stopping.signal.aborted || main.isBlocked) return this.end(job, GIVE_BACK);
        job.isHandedOver = true;
        this.tell({ is: "job", id, worker, queue, delivery, until });
      },
      onLost: (why) => {
        if (job.isHandedOver) return this.tell({ is: "lost", id, why });
        this.#trouble({ code: "NotInFlight", detail: `job ${delivery.id} of '${queue}' is lost before its start: ${why}` }, false);
        this.end(job, GIVE_BACK);
      },
    });
    const job: Taken = { id, receipt, intake: this, renewal };
    taken.set(id, job);
    if (visibility_ms) renewal.start(asked);
    else {
      this.#trouble({ code: "UnknownCommand", detail: "a node is older than Trine 0.3, which a worker needs" }, true);
      this.stop();
      this.end(job, GIVE_BACK);
    }
  }

  #report(job: Taken, report: Report, overruled?: string): void {
    if (job.isReported) return;
    job.isReported = true;
    job.overruled = overruled;
    if (overruled) job.renewal.lose(overruled);
    if (report.route === "ack" && !report.result) this.#acks.push(job);
    else void this.#send(job, report, false);
  }

  async #send(job: Taken, { route, ...fields }: Report, mayBeDone: boolean): Promise<void> {
    this.#reports++;
    const request = { queue: this.taking.queue, receipt: job.receipt, ...fields };
    try {
      await this.nodes.call(`queue/${route}`, request, { deadline: Infinity });
      this.#settle(job);
    } catch (thrown) {
      const error = thrown as TrineError;
      const isStale = hasCode(thrown, "StaleReceipt", "NotInFlight");
      if (isStale) this.#settle(job, mayBeDone || error.outcome === "unknown" ? undefined : error.detail);
      else if (route === "nack" || !("result" in fields || route === "snooze")) this.#settle(job, error.message);
      else {
        // Such as a result that is too large or lacks its grant. Another attempt would repeat the work, and end the same way.
        const reason = `the ${route === "ack" ? "result" : "snooze"} is refused: ${error.message}`;
        this.#settle(job, reason);
        void this.#send({ ...job, isHandedOver: false }, { route: "nack", reject: true, reason }, false);
      }
    }
    this.#reports--;
    this.pump();
  }

  #settle({ id, renewal, isHandedOver, overruled }: Taken, refusal?: string): void {
    renewal.stop();
    if (isHandedOver) this.tell({ is: "reported", id, refusal: overruled ?? refusal });
  }

  #trouble({ code, detail }: { code: string; detail: string }, isFatal: boolean): void {
    this.tell({ is: "trouble", worker: this.taking.worker, error: { code, detail }, isFatal });
  }
}
