// A limited number of slots for calls, and the line in which the others wait.

import { FairLine } from "./line.js";
import { queueMicrotask } from "./timers.js";

/** Calls at a time, apart from waits. More take turns, so that a burst does not run out of sockets. */
const CALLS_MAX = 128;

/** A call's claim to a slot. */
export interface Turn {
  /** The call has had a slot before. */
  isRepeated: boolean;
  /** The queue or topic of a send, and otherwise empty. Subjects take turns, so that a flood to one does not hold up the others. */
  subject: string;
  start(): void;
}

export class Slots {
  /** When a call with a slot has last got its answer. */
  servedAt = -Infinity;
  /** The calls that wait for their first slot. */
  readonly #newCalls = new FairLine<Turn>();
  /**
   * The calls that come back after a pause. Behind a burst of new ones, they would miss their deadlines, and an unfinished send would keep
   * the node from forgetting any later deduplication id.
   */
  readonly #repeatedCalls = new FairLine<Turn>();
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
    const repeated = this.#repeatedCalls;
    const fresh = this.#newCalls;
    const next = this.#prefersRepeated ? (repeated.shift() ?? fresh.shift()) : (fresh.shift() ?? repeated.shift());
    if (!next) {
      this.#running--;
      return;
    }
    // The slot passes to the next call. That starts later: if one signal ends many calls, those in line must not be sent in between.
    this.#prefersRepeated = !next.isRepeated;
    queueMicrotask(next.start);
  }

  #lineOf({ isRepeated }: Turn): FairLine<Turn> {
    return isRepeated ? this.#repeatedCalls : this.#newCalls;
  }
}
