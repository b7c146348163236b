// Remembers that the cluster is down, for calls that would rather go on without it than wait.
//
// An outage begins when such a call has found no node that serves. It ends when a probe in the background gets any answer, or when no call
// has asked for so long that probing is not worth it.

import { isOfNode } from "./call.js";
import { warnOnce } from "./check.js";
import { now } from "./clock.js";
import { TrineError } from "./errors.js";
import type { Nodes } from "./http.js";
import { patience, sleep } from "./timers.js";

/** Longer than a failover. */
const CALL_MS = 5_000;
const PROBE_MS = 2_000;
const PROBE_PAUSE_MS = 250;
const IDLE_MS = 60_000;

export class Outage {
  #isProbing = false;
  #askedAt = 0;

  constructor(private readonly nodes: Nodes) {}

  /** The deadline of a call that can do without the cluster. */
  get deadline(): number {
    return Math.min(this.nodes.connection.deadline, Math.max(CALL_MS, patience.ms));
  }

  isKnown(): boolean {
    if (this.#isProbing) this.#askedAt = now();
    return this.#isProbing;
  }

  /** Returns whether the error of a request for this key means that the cluster cannot serve it now. If so, an outage may begin. */
  explains(error: unknown, key: string): boolean {
    if (!(error instanceof TrineError) || error.outcome === "refused") return false;
    const hasWrongSettings = this.nodes.isMisdirected || (error.code === "Tls" && !this.nodes.hasReachedNode);
    if (hasWrongSettings) return false;
    warnOnce("TRINE_OUTAGE", `trine: getOrFill goes on without the cache while that is unavailable: ${error.message}`);
    // Other errors, such as `OwnerAway`, may concern only this key.
    if (isOfNode(error) && !this.#isProbing) void this.#probe(key);
    return true;
  }

  async #probe(key: string): Promise<void> {
    this.#isProbing = true;
    this.#askedAt = now();
    const deadline = Math.max(PROBE_MS, patience.ms);
    while (now() < this.#askedAt + IDLE_MS) {
      // The process may exit during this pause.
      await sleep(PROBE_PAUSE_MS, { ref: false });
      const answer = this.nodes.call("cache/get", { key }, { deadline });
      const isDown = await answer.then(() => false, isOfNode);
      if (!isDown) break;
    }
    this.#isProbing = false;
  }
}
