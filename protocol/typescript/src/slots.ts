// A limited number of slots for calls, and the line in which the others wait.

import { FairLine } from "./line.js";
import { queueMicrotask } from "./timers.js";

/** Limits the calls at a time, apart from waits. More take turns, so that a burst neither swamps a node nor runs out of sockets. */
const SLOTS_MAX = 128;

/** A call's claim to a slot. */
export interface Turn {
  /** The call has had a slot before. */
  isRepeated: boolean;
  /** The queue or topic of a send, and otherwise empty. Subjects take turns, so that a flood to one does not hold up the others. */
  subject: string;
  /** A batch takes several slots. It starts as soon as one is free. */
  slots: number;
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
  #taken = 0;

  /** Calls `start` once a slot is free. */
  enter(turn: Turn): void {
    if (this.#taken >= SLOTS_MAX) {
      this.#lineOf(turn).add(turn);
      return;
    }
    this.#taken += turn.slots;
    turn.start();
  }

  /** Gives up the slot, or the position in line. */
  leave(turn: Turn): void {
    const wasInLine = this.#lineOf(turn).delete(turn);
    if (wasInLine) return;
    this.#taken -= turn.slots;
    const repeated = this.#repeatedCalls;
    const fresh = this.#newCalls;
    while (this.#taken < SLOTS_MAX) {
      const next = this.#prefersRepeated ? (repeated.shift() ?? fresh.shift()) : (fresh.shift() ?? repeated.shift());
      if (!next) return;
      this.#taken += next.slots;
      this.#prefersRepeated = !next.isRepeated;
      // The next call starts later: if one signal ends many calls, those in line must not be sent in between.
      queueMicrotask(next.start);
    }
  }

  #lineOf({ isRepeated }: Turn): FairLine<Turn> {
    return isRepeated ? this.#repeatedCalls : this.#newCalls;
  }
}
