// The client-side cache: reads from copies in this process, which need no request and are never stale.
//
// `copies.ts` decides whether a copy is valid, and `link.ts` talks to the node. Whenever there is no copy to be had, the read is an
// ordinary one, which also reports any error.

import { listen } from "./call.js";
import { now } from "./clock.js";
import type { Copy } from "./copies.js";
import type { Abortable, Nodes } from "./http.js";
import { decode } from "./json.js";
import { Link } from "./link.js";
import { setImmediate } from "./timers.js";
import { clone } from "./tree.js";
import type { Got } from "./wire.js";

/** A hit awaits nothing. After this time the event loop gets a turn, so that a loop of reads does not hold up notices and renewals. */
const TURN_MS = 2;
/** The least time between two attempts to open a link. */
const REOPEN_MS = 250;

export interface NearStats {
  /** The reads that were answered from a copy. */
  hits: number;
  /** The reads that found no valid copy. */
  misses: number;
  copies: number;
  /** The memory of the copies, as an estimate. */
  bytes: number;
}

type Versioned<T> = { value: T; version: string };

/** Stops waiting when the signal aborts. The work goes on, because other reads may share it. */
function unlessAborted<T>(work: Promise<T>, signal?: AbortSignal): Promise<T> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const unlisten = listen(signal, () => reject(signal.reason));
    void work.then(resolve, reject).finally(unlisten);
  });
}

/**
 * Reads the cache from copies in this process. A read sees every write that was answered before it began.
 *
 * A write waits until this process has dropped its copy, which takes up to 400 ms while the event loop is blocked. Without the permission
 * `cache:copy`, or behind a proxy that passes no upgrades on, each read goes to a node.
 */
export class Near {
  #link?: Link;
  #opening?: Promise<void>;
  #openedAt = -Infinity;
  /** The request for a copy that is under way, by its key. */
  readonly #fetches = new Map<string, Promise<Got | undefined>>();
  /** Is set from a hit until the event loop has turned. */
  #turn?: { began: number; ended: Promise<void> };
  #hits = 0;
  #misses = 0;

  /** @internal */
  constructor(
    private readonly nodes: Nodes,
    private readonly bytesMax: number,
  ) {}

  get stats(): NearStats {
    const { count = 0, bytes = 0 } = this.#link?.copies ?? {};
    return { hits: this.#hits, misses: this.#misses, copies: count, bytes };
  }

  // An overload without options lets a method be the callback of `map`, which passes an index in their place.
  /** Each call gets a value of its own, which it may change. The absence of a key is kept like a value. */
  get<T = unknown>(key: string, options?: Abortable): Promise<T | undefined>;
  get<T = unknown>(key: string): Promise<T | undefined>;
  async get<T = unknown>(key: string, options?: Abortable): Promise<T | undefined> {
    const found = this.#read(key, options?.signal);
    return (found instanceof Promise ? await found : found)?.value as T | undefined;
  }

  /** The value with its version, for `ifVersion`. */
  entry<T = unknown>(key: string, options?: Abortable): Promise<{ value: T; version: string } | undefined>;
  entry<T = unknown>(key: string): Promise<{ value: T; version: string } | undefined>;
  async entry<T = unknown>(key: string, options?: Abortable): Promise<{ value: T; version: string } | undefined> {
    return this.#read(key, options?.signal) as Promise<Versioned<T> | undefined>;
  }

  #read(key: string, signal?: AbortSignal): Versioned<unknown> | undefined | Promise<Versioned<unknown> | undefined> {
    signal?.throwIfAborted();
    const copy = this.#link?.copies.read(key);
    if (!copy) return this.#miss(key, signal);
    this.#hits++;
    this.#link?.renewSoon();
    this.#turn ??= this.#beginTurn();
    if (now() - this.#turn.began < TURN_MS) return entryOf(copy);
    return this.#turn.ended.then(() => entryOf(copy));
  }

  #beginTurn() {
    const ended = new Promise<void>((resolve) => {
      setImmediate(() => {
        this.#turn = undefined;
        resolve();
      });
    });
    return { began: now(), ended };
  }

  async #miss(key: string, signal?: AbortSignal): Promise<Versioned<unknown> | undefined> {
    this.#misses++;
    const began = this.nodes.clock.now();
    const earlier = this.#fetches.get(key);
    if (earlier) {
      // That request was made before this read began. Its answer may be older than a write since then, unless a lease covers it.
      await unlessAborted(earlier, signal);
      const copy = this.#link?.copies.read(key);
      if (copy) return entryOf(copy);
    }
    // Any request that is under way by now was made after this read began.
    const fetched = await unlessAborted(this.#fetches.get(key) ?? this.#share(key), signal);
    const { entry } = fetched ?? (await this.nodes.call("cache/get", { key }, { signal, resumes: { began, mayBeDone: false } }));
    return entry && { value: decode(entry.value), version: entry.version };
  }

  #share(key: string): Promise<Got | undefined> {
    const fetched = this.#fetch(key).finally(() => this.#fetches.delete(key));
    this.#fetches.set(key, fetched);
    return fetched;
  }

  async #fetch(key: string): Promise<Got | undefined> {
    // An object with `toJSON`, such as a URL, reaches the node as a string. A notice names that string, and would miss the copy.
    if (typeof key !== "string") return undefined;
    if (!this.#link?.mayFetch(key)) await this.#openIfDue();
    return this.#link?.mayFetch(key) ? this.#link.fetch(key) : undefined;
  }

  #openIfDue(): Promise<void> | undefined {
    const needsLink = this.bytesMax > 0 && (this.#link?.isClosed ?? true);
    // While the address refuses upgrades, the ordinary reads ask it again from time to time.
    const mayOpen = now() >= this.#openedAt + REOPEN_MS && this.nodes.current.lanes.upgrades !== "refused";
    if (needsLink && mayOpen) this.#opening ??= this.#open();
    return this.#opening;
  }

  async #open(): Promise<void> {
    const { current, isUnsure, connection } = this.nodes;
    const address = await (isUnsure && !current.isFresh ? current.findRunning(connection.deadline / 6) : current);
    this.#link = new Link(this.nodes, address, this.bytesMax);
    this.#openedAt = now();
    this.#opening = undefined;
  }
}

function entryOf({ entry }: Copy): Versioned<unknown> | undefined {
  return entry && { value: clone(entry.value), version: entry.version };
}
