// The copies that the client-side cache has from one stream, and whether they are valid. `link.ts` does the I/O.
//
// Before a write is answered, the node sends a *notice* that makes this client drop its copy, or waits until the client's lease has
// expired. protocol/docs/cache.md has the rules:
//
// - A copy is valid only until its group's lease expires, counted from before the request for the lease was sent.
// - A lease that has ended stays ended. Only a value that was requested afterwards begins another one.
// - A value is kept only if no notice about its key or a whole group has arrived since it was requested.
// - The copies stay within the given size. When room is needed, one that was read since the last time gets a second chance.

import { after, left, type Moment, moment } from "./clock.js";
import { decode } from "./json.js";
import { bytesOf } from "./tree.js";
import type { Entry } from "./wire.js";

/** The share of a lease that counts as certain. The rest is for clocks that run at different rates. */
const CERTAIN = 0.99;
/** The wall clock is read in whole milliseconds. */
const CLOCK_STEP_MS = 1;
/** The memory of a copy beyond its key and its value. */
const COPY_BYTES = 300;
/** To find its oldest item, a `Map` skips all places of removed ones. So an eviction makes room for more than one copy. */
const FILLED_AFTER_EVICTION = 0.98;
/** A node's full cache evicts what seems unread. So a copy is reported to the node at its first read, and again after this time. */
const REPORT_MS = 5_000;
/** The keys of one report. */
const REPORTED_KEYS_MAX = 256;

export interface GivenLease {
  group: number;
  number: number | bigint;
  lease_ms: number;
}

export interface Lease {
  group: number;
  number: number | bigint;
  /** Is absent once the lease has ended. */
  until?: Moment;
  /** A copy was looked up since the last renewal. */
  isUsed: boolean;
}

export interface Copy {
  /** Is absent if the key is. Readers get clones of the value. */
  entry?: { value: unknown; version: string };
  lease: Lease;
  bytes: number;
  isUsed: boolean;
  reportAt: number;
}

/** A request for a copy. */
export interface Fetch {
  key: string;
  asked: Moment;
}

export interface Report {
  group: number;
  keys: string[];
  found: number;
  missing: number;
}

export class Copies {
  bytes = 0;
  /** The oldest come first. */
  readonly #copies = new Map<string, Copy>();
  readonly #leases = new Map<number, Lease>();
  /** The fetches whose answers may still be kept. A key has one at a time. */
  readonly #keepable = new Map<string, Fetch>();
  readonly #toReport = new Map<number, string[]>();
  #found = 0;
  #missing = 0;

  constructor(private readonly bytesMax: number) {}

  get count(): number {
    return this.#copies.size;
  }

  /** The copy of a key, if it is valid. The clocks are read after the lookup, because the process may be suspended in between. */
  read(key: string): Copy | undefined {
    const copy = this.#copies.get(key);
    const until = copy?.lease.until;
    if (!copy || !until) return undefined;
    copy.isUsed = true;
    copy.lease.isUsed = true;
    if (left(until) <= 0) return undefined;
    if (copy.entry) this.#found++;
    else this.#missing++;
    // The end of the lease is close enough to the present.
    if (until[0] >= copy.reportAt && this.#report(key, copy.lease.group)) copy.reportAt = until[0] + REPORT_MS;
    return copy;
  }

  /** Call this before the request is sent, and `finish` when it has ended. */
  ask(key: string): Fetch {
    const fetch = { key, asked: moment() };
    this.#keepable.set(key, fetch);
    return fetch;
  }

  finish(fetch: Fetch, answer?: { entry?: Entry; lease?: GivenLease }): void {
    // A notice may overtake the value that it is about. No further one would come for that value, so `drop` has taken the fetch out.
    if (this.#keepable.get(fetch.key) !== fetch) return;
    this.#keepable.delete(fetch.key);
    const lease = answer?.lease && this.#takeLease(answer.lease, fetch.asked);
    if (lease) this.#store(fetch.key, answer.entry, lease);
  }

  /** Acts on a notice, which may be confirmed only afterwards. Without keys, it is about the whole group. */
  drop(group: number, keys: string[]): void {
    if (keys.length === 0) {
      this.#endLease(group);
      this.#keepable.clear();
    }
    for (const key of keys) {
      this.#keepable.delete(key);
      this.#remove(key);
    }
  }

  clear(): void {
    for (const group of this.#leases.keys()) this.drop(group, []);
    this.#keepable.clear();
    this.#copies.clear();
    this.bytes = 0;
  }

  /** Takes the leases that were used since the last call. */
  takeUsedLeases(): Lease[] {
    const used = [...this.#leases.values()].filter(({ isUsed }) => isUsed);
    for (const lease of used) lease.isUsed = false;
    return used;
  }

  /** An answer prolongs only the lease that it was asked for, which a notice may have ended meanwhile. */
  renewed(lease: Lease, asked: Moment, given?: GivenLease): void {
    if (this.#leases.get(lease.group) !== lease) return;
    if (given?.number === lease.number) prolong(lease, asked, given);
    else this.#endLease(lease.group);
  }

  /** Takes the keys in use that the node has not heard of lately. The first report has the counts of all reads. */
  takeReports(): Report[] {
    const reports = Array.from(this.#toReport, ([group, keys]) => ({ group, keys, found: 0, missing: 0 }));
    if (this.#found + this.#missing > 0) reports[0] = { group: 0, keys: [], ...reports[0], found: this.#found, missing: this.#missing };
    this.#toReport.clear();
    this.#found = 0;
    this.#missing = 0;
    return reports;
  }

  /** Returns false if the next report is full. */
  #report(key: string, group: number): boolean {
    const keys = this.#toReport.get(group) ?? [];
    if (keys.length === REPORTED_KEYS_MAX) return false;
    keys.push(key);
    this.#toReport.set(group, keys);
    return true;
  }

  /** Returns nothing if a newer lease is known. */
  #takeLease(given: GivenLease, asked: Moment): Lease | undefined {
    const { group, number } = given;
    let lease = this.#leases.get(group);
    if (lease && lease.number > number) return undefined;
    if (lease?.number !== number) {
      this.#endLease(group);
      lease = { group, number, isUsed: true };
      this.#leases.set(group, lease);
    }
    prolong(lease, asked, given);
    return lease;
  }

  /** The copies of the lease stay until they are replaced, or room is needed. */
  #endLease(group: number): void {
    const lease = this.#leases.get(group);
    if (lease) lease.until = undefined;
    this.#leases.delete(group);
  }

  #store(key: string, stored: Entry | undefined, lease: Lease): void {
    this.#remove(key);
    let entry: Copy["entry"];
    try {
      entry = stored && { value: decode(stored.value), version: stored.version };
    } catch {
      // The value is not JSON. Its reader gets that error from the answer.
      return;
    }
    const bytes = COPY_BYTES + bytesOf(key) + bytesOf(entry?.value);
    if (bytes > this.bytesMax) return;
    if (this.bytes + bytes > this.bytesMax) this.#shrinkTo(FILLED_AFTER_EVICTION * (this.bytesMax - bytes));
    this.#add(key, { entry, lease, bytes, isUsed: false, reportAt: 0 });
  }

  #shrinkTo(bytes: number): void {
    for (const [key, copy] of this.#copies) {
      if (this.bytes <= bytes) return;
      const getsSecondChance = copy.isUsed && copy.lease.until;
      this.#remove(key);
      if (getsSecondChance) this.#add(key, { ...copy, isUsed: false });
    }
  }

  #add(key: string, copy: Copy): void {
    this.#copies.set(key, copy);
    this.bytes += copy.bytes;
  }

  #remove(key: string): void {
    this.bytes -= this.#copies.get(key)?.bytes ?? 0;
    this.#copies.delete(key);
  }
}

function prolong(lease: Lease, asked: Moment, { lease_ms }: GivenLease): void {
  const until = after(asked, CERTAIN * lease_ms - CLOCK_STEP_MS);
  // Answers come in any order.
  if (!lease.until || until[0] > lease.until[0]) lease.until = until;
}
