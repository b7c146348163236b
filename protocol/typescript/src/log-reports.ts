// Sends the logs of one queue's attempts, from the background thread. Each has a request of its own, for whose answer no job waits.

import { TrineError } from "./errors.js";
import type { Nodes } from "./http.js";
import type { EventOf } from "./messages.js";

/** Batches of acknowledgements can outrun the logs. With so many in flight, the queue takes no further jobs. */
const BACKLOG_MAX = 1_024;
/**
 * If the cluster takes no log for so long, those beyond the backlog are dropped until it takes one again, so that it neither fills the
 * memory nor holds up the jobs.
 */
const STALL_MS = 5_000;
/** How long a worker that stops waits for its last logs. */
const FINISH_MS = 5_000;

interface Listeners {
  onError(error: EventOf<"error">["error"]): void;
  /** `holdsBackJobs` may have become false. */
  onRoom(): void;
}

export class LogReports {
  #inFlight = 0;
  #isStalled = false;
  #stallTimer?: NodeJS.Timeout;
  #onIdle = () => {};
  /** The codes of the errors that the program has got. It gets each only once. */
  readonly #warned = new Set<string>();

  constructor(
    private readonly nodes: Nodes,
    private readonly queue: string,
    private readonly listeners: Listeners,
  ) {}

  get holdsBackJobs(): boolean {
    return this.#inFlight >= BACKLOG_MAX && !this.#isStalled;
  }

  /** Never rejects. */
  async send(receipt: string, log: string): Promise<void> {
    if (this.#inFlight >= BACKLOG_MAX && this.#isStalled) {
      this.#warn("TooManyInFlight", `logs of jobs of '${this.queue}' are dropped, because the cluster does not take them`);
      return;
    }
    this.#inFlight++;
    this.#stallTimer ??= setTimeout(() => this.#onStall(), STALL_MS);
    try {
      await this.nodes.call("queue/report-log", { queue: this.queue, receipt, log });
      this.#isStalled = false;
      this.#stallTimer?.refresh();
    } catch (error) {
      // The other requests of the worker tell of an outage.
      const isRefused = error instanceof TrineError && error.outcome === "refused";
      if (isRefused) this.#warn(error.code, `the log of a job of '${this.queue}' is refused; logs need feature level 7: ${error.detail}`);
    }
    this.#inFlight--;
    if (this.#inFlight === BACKLOG_MAX - 1) this.listeners.onRoom();
    if (this.#inFlight > 0) return;
    clearTimeout(this.#stallTimer);
    this.#stallTimer = undefined;
    this.#onIdle();
  }

  #onStall(): void {
    this.#isStalled = true;
    this.listeners.onRoom();
  }

  /** Gives the logs in flight a while to arrive. */
  finish(): Promise<void> {
    if (this.#inFlight === 0) return Promise.resolve();
    return new Promise((resolve) => {
      this.#onIdle = resolve;
      setTimeout(resolve, FINISH_MS);
    });
  }

  #warn(code: string, detail: string): void {
    if (this.#warned.has(code)) return;
    this.#warned.add(code);
    this.listeners.onError({ code, detail });
  }
}
