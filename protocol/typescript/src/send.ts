// Sends encoded jobs, one at a time or in batches. Each has a deduplication id, its own or one from `dedup.ts`, so any request here is safe
// to repeat.

import { type Context, type Guards, guards } from "./context.js";
import type { OpenIds } from "./dedup.js";
import { hasCode } from "./errors.js";
import type { Abortable } from "./http.js";
import { stringifyRequest } from "./json.js";
import type { JobOptions } from "./options.js";
import { idText } from "./refs.js";
import type * as wire from "./wire.js";

const BATCH_MAX = 256;
/** The size of a batch on the wire. By default, nginx refuses a request of more than 1 MiB. */
const BATCH_BYTES_MAX = 512 << 10;
/** More than a batch needs around its messages, apart from the name of its queue. */
const BATCH_FRAME_BYTES = 64;
/** More than a message needs for a made-up id and the names of its fields. */
const MESSAGE_FRAME_BYTES = 128;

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

/** The options of a job, and the fields that they give its message. The jobs of `sendMany` may share this object. */
export interface Settings {
  options: SendOptions;
  fields: Omit<wire.Message, "body"> & { unique?: wire.Unique };
}

/** An encoded job. It is small, because `sendMany` may hold millions. */
export interface Prepared {
  text: string;
  settings: Settings;
  /** The program's own id. */
  dedupId?: string;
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

function wireBytes(value: unknown): number {
  return Buffer.byteLength(JSON.stringify(value));
}

/** The jobs from `start` on that can share a request. There are none if the first needs a send of its own. */
function nextBatch(queue: string, jobs: Prepared[], start: number): Prepared[] {
  const batch: Prepared[] = [];
  const signal = jobs[start]?.settings.options.signal;
  let bytes = BATCH_FRAME_BYTES + wireBytes(queue);
  let settingsBytes = 0;
  for (const job of jobs.slice(start, start + BATCH_MAX)) {
    const { options, fields } = job.settings;
    if (job.settings !== batch.at(-1)?.settings) settingsBytes = Buffer.byteLength(stringifyRequest(fields));
    bytes += MESSAGE_FRAME_BYTES + settingsBytes + wireBytes(job.text) + wireBytes(job.dedupId ?? "");
    // A batch has no unique keys, and its guards could not follow its messages into other partitions.
    const needsOwnSend = options.unique !== undefined || options.ifToken || options.ifDelivery;
    if (bytes > BATCH_BYTES_MAX || needsOwnSend || options.signal !== signal) break;
    batch.push(job);
  }
  return batch;
}

function firstFailure({ results }: wire.SentBatch): wire.Failure | undefined {
  return results.find((result) => result.error)?.error;
}

function messageOf({ text, settings, dedupId }: Prepared): wire.Message {
  return { body: { text }, dedup_id: dedupId, ...settings.fields };
}

/**
 * Makes up the missing ids of messages at their first try. An id that stayed open through a long wait for a slot would keep the node from
 * forgetting later ones (see `dedup.ts`).
 */
export async function withIds<T>(
  context: Context,
  queue: string,
  messages: wire.Message[],
  send: (onFirstTry: () => void) => Promise<T>,
): Promise<T> {
  let ids: OpenIds | undefined;
  try {
    return await send(() => {
      for (const message of messages) {
        if (message.dedup_id !== undefined) continue;
        ids ??= context.dedupIds.open(queue, messages.length);
        message.dedup_id = ids.next();
      }
    });
  } finally {
    ids?.close();
  }
}

export class Sender {
  constructor(
    private readonly context: Context,
    private readonly queue: string,
    private readonly keepMs: number | undefined,
  ) {}

  send(job: Prepared): Promise<Sent> {
    const request = { queue: this.queue, ...messageOf(job), keep_ms: this.keepMs, ...guards(job.settings.options) };
    return withIds(this.context, this.queue, [request], (onFirstTry) => this.#sendRequest(job, request, onFirstTry));
  }

  async sendMany(jobs: Prepared[]): Promise<Sent[]> {
    const stored: Sent[] = [];
    for (;;) {
      const first = jobs[stored.length];
      if (!first) return stored;
      const batch = nextBatch(this.queue, jobs, stored.length);
      if (batch.length === 0) {
        stored.push(await this.send(first));
        continue;
      }
      const request = { queue: this.queue, messages: batch.map(messageOf) };
      const { signal } = first.settings.options;
      const { results } = await withIds(this.context, this.queue, request.messages, (onFirstTry) =>
        this.context.nodes.call("queue/send-batch", request, { failure: firstFailure, signal, onFirstTry }),
      );
      for (const [index, job] of batch.entries()) stored.push(sent(results[index]?.sent as wire.Sent, job));
    }
  }

  async #sendRequest(job: Prepared, request: wire.SendRequest, onFirstTry: () => void): Promise<Sent> {
    const { nodes } = this.context;
    const { options } = job.settings;
    const { signal } = options;
    try {
      const answer = await nodes.call("queue/send", request, { signal, onFirstTry });
      return sent(answer, job);
    } catch (error) {
      const isPartitionRandom = (options.key ?? options.unique ?? job.dedupId) === undefined;
      if (!hasCode(error, "NotColocated") || !isPartitionRandom) throw error;
      // The made-up id has chosen a partition outside the group of the guard, so name one.
      const partition = partitionWithGuard(this.queue, options);
      // With `keep_ms`, this partition may refuse a deduplication id that belongs to another one. The worker stores the result anyway,
      // because it knows the task's `keep`.
      const routed = { ...request, queue: `${this.queue}#${partition}`, keep_ms: undefined, if_declared: true };
      const answer = await nodes.call("queue/send", routed, { signal }).catch((routedError) => {
        // If no partition helps, the first error is the one that names the caller's queue.
        throw hasCode(routedError, "NoSuchQueue", "NotColocated") ? error : routedError;
      });
      return sent({ ...answer, partition }, job);
    }
  }
}
