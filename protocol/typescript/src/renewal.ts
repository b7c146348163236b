// Keeps one lease, of a delivery or of a lock. Runs in the client's own thread.

import { after, left, type Moment, moment } from "./clock.js";
import { TrineError } from "./errors.js";
import type { Calling } from "./http.js";

/** The share of a lease that counts as certain. The rest is for clocks that differ, and for the holder to stop. */
const CERTAIN = 0.9;
/** A holder also learns of a cancel or a forced release by a renewal. */
const INTERVAL_MS_MAX = 2_000;

/** Timers stand still while the machine sleeps, so the clocks are read this often. */
const LOOK_MS = 200;
const TOO_LATE = "no node has renewed it in time";

const at = (time: Moment, call: () => void) => setTimeout(call, Math.max(Math.ceil(left(time)), 0));

/** The end of each lease that is held. */
const ends = new Map<Renewal, Moment>();
setInterval(() => {
  for (const [renewal, until] of ends) if (left(until) <= 0) renewal.lose(TOO_LATE);
}, LOOK_MS);

export interface Renewing {
  leaseMs: number;
  renew(calling: Calling<unknown>): Promise<unknown>;
  /** The lease is certain until then. The first call comes before the holder may begin. */
  onHeld(until: Moment): void;
  onLost(why: string): void;
}

export class Renewal {
  #next?: NodeJS.Timeout;
  #end?: NodeJS.Timeout;
  #asking?: AbortController;
  #isOver = false;

  constructor(private readonly of: Renewing) {}

  /** `asked` is the time before the request that has won the lease. After a long wait, only a renewal tells how long it lasts. */
  start(asked: Moment): void {
    if (left(after(asked, this.of.leaseMs / 3)) > 0) this.#held(asked);
    else void this.#renew(undefined);
  }

  stop(): void {
    this.#isOver = true;
    ends.delete(this);
    clearTimeout(this.#next);
    clearTimeout(this.#end);
    this.#asking?.abort();
  }

  lose(why: string): void {
    if (this.#isOver) return;
    this.stop();
    this.of.onLost(why);
  }

  #held(asked: Moment): void {
    const until = after(asked, CERTAIN * this.of.leaseMs);
    ends.set(this, until);
    clearTimeout(this.#end);
    this.#next = at(after(asked, Math.min(this.of.leaseMs / 3, INTERVAL_MS_MAX)), () => this.#renew(until));
    this.of.onHeld(until);
  }

  async #renew(until: Moment | undefined): Promise<void> {
    const { leaseMs } = this.of;
    this.#end = at(until ?? after(moment(), leaseMs), () => this.lose(TOO_LATE));
    this.#asking = new AbortController();
    // A silent node must leave time for another.
    const overlapMs = leaseMs / 12;
    let asked = moment();
    try {
      await this.of.renew({ deadline: Infinity, overlapMs, signal: this.#asking.signal, onAnswer: (time) => (asked = time) });
      if (!this.#isOver) this.#held(asked);
    } catch (error) {
      this.lose(error instanceof TrineError ? error.message : String(error));
    }
  }
}
