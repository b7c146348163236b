// Sends encoded jobs, one at a time or in batches. Each has a deduplication id, its own or one from `dedup.ts`, so any request here is safe
// to repeat.
//
// Ids are made up at the first try. One that stayed open through a long wait for a slot would keep the node from forgetting later ones.

import { type Batchable, Batcher, batchesOf, type Item } from "./batcher.js";
import { Body, encodeRequest, Payloads } from "./body.js";
import type { Progress } from "./call.js";
import { type Guards, guards } from "./context.js";
import type { DedupIds, OpenIds } from "./dedup.js";
import { hasCode } from "./errors.js";
import type { Abortable, Nodes } from "./http.js";
import { stringifyRequest } from "./json.js";
import type { JobOptions } from "./options.js";
import { idText } from "./refs.js";
import { setImmediate } from "./timers.js";
import type * as wire from "./wire.js";

/** More than a message needs for a made-up id, `keep_ms` and the names of its fields. */
const MESSAGE_FRAME_BYTES = 160;
/** JSON may need so many bytes for a character. */
const ESCAPE_BYTES_MAX = 6;

export interface SendOptions extends JobOptions, Guards, Abortable {
  /** A second job with this id is not stored within the queue's window. By default the client makes one up, which makes retries safe. */
  dedupId?: string;
}

export interface Sent {
  /** Names the job in its queue, such as `21`, or `21#1` with partitions. */
  id: string;
  /** Nothing was stored: `id` is the earlier job with this unique key or `dedupId`. */
  duplicate: boolean;
}

/** The options of a job, and the fields that they give its message. Many jobs may share this object. */
export interface Settings {
  options: SendOptions;
  fields: Omit<wire.Message, "body"> & { unique?: wire.Unique };
  /** The JSON of the fields as further members of an object, and its size, once a send has needed that. */
  written?: { members: string; bytes: number };
}

/** An encoded job. It is small, because `sendMany` may hold millions. */
export interface Prepared {
  text: string;
  settings: Settings;
  /** The program's own id. */
  dedupId?: string;
}

/** Where the jobs of a task go. */
export interface Target {
  queue: string;
  /**
   * With this, a partition that is named may refuse a deduplication id that belongs to another one. A send may then go without it: the
   * worker stores the result anyway, because it knows the task's `keep`.
   */
  keepMs?: number;
}

interface Send extends Item {
  target: Target;
  job: Prepared;
  textBytes: number;
  /** The ids of its request, once that is about to be sent, and its position among them. */
  ids?: OpenIds;
  index: number;
}

/** The JSON of a batch's messages, without the brackets of their list. */
interface WrittenMessages {
  json: string;
  payloads: Payloads;
}

function writtenFields(settings: Settings): NonNullable<Settings["written"]> {
  if (settings.written) return settings.written;
  const json = stringifyRequest(settings.fields);
  const members = json === "{}" ? "" : `,${json.slice(1, -1)}`;
  settings.written = { members, bytes: Buffer.byteLength(members) };
  return settings.written;
}

function sendOf(target: Target, job: Prepared): Send {
  const { text, settings, dedupId = "" } = job;
  const { signal, ifToken, ifDelivery } = settings.options;
  const textBytes = Buffer.byteLength(text);
  const bytes = MESSAGE_FRAME_BYTES + writtenFields(settings).bytes + textBytes + ESCAPE_BYTES_MAX * String(dedupId).length;
  // The guards of a batch could not follow its messages into other partitions.
  const kind = ifToken || ifDelivery ? undefined : "unguarded";
  return { kind, bytes, signal, target, job, textBytes, ids: undefined, index: 0 };
}

/** One call sends each batch of `sendMany`, so its jobs also need the same signal. */
function* sendsOfMany(target: Target, jobs: Prepared[]): Generator<Send> {
  for (const job of jobs) {
    const send = sendOf(target, job);
    if (send.kind && send.signal) send.kind = send.signal;
    yield send;
  }
}

function sent(answer: wire.Sent, { settings, dedupId }: Prepared): Sent {
  // Without a unique key or a `dedupId` of the program, the job can be a duplicate only of a try whose answer was lost.
  const hasOwnKey = (settings.options.unique ?? dedupId) !== undefined;
  return { id: idText(answer), duplicate: answer.duplicate && hasOwnKey };
}

/** The partition that is sure to be in the group of a guard: that of a guarding job of the same queue, or else the first. */
function partitionWithGuard(target: string, { ifDelivery }: Guards): number {
  const { queue = "", receipt = "" } = ifDelivery ?? {};
  const [guardQueue] = queue.split("#");
  if (guardQueue !== target) return 0;
  // The number is in the queue's name if the worker takes from one partition, and otherwise in the receipt.
  const withSuffix = queue.includes("#") ? queue : receipt;
  const number = /#(\d+)$/.exec(withSuffix)?.[1];
  return Number(number ?? 0);
}

function firstFailure({ results }: wire.SentBatch): wire.Failure | undefined {
  return results.find((result) => result.error)?.error;
}

/**
 * Most messages of a batch share their fields, so this takes a fraction of the time of `encodeRequest`. A message that has a made-up id
 * already gets it spelled out: others have left its batch, so its position no longer tells.
 */
function writeMessages(sends: Send[]): WrittenMessages {
  const payloads = new Payloads();
  const messages = sends.map(({ job, target, textBytes, ids, index }) => {
    const dedupId = job.dedupId ?? ids?.at(index);
    const id = dedupId === undefined ? "" : `,"dedup_id":${stringifyRequest(dedupId)}`;
    const keep = target.keepMs === undefined ? "" : `,"keep_ms":${target.keepMs}`;
    return `{"body":{"raw":[${payloads.add(job.text, textBytes)},${textBytes}]}${id}${keep}${writtenFields(job.settings).members}}`;
  });
  return { json: messages.join(), payloads };
}

/** The sends of one client. */
export class Sender implements Batchable<Send, wire.SendResult, Sent> {
  readonly route = "queue/send-batch";
  readonly #batcher: Batcher<Send, wire.SendResult, Sent>;

  constructor(
    private readonly nodes: Nodes,
    private readonly dedupIds: DedupIds,
  ) {
    this.#batcher = new Batcher(nodes, this);
  }

  send(target: Target, job: Prepared): Promise<Sent> {
    return this.#batcher.add(sendOf(target, job), target.queue);
  }

  /** Each batch waits for the answer to the one before, which a repetition would otherwise put behind it. */
  async sendMany({ queue, keepMs }: Target, jobs: Prepared[]): Promise<Sent[]> {
    // This throws before anything is sent if an option has no JSON.
    for (const { settings } of jobs) writtenFields(settings);
    // The sends that began earlier go first.
    this.#batcher.flush();
    const target = { queue, keepMs: queue.includes("#") ? undefined : keepMs };
    const batches = batchesOf(this.nodes, sendsOfMany(target, jobs), (send) => send);
    const writeNext = () => {
      const sends: Send[] | undefined = batches.next().value;
      return sends && { sends, messages: writeMessages(sends) };
    };
    const stored: Sent[] = [];
    let convertAnswers = (): Sent[] => [];
    // While the nodes work on one batch, this finishes the one before and prepares the next.
    const useWait = () => {
      stored.push(...convertAnswers());
      const next = writeNext();
      // A batch of one is sent alone, which encodes it.
      if (next && next.sends.length > 1) next.messages.payloads.encode();
      return next;
    };
    for (let batch = writeNext(); batch; ) {
      [convertAnswers, batch] = await Promise.all([this.#sendAll(batch.sends, batch.messages), new Promise(setImmediate).then(useWait)]);
    }
    stored.push(...convertAnswers());
    return stored;
  }

  /** Returns a function that gives the results. Unlike a batch of separate calls, this one fails as a whole if any of its jobs does. */
  async #sendAll(sends: Send[], messages: WrittenMessages): Promise<() => Sent[]> {
    const first = sends[0] as Send;
    if (sends.length === 1) {
      const result = await this.sendAlone(first);
      return () => [result];
    }
    const { target, signal } = first;
    let body: Body | undefined;
    const compose = () => {
      body ??= this.compose(sends, messages);
      return body;
    };
    try {
      const { results } = await this.nodes.call(
        this.route,
        { queue: target.queue, messages: [] },
        { failure: firstFailure, signal, compose },
      );
      return () => sends.map((send, index) => this.resultOf(results[index] as wire.SendResult, send));
    } finally {
      this.close(sends);
    }
  }

  compose(sends: Send[], { json, payloads } = writeMessages(sends)): Body {
    const { target, ids: earlierIds } = sends[0] as Send;
    const ids = earlierIds ? undefined : this.#openIds(sends);
    const head = stringifyRequest({ queue: target.queue, dedup_id: ids?.at(0) } satisfies Omit<wire.SendBatchRequest, "messages">);
    return new Body(`${head.slice(0, -1)},"messages":[${json}]}`, payloads);
  }

  resultOf(result: wire.SendResult, { job }: Send): Sent {
    return sent(result.sent as wire.Sent, job);
  }

  close(sends: Send[]): void {
    sends.find(({ ids }) => ids)?.ids?.close();
  }

  /** A job that comes from a batch keeps the id that it had there. */
  async sendAlone(send: Send, resumes?: Progress): Promise<Sent> {
    const hadIds = send.ids !== undefined;
    const { target, job } = send;
    const { fields, options } = job.settings;
    const request = {
      queue: target.queue,
      body: { text: job.text },
      dedup_id: job.dedupId,
      keep_ms: target.keepMs,
      ...fields,
      ...guards(options),
    };
    let body: Body | undefined;
    const compose = () => {
      request.dedup_id ??= (send.ids ?? this.#openIds([send]))?.at(send.index);
      body ??= encodeRequest(request);
      return body;
    };
    try {
      return sent(await this.nodes.call("queue/send", request, { signal: send.signal, compose, resumes }), job);
    } catch (error) {
      return await this.#sendToPartitionOfGuard(send, request, error);
    } finally {
      if (!hadIds) send.ids?.close();
    }
  }

  /** Opens none if each job has an id of its own. */
  #openIds(sends: Send[]): OpenIds | undefined {
    const { queue } = (sends[0] as Send).target;
    const ids = sends.some(({ job }) => job.dedupId === undefined) ? this.dedupIds.open(queue, sends.length) : undefined;
    for (const [index, send] of sends.entries()) {
      send.ids = ids;
      send.index = index;
    }
    return ids;
  }

  /** Goes on after an error if the made-up id has chosen a partition outside the group of the guard. Throws any other. */
  async #sendToPartitionOfGuard({ target, job, signal }: Send, request: wire.SendRequest, error: unknown): Promise<Sent> {
    const { options } = job.settings;
    const isPartitionRandom = (options.key ?? options.unique ?? job.dedupId) === undefined;
    if (!hasCode(error, "NotColocated") || !isPartitionRandom) throw error;
    const partition = partitionWithGuard(target.queue, options);
    const routed = { ...request, queue: `${target.queue}#${partition}`, keep_ms: undefined, if_declared: true };
    const answer = await this.nodes.call("queue/send", routed, { signal }).catch((routedError) => {
      // If no partition helps, the first error is the one that names the caller's queue.
      throw hasCode(routedError, "NoSuchQueue", "NotColocated") ? error : routedError;
    });
    return sent({ ...answer, partition }, job);
  }
}
