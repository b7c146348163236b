// Renews one lease, of a delivery or of a lock. Runs in the background thread.
//
// The client counts a lease from before it has sent the request, and the cluster from when it executes that request. So the holder is told
// of a loss before the cluster can give the job or the lock to somebody else.

import { AWAY_MS, isOfNode } from "./call.js";
import { after, left, type Moment, moment } from "./clock.js";
import { TrineError } from "./errors.js";
import type { CallOptions } from "./http.js";
import { TOO_LATE } from "./lease.js";

/** The share of a lease that counts as certain. The rest is for clocks that differ, and for the holder to stop. */
const CERTAIN = 0.9;
/** A holder also learns of a cancel or a forced release by a renewal. */
const INTERVAL_MS_MAX = 2_000;
/** Timers stand still while the machine sleeps, so the clocks are read this often. */
const CLOCK_POLL_MS = 200;

function runAt(time: Moment, callback: () => void): NodeJS.Timeout {
  const delayMs = Math.max(Math.ceil(left(time)), 0);
  return setTimeout(callback, delayMs);
}

/** The end of each lease that is held. */
const leaseEnds = new Map<Renewal, Moment>();

function checkLeases(): void {
  for (const [renewal, until] of leaseEnds) {
    if (left(until) <= 0) renewal.lose(TOO_LATE);
    else renewal.scheduleRenewal(until);
  }
}

// The port of the background thread keeps that alive.
setInterval(checkLeases, CLOCK_POLL_MS).unref();

export interface Renewable {
  leaseMs: number;
  renew(options: CallOptions<unknown>): Promise<unknown>;
  /** The lease is certain until then. The first call comes before the holder may begin. */
  onHeld(until: Moment): void;
  /** No node has served a renewal for `AWAY_MS`, and the lease is still certain. */
  onUnserved?(): void;
  onLost(why: string): void;
}

export class Renewal {
  /** Is set once a renewal has failed for longer than a failover takes. */
  #wasLate = false;
  /** The time of the next renewal, until that has a timer. */
  #renewAt?: Moment;
  /** Starts the next renewal. */
  #renewTimer?: NodeJS.Timeout;
  /** Loses the lease if the renewal in flight comes too late. */
  #expiryTimer?: NodeJS.Timeout;
  #inFlight?: AbortController;
  #isOver = false;

  constructor(private readonly lease: Renewable) {}

  /** `asked` is the time before the request that has won the lease. */
  start(asked: Moment): void {
    const isRecent = left(after(asked, this.lease.leaseMs / 3)) > 0;
    if (isRecent) {
      this.#confirm(asked);
    } else {
      // The lease may have begun at any time of a long wait. Only a renewal tells how long it lasts.
      void this.#renew(undefined);
    }
  }

  stop(): void {
    this.#isOver = true;
    leaseEnds.delete(this);
    clearTimeout(this.#renewTimer);
    clearTimeout(this.#expiryTimer);
    this.#inFlight?.abort();
  }

  lose(why: string): void {
    if (this.#isOver) return;
    this.stop();
    this.lease.onLost(why);
  }

  /** Whether the cluster was away during this lease, or is now. */
  async hasMetOutage(): Promise<boolean> {
    if (this.#wasLate) return true;
    try {
      await this.lease.renew({ deadline: AWAY_MS });
      return false;
    } catch (error) {
      return error instanceof TrineError && isOfNode(error);
    }
  }

  /** Sets the timer of the next renewal, unless that has one or is in flight. `until` is the end of the lease. */
  scheduleRenewal(until: Moment): void {
    if (!this.#renewAt) return;
    this.#renewTimer = runAt(this.#renewAt, () => this.#renew(until));
    this.#renewAt = undefined;
  }

  /** The cluster has started the lease at some time after `asked`. */
  #confirm(asked: Moment): void {
    const { leaseMs } = this.lease;
    const until = after(asked, CERTAIN * leaseMs);
    leaseEnds.set(this, until);
    clearTimeout(this.#expiryTimer);
    const intervalMs = Math.min(leaseMs / 3, INTERVAL_MS_MAX);
    this.#renewAt = after(asked, intervalMs);
    // A timer for each job is costly, and most jobs end within moments. So a long lease gets its timer only from `checkLeases`.
    if (intervalMs < INTERVAL_MS_MAX) this.scheduleRenewal(until);
    this.lease.onHeld(until);
  }

  /** `until` is the end of the lease, if that is known. */
  async #renew(until: Moment | undefined): Promise<void> {
    const { leaseMs } = this.lease;
    const giveUpAt = until ?? after(moment(), leaseMs);
    this.#expiryTimer = runAt(giveUpAt, () => this.lose(TOO_LATE));
    this.#inFlight = new AbortController();
    // A process that was frozen until the end of the lease has learned nothing about the cluster.
    const awayTimer = setTimeout(() => {
      if (until && left(until) > 0) this.lease.onUnserved?.();
    }, AWAY_MS);
    let asked = moment();
    try {
      await this.lease.renew({
        deadline: Infinity,
        // A silent node must leave time for another.
        overlapMs: leaseMs / 12,
        signal: this.#inFlight.signal,
        onOutage: () => {
          this.#wasLate = true;
        },
        onAnswer: (time) => {
          asked = time;
        },
      });
      if (!this.#isOver) this.#confirm(asked);
    } catch (error) {
      this.lose(error instanceof TrineError ? error.message : String(error));
    } finally {
      clearTimeout(awayTimer);
    }
  }
}
