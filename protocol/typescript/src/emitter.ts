// Sends the events of one delivery to its job's stream, in their order and with one request in flight.
//
// There is no timer: a batch takes new events until its turn has come. The batches form a chain of promises, so once one has failed, all
// later ones are dropped, and whoever waits for any of them gets that error.
//
// Code outside steps runs again in a replay. Its events are *held* until `steps.ts` can tell whether an earlier run has sent them. A
// part of the job that holds too many *overflows*: it sends them after all, and readers get a `restart` of that part.

import { hasCode, LostError, TrineError } from "./errors.js";
import type { Nodes } from "./http.js";
import { encode } from "./json.js";
import type { QueueReceipt } from "./wire.js";

/** The limits of one request. No single event may be larger either. */
const BATCH_EVENTS_MAX = 256;
const BATCH_BYTES_MAX = 1 << 20;
/** With more than this unsent, `emit` makes its caller wait. A part overflows when it holds this much. */
const BUFFER_EVENTS_MAX = 4_096;
const BUFFER_BYTES_MAX = 4 << 20;
const BUFFERED = Promise.resolve();

export interface EventValue {
  text: string;
  bytes: number;
}

/** A stretch of the handler whose events have the same `step`. */
export interface Part {
  step: string;
  /** Stored steps lie ahead, so an earlier run has probably emitted its events. */
  isReplayed: boolean;
}

/** The part before the job's first step. */
export const FIRST_PART: Part = { step: "", isReplayed: false };

interface Batch {
  events: { step: string; value: { text: string } }[];
  bytes: number;
}

/** What the emitter needs of its attempt. Each function throws if its condition has ended. */
export interface EmitterChecks {
  /** The job takes new events. */
  checkOpen(): void;
  /** A request that has failed is worth repeating. */
  checkPatience(): void;
}

export function encodeEvent(value: unknown): EventValue {
  const { text } = encode(value);
  const bytes = Buffer.byteLength(text);
  if (bytes <= BATCH_BYTES_MAX) return { text, bytes };
  throw new TrineError("TooLarge", "refused", `the event has ${bytes} bytes, and the limit is ${BATCH_BYTES_MAX}: emit it in parts`);
}

/** Keeps the rejection of a promise that nobody awaits from ending the process. */
function mayBeIgnored<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {});
  return promise;
}

export class Emitter {
  /** The last batch, until its request begins. */
  #filling?: Batch;
  /** Settles with the last batch. */
  #allSent = BUFFERED;
  #unsentEvents = 0;
  #unsentBytes = 0;
  /** The events that the cluster has confirmed. By this number it recognizes a repeated request. */
  #sentEvents = 0;
  /** Why an event was dropped. */
  #failure?: { error: unknown };
  /** By the `step` of the events. */
  readonly #held = new Map<string, { values: EventValue[]; bytes: number }>();
  /** The `step` of each part that has overflowed. Its restart has voided its earlier events, so all the rest have to follow. */
  readonly #overflowed = new Set<string>();

  constructor(
    private readonly nodes: Nodes,
    private readonly delivery: QueueReceipt,
    private readonly keepMs: number | undefined,
    private readonly checks: EmitterChecks,
  ) {}

  /** Buffers an event. Resolves at once unless the buffer is full. */
  emit(part: Part, value: EventValue): Promise<void> {
    try {
      this.check();
      this.checks.checkOpen();
    } catch (error) {
      this.#failure ??= { error };
      return mayBeIgnored(Promise.reject(error));
    }
    if (this.holds(part)) this.#hold(part.step, value);
    else this.#append(part.step, value);
    const isFull = this.#unsentEvents > BUFFER_EVENTS_MAX || this.#unsentBytes > BUFFER_BYTES_MAX;
    return isFull ? this.#allSent : BUFFERED;
  }

  /** Whether an event of this part would be held. */
  holds({ step, isReplayed }: Part): boolean {
    return isReplayed && !this.#overflowed.has(step);
  }

  /** Throws if the stream lacks an event of this delivery. */
  check(): void {
    if (this.#failure) throw this.#failure.error;
  }

  hasFailedWith(error: unknown): boolean {
    return this.#failure !== undefined && this.#failure.error === error;
  }

  /** Resolves when the cluster has all events so far, except the held ones. */
  async flush(): Promise<void> {
    this.check();
    await this.#allSent;
  }

  /** Forgets the held events with this `step`, or all of them. */
  dropHeld(step?: string): void {
    if (step === undefined) this.#held.clear();
    else this.#held.delete(step);
  }

  /** Sends the held events with this `step`, or all of them. */
  sendHeld(step?: string): void {
    for (const each of step === undefined ? this.#held.keys() : [step]) {
      for (const value of this.#held.get(each)?.values ?? []) this.#append(each, value);
    }
    this.dropHeld(step);
  }

  #hold(step: string, value: EventValue): void {
    const held = this.#held.get(step) ?? { values: [], bytes: 0 };
    held.values.push(value);
    held.bytes += value.bytes;
    this.#held.set(step, held);
    if (held.values.length < BUFFER_EVENTS_MAX && held.bytes < BUFFER_BYTES_MAX) return;
    this.#overflowed.add(step);
    this.sendHeld(step);
  }

  #append(step: string, { text, bytes }: EventValue): void {
    const last = this.#filling;
    const fits = last && last.events.length < BATCH_EVENTS_MAX && last.bytes + bytes <= BATCH_BYTES_MAX;
    const batch = fits ? last : this.#beginBatch();
    batch.events.push({ step, value: { text } });
    batch.bytes += bytes;
    this.#unsentEvents++;
    this.#unsentBytes += bytes;
  }

  #beginBatch(): Batch {
    const batch: Batch = { events: [], bytes: 0 };
    this.#filling = batch;
    this.#allSent = mayBeIgnored(this.#allSent.then(() => this.#send(batch)));
    return batch;
  }

  async #send(batch: Batch): Promise<void> {
    if (this.#filling === batch) this.#filling = undefined;
    try {
      await this.#request(batch);
    } catch (cause) {
      const isLost = hasCode(cause, "StaleReceipt", "NotInFlight");
      const error = isLost ? new LostError(`a job of '${this.delivery.queue}' is lost: ${cause.detail}`, { cause }) : cause;
      this.#failure ??= { error };
      throw error;
    }
    this.#sentEvents += batch.events.length;
    this.#unsentEvents -= batch.events.length;
    this.#unsentBytes -= batch.bytes;
  }

  /** Repeats the request through outages. A failure would repeat the job's work. */
  async #request({ events }: Batch): Promise<void> {
    const request = { ...this.delivery, events, emitted: this.#sentEvents, keep_ms: this.keepMs };
    const onTry = (lastError?: TrineError) => {
      if (lastError) this.checks.checkPatience();
    };
    await this.nodes.call("queue/emit", request, { deadline: Infinity, onTry });
  }
}
