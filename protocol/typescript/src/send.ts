// Sends encoded jobs, one at a time or in batches. Each has a deduplication id, its own or one from `dedup.ts`, so any request here is safe
// to repeat.
//
// Ids are made up at the first try. One that stayed open through a long wait for a slot would keep the node from forgetting later ones.

import { type Batchable, Batcher, batchesOf, type Item } from "./batcher.js";
import type { Progress } from "./call.js";
import { type Guards, guards } from "./context.js";
import type { DedupIds, OpenIds } from "./dedup.js";
import { hasCode } from "./errors.js";
import type { Abortable, Nodes } from "./http.js";
import { stringifyRequest } from "./json.js";
import type { JobOptions } from "./options.js";
import { idText } from "./refs.js";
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
  /** The size of the fields, once a send has needed that. */
  bytes?: number;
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
  /** The ids of its request, once that is about to be sent, and its position among them. */
  ids?: OpenIds;
  index: number;
}

function sendOf(target: Target, job: Prepared): Send {
  const { text, settings, dedupId = "" } = job;
  const { signal, ifToken, ifDelivery } = settings.options;
  settings.bytes ??= Buffer.byteLength(stringifyRequest(settings.fields));
  const bytes = MESSAGE_FRAME_BYTES + settings.bytes + Buffer.byteLength(text) + ESCAPE_BYTES_MAX * String(dedupId).length;
  // The guards of a batch could not follow its messages into other partitions.
  const kind = ifToken || ifDelivery ? undefined : "unguarded";
  return { kind, bytes, signal, target, job, ids: undefined, index: 0 };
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

function messageOf({ job, target }: Send, madeUpId?: string) {
  return { body: { text: job.text }, dedup_id: job.dedupId ?? madeUpId, keep_ms: target.keepMs, ...job.settings.fields };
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
    // The sends that began earlier go first.
    this.#batcher.flush();
    const target = { queue, keepMs: queue.includes("#") ? undefined : keepMs };
    const stored: Sent[] = [];
    for (const batch of batchesOf(this.nodes, sendsOfMany(target, jobs), (send) => send)) {
      stored.push(...(batch.length === 1 ? [await this.sendAlone(batch[0] as Send)] : await this.#sendAll(batch)));
    }
    return stored;
  }

  /** Unlike a batch of separate calls, this one fails as a whole if any of its jobs does. */
  async #sendAll(sends: Send[]): Promise<Sent[]> {
    const { target, signal } = sends[0] as Send;
    let request: object | undefined;
    const compose = () => {
      request ??= this.compose(sends);
      return request;
    };
    try {
      const { results } = await this.nodes.call(
        this.route,
        { queue: target.queue, messages: [] },
        { failure: firstFailure, signal, compose },
      );
      return sends.map((send, index) => this.resultOf(results[index] as wire.SendResult, send));
    } finally {
      this.close(sends);
    }
  }

  compose(sends: Send[]): wire.SendBatchRequest {
    const { target, ids: earlierIds } = sends[0] as Send;
    const { queue } = target;
    // Some jobs have left the batch, so the positions of the others no longer tell their ids.
    if (earlierIds) return { queue, messages: sends.map((send) => messageOf(send, earlierIds.at(send.index))) };
    const ids = this.#openIds(sends);
    return { queue, dedup_id: ids?.at(0), messages: sends.map((send) => messageOf(send)) };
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
    const request = { queue: send.target.queue, ...messageOf(send), ...guards(send.job.settings.options) };
    const compose = () => {
      request.dedup_id ??= (send.ids ?? this.#openIds([send]))?.at(send.index);
      return request;
    };
    try {
      return sent(await this.nodes.call("queue/send", request, { signal: send.signal, compose, resumes }), send.job);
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
