// Keeps one lease, of a delivery or of a lock. Runs in the client's own thread.

import { TrineError } from "./errors.js";
import { type Calling, now } from "./http.js";

/** The share of a lease that counts as certain. The rest is for clocks that differ, and for the holder to stop. */
const CERTAIN = 0.9;
/** A holder also learns of a cancel or a forced release by a renewal. */
const INTERVAL_MS_MAX = 2_000;

const at = (time: number, call: () => void) => setTimeout(call, Math.max(time - now(), 0));

export interface Renewing {
  leaseMs: number;
  renew(calling: Calling<unknown>): Promise<unknown>;
  /** The lease is certain until then. The first call comes before the holder may begin. */
  onHeld(until: number): void;
  onLost(why: string): void;
}

export class Renewal {
  #next?: NodeJS.Timeout;
  #end?: NodeJS.Timeout;
  #asking?: AbortController;
  #isOver = false;

  constructor(private readonly of: Renewing) {}

  /** `asked` is the time before the request that has won the lease. After a long wait, only a renewal tells how long it lasts. */
  start(asked: number): void {
    if (now() - asked < this.of.leaseMs / 3) this.#held(asked);
    else void this.#renew(undefined);
  }

  stop(): void {
    this.#isOver = true;
    clearTimeout(this.#next);
    clearTimeout(this.#end);
    this.#asking?.abort();
  }

  lose(why: string): void {
    if (this.#isOver) return;
    this.stop();
    this.of.onLost(why);
  }

  #held(asked: number): void {
    const until = asked + CERTAIN * this.of.leaseMs;
    clearTimeout(this.#end);
    this.#next = at(asked + Math.min(this.of.leaseMs / 3, INTERVAL_MS_MAX), () => this.#renew(until));
    this.of.onHeld(until);
  }

  async #renew(until: number | undefined): Promise<void> {
    const { leaseMs } = this.of;
    this.#end = at(until ?? now() + leaseMs, () => this.lose("no node has renewed it in time"));
    this.#asking = new AbortController();
    // A silent node must leave time for another.
    const tryMs = Math.min(Math.max(leaseMs / 4, 250), 6_000);
    let asked = 0;
    try {
      await this.of.renew({ deadline: Infinity, tryMs, signal: this.#asking.signal, onTry: () => (asked = now()) });
      if (!this.#isOver) this.#held(asked);
    } catch (error) {
      this.lose(error instanceof TrineError ? error.message : String(error));
    }
  }
}
