// Joins the sends to one queue, or the writes of keys, that begin in one turn of the event loop into one request. A lone one has its
// ordinary request, and no call waits for the answer of another.
//
// The members of a batch begin together, so one `Call` keeps the deadline of all, and repeats the batch while no node serves it. Anything
// that concerns one member takes that member out:
//
// - A member whose signal aborts is in no request that is written afterwards.
// - A member that has an error in the answer goes on alone, with the progress of the batch.
// - A node may turn the whole batch away because of one member. All of them then go on alone, and each gets its own outcome.

import type { Body } from "./body.js";
import { Call, listen, type Progress } from "./call.js";
import { hasCode, needsLevel, TrineError } from "./errors.js";
import { errorOf } from "./exchange.js";
import type { Abortable, Nodes } from "./http.js";
import { atEndOfTurn } from "./timers.js";
import type { Failure } from "./wire.js";

const BATCH_MAX = 256;
/** The size of a batch on the wire. By default, nginx refuses a request of more than 1 MiB. */
const BATCH_BYTES_MAX = 512 << 10;
/** More than a batch needs around its items. */
const BATCH_FRAME_BYTES = 4 << 10;
/** A batch takes one of the client's slots for so many members, which bounds the work that a flood has at the nodes. */
const MEMBERS_PER_SLOT = 16;

export interface Item extends Abortable {
  /** Neighbours of the same kind can share a batch. An item without a kind goes alone. */
  kind?: unknown;
  /** No less than it takes of a request on a stream. */
  bytes: number;
}

/** How items of one sort are sent. `Entry` is what the answer to a batch has for each. */
export interface Batchable<I extends Item, Entry, Result> {
  route: "queue/send-batch" | "cache/put-batch";
  /** As in `CallOptions`. */
  once?: boolean;
  /** Takes the kind from those items of a turn that must go alone because of others. */
  separate?(items: I[]): void;
  /** Is called when the batch is about to be sent, and again with the remaining items if some have left. */
  compose(items: I[]): Body;
  resultOf(entry: Entry, item: I): Result;
  sendAlone(item: I, progress?: Progress): Promise<Result>;
  /** No item of a batch will be sent again. */
  close?(items: I[]): void;
}

interface Member<I, Result> {
  item: I;
  resolve(result: Result | Promise<Result>): void;
  reject(error: unknown): void;
}

/** Divides a list into batches, in its order. */
export function* batchesOf<T>(nodes: Nodes, list: Iterable<T>, itemOf: (each: T) => Item): Generator<T[]> {
  // An HTTP request escapes the JSON of each payload, which may double it.
  const growth = nodes.current.lanes.upgrades === "granted" ? 1 : 2;
  let batch: T[] = [];
  let batchKind: unknown;
  let batchBytes = 0;
  for (const each of list) {
    const { kind, bytes } = itemOf(each);
    batchBytes += growth * bytes;
    const fits = kind !== undefined && kind === batchKind && batch.length < BATCH_MAX && batchBytes <= BATCH_BYTES_MAX;
    if (!fits) {
      if (batch.length > 0) yield batch;
      batch = [];
      batchKind = kind;
      batchBytes = BATCH_FRAME_BYTES + growth * bytes;
    }
    batch.push(each);
  }
  if (batch.length > 0) yield batch;
}

export class Batcher<I extends Item, Entry, Result> {
  /** The calls of this turn, by their queue. */
  #waiting = new Map<string, Member<I, Result>[]>();
  #requestsInFlight = 0;
  readonly #onEnd = () => void this.#requestsInFlight--;

  constructor(
    private readonly nodes: Nodes,
    private readonly batchable: Batchable<I, Entry, Result>,
  ) {}

  add(item: I, queue = ""): Promise<Result> {
    return new Promise((resolve, reject) => {
      // This also throws for something that is no signal, which would otherwise break the batch of the others.
      item.signal?.throwIfAborted();
      if (this.#waiting.size === 0) atEndOfTurn(this.#requestsInFlight > 0, () => this.flush());
      const members = this.#waiting.get(queue);
      if (members) members.push({ item, resolve, reject });
      else this.#waiting.set(queue, [{ item, resolve, reject }]);
    });
  }

  /** Begins the calls that wait for the end of the turn. */
  flush(): void {
    if (this.#waiting.size === 0) return;
    const waiting = this.#waiting;
    this.#waiting = new Map();
    for (const [queue, members] of waiting) {
      this.batchable.separate?.(members.map(({ item }) => item));
      for (const batch of batchesOf(this.nodes, members, ({ item }) => item)) {
        const first = batch[0] as Member<I, Result>;
        const ended = batch.length === 1 ? sendAlone(this.batchable, first) : new Batch(this.nodes, this.batchable, batch).send(queue);
        this.#requestsInFlight++;
        ended.then(this.#onEnd, this.#onEnd);
      }
    }
  }
}

/** Gives a member the outcome of a call of its own. */
function sendAlone<I extends Item, Entry, Result>(
  batchable: Batchable<I, Entry, Result>,
  { item, resolve }: Member<I, Result>,
  progress?: Progress,
): Promise<Result> {
  const result = batchable.sendAlone(item, progress);
  resolve(result);
  return result;
}

/** Whether no node has said anything about a request, so that its members would fare no better alone. */
function isUnanswered(error: unknown): boolean {
  return hasCode(error, "Unreachable", "NoAnswer", "Tls");
}

class Batch<I extends Item, Entry, Result> {
  /** Those whose signals have not aborted. */
  readonly #staying: Set<Member<I, Result>>;
  /** The request for the staying members, once it is composed. */
  #request?: Body;
  /** Two tries that overlap may have different members. */
  readonly #membersOf = new Map<Body | undefined, Member<I, Result>[]>();

  constructor(
    private readonly nodes: Nodes,
    private readonly batchable: Batchable<I, Entry, Result>,
    private readonly members: Member<I, Result>[],
  ) {
    this.#staying = new Set(members);
  }

  /** Resolves when each member has its outcome. */
  async send(queue: string): Promise<void> {
    const { route, once } = this.batchable;
    const onOutage = (error: TrineError) => {
      // The error may be that of one message's partition.
      if (!isUnanswered(error)) throw error;
    };
    const options = { once, onOutage, compose: () => this.#compose(), slots: Math.ceil(this.members.length / MEMBERS_PER_SLOT) };
    const call = new Call<{ results: (Entry & { error?: Failure })[] }>(this.nodes, route, { queue }, options);
    const answered = call.run();
    const unlisten = this.#listen(call);
    let alone: Promise<Result>[];
    try {
      const { results } = await answered;
      alone = this.#settle(results, call.progress);
    } catch (error) {
      alone = this.#fail(error, call.progress);
    }
    for (const each of unlisten) each();
    if (alone.length > 0) await Promise.allSettled(alone);
    this.batchable.close?.(this.members.map(({ item }) => item));
  }

  #listen(call: Pick<Call<unknown>, "abort">): (() => void)[] {
    const unlisten = [];
    for (const member of this.members) {
      const { signal } = member.item;
      if (!signal) continue;
      const leave = () => {
        this.#staying.delete(member);
        this.#request = undefined;
        member.reject(signal.reason);
        if (this.#staying.size === 0) call.abort(signal.reason);
      };
      if (signal.aborted) leave();
      else unlisten.push(listen(signal, leave));
    }
    return unlisten;
  }

  #compose(): Body {
    if (this.#request) return this.#request;
    const members = [...this.#staying];
    this.#request = this.batchable.compose(members.map(({ item }) => item));
    this.#membersOf.set(this.#request, members);
    return this.#request;
  }

  /** Returns the calls of the members that go on alone. */
  #settle(results: (Entry & { error?: Failure })[], progress: Progress): Promise<Result>[] {
    const alone: Promise<Result>[] = [];
    const members = this.#membersOf.get(progress.exchange?.body) ?? [];
    if (results.length !== members.length) {
      throw new TrineError("NoAnswer", "unknown", `the answer has ${results.length} results for a batch of ${members.length}`);
    }
    for (const [index, member] of members.entries()) {
      const entry = results[index] as (typeof results)[number];
      if (!entry.error) member.resolve(this.batchable.resultOf(entry, member.item));
      else if (this.#staying.has(member)) alone.push(sendAlone(this.batchable, member, { ...progress, error: errorOf(entry.error) }));
    }
    return alone;
  }

  /** Returns the calls of the members that go on alone. */
  #fail(error: unknown, progress: Progress): Promise<Result>[] {
    // The deadline is left to each member's own call, which also knows whether its outcome is certain.
    const mayRepeat = !(this.batchable.once && progress.mayBeDone);
    const concernsAll = isUnanswered(error) || (error instanceof TrineError && needsLevel(error));
    if (mayRepeat && !concernsAll) return Array.from(this.#staying, (member) => sendAlone(this.batchable, member, progress));
    for (const { reject } of this.#staying) reject(error);
    return [];
  }
}
