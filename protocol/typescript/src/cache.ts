// The calls of the cache, with values as JSON: reads and writes, updates by compare-and-swap, fills that one caller computes, and watches.

import { backOff, pause } from "./call.js";
import { checkOptions, ms, warnOnce } from "./check.js";
import { after, left, moment } from "./clock.js";
import { checkSafeguards, type KeyConditions, keyConditions } from "./conditions.js";
import { GUARDS, type Guards, guards } from "./context.js";
import { hasCode, type TrineError } from "./errors.js";
import { endFillLease } from "./give-back.js";
import type { Abortable, Answer, Nodes } from "./http.js";
import { decode, encode } from "./json.js";
import { Outage } from "./outage.js";
import { Puts } from "./puts.js";

/** Behind a balancer, only the end of a wait shows that it has gone to a frozen node. */
const POLL_MS = 5_000;
/** The first request of a fill waits as briefly as a node allows, so that a silent cluster shows soon. */
const FIRST_FILL_WAIT_MS = 100;
/** The longest pause of an update that has lost a race. */
const CONFLICT_PAUSE_MS_MAX = 1_000;
/** How long a fill that has failed holds up its error to pass the fill lease on. */
const PASS_ON_MS = 1_000;

export interface WriteMode {
  /** Waits for a majority. That is the default, except under a write-back prefix. */
  through?: boolean;
  /**
   * Waits only for one node's disk, which is faster for a key that keeps changing. The key is unavailable while that node is down, and its
   * latest writes are lost with that disk. Excludes `through`.
   */
  writeBack?: boolean;
}

export interface DeleteOptions extends KeyConditions, WriteMode, Guards, Abortable {}

/** Programs may read `ifVersion` from this type as a string, so only `SetOptions` and `DeleteOptions` allow `null`. */
export interface Conditions extends DeleteOptions {
  ifVersion?: string;
}

export interface Keeping {
  /** The time to live in milliseconds; by default for ever. */
  ttl?: number;
  /** A full cache may evict the value. */
  evictable?: boolean;
}

export interface SetOptions extends DeleteOptions, Keeping {
  /**
   * The new value ends when the old one would have: it keeps the time to live, the lock grant of an ephemeral key, and the evictable mark.
   * Excludes `ttl` and `evictable`.
   */
  keepTtl?: boolean;
}

export interface AddOptions extends WriteMode, Guards, Abortable {
  /** The time to live in milliseconds, if the key is missing or has none. */
  ttl?: number;
}

export interface UpdateOptions extends Guards, Abortable {
  /** A new time to live in milliseconds. By default the key keeps its own, as with `keepTtl`. */
  ttl?: number;
  /** Applies if the update creates the key or has a `ttl`. Otherwise the key keeps its mark. */
  evictable?: boolean;
}

export interface FillOptions extends Keeping {
  /** After this time another caller computes the value; by default 30,000 ms. */
  lease?: number;
  /** Ends the wait for another caller's value, and for the cluster. */
  signal?: AbortSignal;
}

const WRITE_OPTIONS = [...GUARDS, "through", "writeBack", "signal"];
const CONDITIONS = [...WRITE_OPTIONS, "ifVersion", "ifExists"];
const SET_OPTIONS = [...CONDITIONS, "ttl", "keepTtl", "evictable"];

function writeOptions(options: WriteMode & Guards) {
  checkSafeguards(options);
  return { ...guards(options), through: options.through, write_back: options.writeBack };
}

/** The object is spelled out, because spreading its parts would take longer than all the rest of a write. */
function putRequest(key: string, data: unknown, options: SetOptions) {
  const value = encode(data);
  checkSafeguards(options);
  const { ttl, keepTtl: keep_ttl, evictable, through, writeBack: write_back } = options;
  const { if_token, if_delivery } = guards(options);
  const { if_version, if_exists } = keyConditions(options);
  return { key, value, ttl_ms: ms(ttl), keep_ttl, evictable, through, write_back, if_token, if_delivery, if_version, if_exists };
}

/** A write whose answer is lost throws with the outcome `unknown`: a repetition could undo a later write, or count twice. */
export class Cache {
  readonly #outage: Outage;
  readonly #puts: Puts;

  /** @internal */
  constructor(private readonly nodes: Nodes) {
    this.#outage = new Outage(nodes);
    this.#puts = new Puts(nodes);
  }

  // An overload without options lets a method be the callback of `map`, which passes an index in their place.
  get<T = unknown>(key: string, options?: Abortable): Promise<T | undefined>;
  get<T = unknown>(key: string): Promise<T | undefined>;
  async get<T = unknown>(key: string, options?: Abortable): Promise<T | undefined> {
    const entry = await this.entry<T>(key, options);
    return entry?.value;
  }

  /** The value with its version, for `ifVersion`. */
  entry<T = unknown>(key: string, options?: Abortable): Promise<{ value: T; version: string } | undefined>;
  entry<T = unknown>(key: string): Promise<{ value: T; version: string } | undefined>;
  async entry<T = unknown>(key: string, options?: Abortable): Promise<{ value: T; version: string } | undefined> {
    const { entry } = await this.nodes.call("cache/get", { key }, { signal: options?.signal });
    return entry && { value: decode<T>(entry.value), version: entry.version };
  }

  /** Returns the new version. To compute the new value from the old one, use `update`. */
  async set(key: string, value: unknown, options: SetOptions = {}): Promise<string> {
    checkOptions(options, "cache.set", SET_OPTIONS);
    return this.#puts.put(putRequest(key, value, options), options.signal);
  }

  /**
   * Replaces the value of a key with what a function makes of it, and returns the new value. A missing key is `undefined`. If another write
   * comes in between, the call pauses and starts over, until it succeeds or its signal aborts. So the function may run several times, and
   * should have no side effects. If it throws, nothing is written.
   *
   * After an error with the outcome `unknown`, the update may have happened, and is not repeated.
   * The pause after a conflict lasts up to a second. If the function returns `undefined`, nothing is written and the call throws.
   */
  async update<T>(key: string, change: (current: T | undefined) => T | Promise<T>, options: UpdateOptions = {}): Promise<T> {
    checkOptions(options, "cache.update", [...GUARDS, "ttl", "evictable", "signal"]);
    checkSafeguards(options);
    if (typeof change !== "function") throw new TypeError("cache.update takes a key, a function, and then the options");
    const { signal } = options;
    for (let conflicts = 0; ; conflicts++) {
      const { entry } = await this.nodes.call("cache/get", { key }, { signal });
      const value = await change(entry && decode<T>(entry.value));
      // A function that changes its argument and forgets to return it would replace the value with null.
      if (value === undefined) throw new TypeError("the function of cache.update has returned undefined; return the new value");

      const keepTtl = entry !== undefined && options.ttl === undefined;
      const evictable = keepTtl ? undefined : options.evictable;
      const put = putRequest(key, value, { ...options, ifVersion: entry?.version, keepTtl, evictable });
      try {
        await this.nodes.call("cache/put", { ...put, content_type: entry?.content_type }, { once: true, signal });
        return decode(put.value);
      } catch (error) {
        const hasLostRace = hasCode(error, "ConditionFailed") && error.outcome === "refused";
        if (!hasLostRace) throw error;
      }
      await pause(backOff(conflicts, CONFLICT_PAUSE_MS_MAX), signal);
    }
  }

  async delete(key: string, options: DeleteOptions = {}): Promise<void> {
    checkOptions(options, "cache.delete", CONDITIONS);
    this.#puts.flush();
    await this.nodes.call(
      "cache/delete",
      { key, ...writeOptions(options), ...keyConditions(options) },
      { once: true, signal: options.signal },
    );
  }

  /**
   * Deletes all keys that begin with a prefix, each by itself, and returns their number. `*` is no wildcard: pass `user:`, not `user:*`.
   * If a prefix that ends in `*` matches nothing, `deletePrefix` emits the warning `TRINE_LITERAL_PREFIX`, once per process.
   */
  async deletePrefix(prefix: string, options: Abortable = {}): Promise<number> {
    checkOptions(options, "cache.deletePrefix", ["signal"]);
    this.#puts.flush();
    const { deleted } = await this.nodes.call("cache/delete-prefix", { prefix }, { once: true, signal: options.signal });
    if (!deleted && prefix.endsWith("*")) {
      warnOnce("TRINE_LITERAL_PREFIX", `trine: no key has the prefix '${prefix}', in which * is no wildcard`);
    }
    return deleted;
  }

  /** Adds to a counter, and returns the sum. The first addition starts `ttl`. */
  add(key: string, by?: number, options?: AddOptions): Promise<number>;
  add(key: string, by: bigint, options?: AddOptions): Promise<bigint>;
  async add(key: string, by: number | bigint = 1, options: AddOptions = {}): Promise<number | bigint> {
    checkOptions(options, "cache.add", [...WRITE_OPTIONS, "ttl"]);
    const request = { key, by, ttl_ms: ms(options.ttl), ...writeOptions(options) };
    this.#puts.flush();
    const { sum } = await this.nodes.call("cache/add", request, { once: true, signal: options.signal });
    return typeof by === "bigint" ? BigInt(sum) : Number(sum);
  }

  /**
   * Returns the value of a key. If it is missing, one caller in the cluster computes it, and the others wait.
   * If the function throws, the next caller computes the value.
   *
   * While the cluster is unavailable, each call runs the function, and stores nothing. It takes about 5 seconds to find that out, after
   * which calls do not wait until the cluster is back. The first time, the process gets the warning `TRINE_OUTAGE`.
   */
  async getOrFill<T>(key: string, compute: () => T | Promise<T>, options: FillOptions = {}): Promise<T> {
    checkOptions(options, "cache.getOrFill", ["ttl", "evictable", "lease", "signal"]);
    const { lease = 30_000, signal } = options;
    signal?.throwIfAborted();
    const { entry, fill } = await this.#claim(key, lease, signal);
    if (entry) return decode(entry.value);
    if (!fill) return decode(encode(await compute()));

    const until = after(moment(), lease);
    const passOn = () => endFillLease(this.nodes, key, Math.min(left(until), PASS_ON_MS));
    try {
      const value = encode(await compute());
      const request = { key, value, fill, ttl_ms: ms(options.ttl), evictable: options.evictable };
      await this.nodes.call("cache/put", request, { signal, deadline: this.#outage.deadline }).catch(async (error) => {
        // After a write or a deletion of the key, the value is still right for this caller, who asked before.
        if (hasCode(error, "StaleFill")) return;
        if (!this.#outage.explains(error, key)) throw error;
        if (!this.#outage.isKnown()) await passOn();
      });
      return decode(value);
    } catch (error) {
      await passOn();
      throw error;
    }
  }

  /** Waits for the value of a key, or for its fill lease. In an outage, the answer has neither. */
  async #claim(key: string, lease: number, signal?: AbortSignal): Promise<Partial<Answer<"cache/fill">>> {
    const outage = this.#outage;
    for (let wait_ms = FIRST_FILL_WAIT_MS; !outage.isKnown(); wait_ms = POLL_MS) {
      let lastError: TrineError | undefined;
      const onTry = (error?: TrineError) => {
        lastError = error;
      };
      try {
        const request = { key, lease_ms: ms(lease), wait_ms };
        const answer = await this.nodes.call("cache/fill", request, { signal, deadline: outage.deadline, onTry });
        // Otherwise another caller still has the fill lease.
        if (answer.entry || answer.fill) return answer;
      } catch (error) {
        // If each caller's signal is shorter than the deadline, only the failed tries tell the next caller of the outage.
        const isOutage = outage.explains(signal?.aborted ? lastError : error, key);
        if (!isOutage || signal?.aborted) throw error;
        break;
      }
    }
    return {};
  }

  /**
   * Yields the keys that begin with a prefix, and again whenever one appears, goes, or is replaced or rewritten. So two lists in a row may
   * be equal. It may skip a state, but never the latest. The prefix is literal, and may have up to 1,000 keys. After the first answer, the
   * watch outlasts any outage.
   */
  async *watchKeys(prefix: string, options: Abortable = {}): AsyncGenerator<string[], void, undefined> {
    checkOptions(options, "cache.watchKeys", ["signal"]);
    const { signal } = options;
    let answer = await this.nodes.call("cache/watch-keys", { prefix }, { signal });
    for (;;) {
      yield answer.keys ?? [];
      const request = { prefix, seen: answer.state, wait_ms: POLL_MS };
      do {
        answer = await this.nodes.call("cache/watch-keys", request, { signal, deadline: Infinity });
      } while (!answer.changed);
    }
  }
}
