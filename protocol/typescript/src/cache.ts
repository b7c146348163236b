// The cache, with values as JSON.

import { checkOptions, ms } from "./check.js";
import { after, left, type Moment, moment } from "./clock.js";
import { GUARDS, type Guards, guards } from "./context.js";
import { hasCode } from "./errors.js";
import type { Abortable, Nodes } from "./http.js";
import { decode, encode } from "./json.js";

/** Behind a balancer, only the end of a wait shows that it has gone to a frozen node. */
const FILL_WAIT_MS = 5_000;
/** How long a fill that has failed holds up its error to pass the fill lease on. */
const PASS_ON_MS = 1_000;

export interface Conditions extends Guards, Abortable {
  /** Only if the key has this version. */
  ifVersion?: string;
  /** Only if the key exists, or only if it does not. */
  ifExists?: boolean;
  /** Waits for a majority, and not only for one node's disk. */
  through?: boolean;
}

export interface Keeping {
  /** The time to live in milliseconds; by default for ever. */
  ttl?: number;
  /** A full cache may evict the value. */
  evictable?: boolean;
}

export interface FillOptions extends Keeping {
  /** After this time another caller computes the value; by default 30,000 ms. */
  lease?: number;
  /** Ends the wait for another caller's value, and for the cluster. */
  signal?: AbortSignal;
}

const CONDITIONS = [...GUARDS, "ifVersion", "ifExists", "through", "signal"];

function conditions(options: Conditions) {
  return { ...guards(options), if_version: options.ifVersion, if_exists: options.ifExists, through: options.through };
}

/** A write whose answer is lost throws with the outcome `unknown`: a repetition could undo a later write, or count twice. */
export class Cache {
  /** @internal */
  constructor(private readonly nodes: Nodes) {}

  async get<T = unknown>(key: string, options?: Abortable): Promise<T | undefined> {
    const entry = await this.entry<T>(key, options);
    return entry?.value;
  }

  /** The value with its version, for `ifVersion`. */
  async entry<T = unknown>(key: string, options?: Abortable): Promise<{ value: T; version: string } | undefined> {
    const { entry } = await this.nodes.call("cache/get", { key }, { signal: options?.signal });
    return entry && { value: decode<T>(entry.value), version: entry.version };
  }

  /** Returns the new version. */
  async set(key: string, value: unknown, options: Conditions & Keeping = {}): Promise<string> {
    checkOptions(options, "cache.set", [...CONDITIONS, "ttl", "evictable"]);
    const request = { key, value: encode(value), ttl_ms: ms(options.ttl), evictable: options.evictable, ...conditions(options) };
    const { version } = await this.nodes.call("cache/put", request, { once: true, signal: options.signal });
    return version;
  }

  async delete(key: string, options: Conditions = {}): Promise<void> {
    checkOptions(options, "cache.delete", CONDITIONS);
    await this.nodes.call("cache/delete", { key, ...conditions(options) }, { once: true, signal: options.signal });
  }

  /** Adds to a counter, and returns the sum. The first addition starts `ttl`. */
  add(key: string, by?: number, options?: Guards & Abortable & { ttl?: number }): Promise<number>;
  add(key: string, by: bigint, options?: Guards & Abortable & { ttl?: number }): Promise<bigint>;
  async add(key: string, by: number | bigint = 1, options: Guards & Abortable & { ttl?: number } = {}): Promise<number | bigint> {
    checkOptions(options, "cache.add", [...GUARDS, "ttl", "signal"]);
    const request = { key, by, ttl_ms: ms(options.ttl), ...guards(options) };
    const { sum } = await this.nodes.call("cache/add", request, { once: true, signal: options.signal });
    return typeof by === "bigint" ? BigInt(sum) : Number(sum);
  }

  /** Returns the value of a key. If it is missing, one caller in the cluster computes it, and the others wait. */
  async getOrFill<T>(key: string, compute: () => T | Promise<T>, options: FillOptions = {}): Promise<T> {
    checkOptions(options, "cache.getOrFill", ["ttl", "evictable", "lease", "signal"]);
    const { lease = 30_000, signal } = options;
    for (;;) {
      const { entry, fill } = await this.nodes.call("cache/fill", { key, lease_ms: ms(lease), wait_ms: FILL_WAIT_MS }, { signal });
      if (entry) return decode(entry.value);
      // Another caller still has the fill lease.
      if (!fill) continue;
      const until = after(moment(), lease);
      try {
        const value = encode(await compute());
        const request = { key, value, fill, ttl_ms: ms(options.ttl), evictable: options.evictable };
        await this.nodes.call("cache/put", request, { signal }).catch((error) => {
          // After a write or a deletion of the key, the value is still right for this caller, who asked before.
          if (!hasCode(error, "StaleFill")) throw error;
        });
        return decode(value);
      } catch (error) {
        await endFillLease(this.nodes, key, until);
        throw error;
      }
    }
  }
}

/** A deletion ends a fill lease, so that the others need not wait for it to expire. The condition spares any value. */
async function endFillLease(nodes: Nodes, key: string, until: Moment): Promise<void> {
  const deadline = Math.min(left(until), PASS_ON_MS);
  if (deadline > 0) await nodes.call("cache/delete", { key, if_exists: false }, { once: true, deadline }).catch(() => {});
}
