// Follows the stream of a job, for `task.events` and `queue.events`.

import { checkInteger, checkOptions } from "./check.js";
import type { Abortable, Answer, Nodes } from "./http.js";
import { decode } from "./json.js";
import { type JobRef, which } from "./refs.js";

const POLL_MS = 25_000;

export interface EventsOptions extends Abortable {
  /** The `offset` of the last event that you have. By default, the stream is read from its start. */
  after?: number;
}

interface EventFields {
  /** The position in the stream, from 1. To go on after this event, pass it as `after`. */
  offset: number;
  /** The step that has emitted it, `after NAME` for the code that follows a step, or empty for the code before any step. */
  step: string;
}

/**
 * - `value`: what the handler has passed to `job.emit`.
 * - `restart`: a part of the job runs again, so drop the events that you have with the same `step`.
 * - `missed`: `count` events are no longer in the stream. The offset is that of the last of them.
 * - `end`: the job is dead or has left its queue, and nothing follows. The offset is that of the last event. `state` and `summary` are as
 *   in `JobStatus`.
 */
export type JobEvent<Value = unknown> =
  | (EventFields & { kind: "value"; value: Value })
  | (EventFields & { kind: "restart"; value?: undefined })
  | (EventFields & { kind: "missed"; value?: undefined; count: number })
  | (EventFields & { kind: "end"; value?: undefined; state: string; summary: string });

function* eventsOf<Value>(page: Answer<"queue/events">, after: number): Generator<JobEvent<Value>> {
  if (page.missed > 0) yield { kind: "missed", offset: after + page.missed, step: "", count: page.missed };
  for (const { offset, step, value, restart } of page.events) {
    yield restart ? { kind: "restart", offset, step } : { kind: "value", offset, step, value: decode<Value>(value) };
  }
  if (page.ended) yield { kind: "end", offset: page.after, step: "", state: page.state, summary: page.summary ?? "" };
}

export async function* followEvents<Value>(
  nodes: Nodes,
  queue: string,
  job: JobRef,
  options: EventsOptions,
): AsyncGenerator<JobEvent<Value>, void, undefined> {
  checkOptions(options, "events", ["after", "signal"]);
  checkInteger("after", options.after, 0);
  const { signal } = options;
  let { after = 0 } = options;
  const patience = { deadline: Infinity, signal };
  const named = which(job);
  let { partition } = named;
  let { id } = named.job;
  if (id === undefined) {
    // The key is looked up once, because it may name a later job by the time of the next request.
    const shown = await nodes.call("queue/state", { queue, ...named }, patience);
    if (shown.id === undefined) return yield { kind: "end", offset: after, step: "", state: shown.state, summary: shown.summary };
    id = shown.id;
    partition = shown.partition;
  }
  for (;;) {
    const page = await nodes.call("queue/events", { queue, partition, id, after, wait_ms: POLL_MS }, patience);
    for (const event of eventsOf<Value>(page, after)) {
      signal?.throwIfAborted();
      yield event;
    }
    if (page.ended) return;
    after = page.after;
  }
}
