// The deduplication ids that the client makes up, so that it can repeat a send: `trine:seq:STREAM:NUMBER:FLOOR:NONCE`.
//
// A group remembers a limited number of ids. So each id tells the node the lowest number of its stream that may still be repeated, and the
// node forgets those below. It also refuses a late copy of them, so an id must never be sent after its send has been closed.

import { randomBytes, randomUUID } from "node:crypto";
import { after, left, type Moment, moment } from "./clock.js";
import { Line } from "./line.js";
import { setTimeout } from "./timers.js";

/** A stream is not used after such a pause. Clones of a process from one snapshot would otherwise make the node forget each other's ids. */
const IDLE_MS = 1_000;

interface Stream {
  name: string;
  nextNumber: number;
  /** The first number of each send that is open. */
  open: Line<number>;
  /** Is set while no send is open. */
  expires?: Moment;
}

/** The ids of one request. `close` says that no further try will be sent. */
export interface OpenIds {
  /** The first id can also stand for those of a whole batch. */
  at(index: number): string;
  close(): void;
}

function hex(value: number, digits: number): string {
  return value.toString(16).padStart(digits, "0");
}

function hasExpired({ expires }: Stream): boolean {
  return expires !== undefined && left(expires) <= 0;
}

export class DedupIds {
  readonly #streams = new Map<string, Stream>();
  #isSweepDue = false;

  /** Reserves `count` ids for a request that is about to be sent. */
  open(queue: string, count: number): OpenIds {
    const stream = this.#streamOf(queue);
    const first = stream.nextNumber;
    stream.nextNumber += count;
    stream.open.add(first);
    stream.expires = undefined;
    const floor = hex(stream.open.first ?? first, 12);
    // Node.js takes the randomness for this from a pool, which is much faster than `randomBytes`.
    const nonce = randomUUID().slice(0, 8);
    return {
      at: (index) => `trine:seq:${stream.name}:${hex(first + index, 12)}:${floor}:${nonce}`,
      close: () => this.#close(stream, first),
    };
  }

  #streamOf(queue: string): Stream {
    const known = this.#streams.get(queue);
    if (known && !hasExpired(known)) return known;
    const stream: Stream = { name: randomBytes(8).toString("hex"), nextNumber: 0, open: new Line() };
    this.#streams.set(queue, stream);
    return stream;
  }

  #close(stream: Stream, first: number): void {
    stream.open.delete(first);
    if (stream.open.first !== undefined) return;
    stream.expires = after(moment(), IDLE_MS);
    this.#sweepLater();
  }

  #sweepLater(): void {
    if (this.#isSweepDue) return;
    this.#isSweepDue = true;
    setTimeout(() => this.#dropIdleStreams(), IDLE_MS).unref();
  }

  #dropIdleStreams(): void {
    this.#isSweepDue = false;
    for (const [queue, stream] of this.#streams) {
      if (hasExpired(stream)) {
        this.#streams.delete(queue);
      } else if (stream.expires) {
        this.#sweepLater();
      }
    }
  }
}
