// A waiting line that items may leave early, such as calls that are aborted while they wait for a slot.
//
// It consists of two stacks. New items go onto the back one, which is reversed to become the front one whenever that is empty.

/** First in, first out. A `Set` would take time in proportion to its removals to find its first item, which stalls a long line. */
export class Line<T> {
  /** The oldest items, in reverse order. */
  #front: T[] = [];
  #back: T[] = [];
  /** An item that leaves early stays in the lists until its turn. */
  readonly #members = new Set<T>();

  /** An item that has left early must not be added again. */
  add(item: T): void {
    this.#members.add(item);
    this.#back.push(item);
  }

  /** Returns whether the item was in the line. */
  delete(item: T): boolean {
    return this.#members.delete(item);
  }

  get first(): T | undefined {
    for (;;) {
      if (this.#front.length === 0) {
        if (this.#back.length === 0) return undefined;
        this.#front = this.#back.reverse();
        this.#back = [];
      }
      const oldest = this.#front.at(-1) as T;
      if (this.#members.has(oldest)) return oldest;
      this.#front.pop();
    }
  }
}
