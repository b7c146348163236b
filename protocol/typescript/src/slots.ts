// A limited number of slots for calls, and the line in which the others wait.

import { Line } from "./line.js";
import { queueMicrotask } from "./timers.js";

/** Calls at a time, apart from waits. More take turns, so that a burst does not run out of sockets. */
const CALLS_MAX = 128;

/** A call's claim to a slot. */
export interface Turn {
  /** The call has had a slot before. */
  isRepeated: boolean;
  start(): void;
}

export class Slots {
  /** When a call with a slot has last got its answer. */
  servedAt = -Infinity;
  /** The calls that wait for their first slot. */
  readonly #newCalls = new Line<Turn>();
  /**
   * The calls that come back after a pause. Behind a burst of new ones, they would miss their deadlines, and an unfinished send would keep
   * the node from forgetting any later deduplication id.
   */
  readonly #repeatedCalls = new Line<Turn>();
  /** The two lines take turns, so that neither starves. */
  #prefersRepeated = true;
  #running = 0;

  /** Calls `start` once a slot is free. */
  enter(turn: Turn): void {
    if (this.#running === CALLS_MAX) {
      this.#lineOf(turn).add(turn);
      return;
    }
    this.#running++;
    turn.start();
  }

  /** Gives up the slot, or the position in line. */
  leave(turn: Turn): void {
    const wasInLine = this.#lineOf(turn).delete(turn);
    if (wasInLine) return;
    const repeated = this.#repeatedCalls.first;
    const fresh = this.#newCalls.first;
    const next = this.#prefersRepeated ? (repeated ?? fresh) : (fresh ?? repeated);
    if (!next) {
      this.#running--;
      return;
    }
    // The slot passes to the next call. That starts later: if one signal ends many calls, those in line must not be sent in between.
    this.#lineOf(next).delete(next);
    this.#prefersRepeated = !next.isRepeated;
    queueMicrotask(next.start);
  }

  #lineOf({ isRepeated }: Turn): Line<Turn> {
    return isRepeated ? this.#repeatedCalls : this.#newCalls;
  }
}
