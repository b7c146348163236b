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

  /** Removes the first item, which may be added again. */
  shift(): T | undefined {
    const { first } = this;
    if (first !== undefined) this.#members.delete(this.#front.pop() as T);
    return first;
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

/** Has a line for each subject, and takes one item from each in turn. */
export class FairLine<T extends { subject: string }> {
  readonly #lines = new Map<string, Line<T>>();
  /** The keys of `#lines`, in the order of their turns. A subject whose items have all left early stays until its turn. */
  readonly #subjects = new Line<string>();

  add(item: T): void {
    let line = this.#lines.get(item.subject);
    if (!line) {
      line = new Line();
      this.#lines.set(item.subject, line);
      this.#subjects.add(item.subject);
    }
    line.add(item);
  }

  /** Returns whether the item was in line. */
  delete(item: T): boolean {
    return this.#lines.get(item.subject)?.delete(item) ?? false;
  }

  shift(): T | undefined {
    for (;;) {
      const subject = this.#subjects.shift();
      if (subject === undefined) return undefined;
      const line = this.#lines.get(subject) as Line<T>;
      const item = line.shift();
      if (line.first) this.#subjects.add(subject);
      else this.#lines.delete(subject);
      if (item) return item;
    }
  }
}
