// The two ends of `job.map`: the requests that send its items, and the reading of its outcomes. `step-runner.ts` takes it like a call.

import { batchesOf } from "./batcher.js";
import { TrineError } from "./errors.js";
import type { Nodes } from "./http.js";
import { decode, stringifyRequest } from "./json.js";
import type { JobOptions } from "./options.js";
import type { StepHistory, StoredStep } from "./step-history.js";
import type { MappedMessage, MapRequest, StepName } from "./wire.js";

export const ITEMS_MAX = 100_000;
const BODY_BYTES_MAX = 1 << 20;
/** A node needs this room in a batch for the headers that it adds to each job. */
const NODE_BYTES = 512;

export interface CallOptions extends Omit<JobOptions, "unique"> {
  /** The child goes on when this job is cancelled or removed, and so do its own children. */
  detached?: boolean;
}

export interface MapOptions extends CallOptions {
  /** The most jobs that run at once. The others wait for their turn, so this excludes `delay` and `at`. */
  atOnce?: number;
}

/** As from `Promise.allSettled`. The `reason` is a `JobError`. */
export type MapOutcome<Result> = PromiseSettledResult<Result>;

export interface MapAction {
  map: Pick<MapRequest, "to" | "items" | "at_once" | "has_priority">;
  /** What all its jobs have in common. */
  fields: Omit<MappedMessage, "body">;
  /** Returns the body of the job at a position. A replay does not call it. */
  encode(position: number): string;
  errorOf(reason: string): Error;
}

/** A result in a list of one, or the reason why a job has none. */
type StoredOutcome = [unknown] | string;

interface Encoded {
  text: string;
  bytes: number;
}

function encodeItem(step: StepName, action: MapAction, position: number): Encoded {
  const text = action.encode(position);
  const bytes = Buffer.byteLength(text);
  if (bytes <= BODY_BYTES_MAX) return { text, bytes };
  const what = `item ${position} of the map '${step.name}' has ${bytes} bytes, and the limit is ${BODY_BYTES_MAX}`;
  throw new TrineError("TooLarge", "refused", `${what}: store it elsewhere, and pass its address`);
}

function* itemsFrom(items: Encoded[], start: number): Generator<Encoded> {
  for (let position = start; position < items.length; position++) yield items[position] as Encoded;
}

/** The messages of one request. */
function messagesFrom(nodes: Nodes, items: Encoded[], start: number, fields: MapAction["fields"]): MappedMessage[] {
  const extraBytes = NODE_BYTES + Buffer.byteLength(stringifyRequest(fields));
  const [batch = []] = batchesOf(nodes, itemsFrom(items, start), ({ bytes }) => ({ kind: "item", bytes: bytes + extraBytes }));
  return batch.map(({ text }) => ({ ...fields, body: { text } }));
}

function otherItems(name: string, items: number, earlier: string): TypeError {
  return new TypeError(`the map '${name}' has ${items} items, but it had ${earlier} in an earlier run: compute the items in a step`);
}

/** Sends the items that the map lacks, and returns its step, which waits or has failed. */
export async function sendItems(history: StepHistory, step: StepName, action: MapAction): Promise<StoredStep> {
  if (action.map.items === 0) throw otherItems(step.name, 0, "some");
  // Once the step has its `job`, all items are sent, and a request only makes it wake the job again.
  const count = history.find(step)?.job ? 1 : action.map.items;
  // All are encoded first, so that a bad item sends none.
  const items = Array.from({ length: count }, (_, position) => encodeItem(step, action, position));
  for (let from = 0; ; ) {
    const messages = messagesFrom(history.nodes, items, from, action.fields);
    const { stored, next } = await history.map(step, { ...action.map, from, messages });
    if (next === undefined) return stored;
    from = next;
  }
}

/** Turns the value of a map's step into its outcomes. The first ones may be in *pages*, which are steps of their own. */
export function readOutcomes(history: StepHistory, { name }: StepName, value: unknown, action: MapAction): MapOutcome<unknown>[] {
  const { pages, outcomes: last } = (value ?? {}) as { pages?: string[]; outcomes?: StoredOutcome[] };
  const readPage = (page: string) => decode<StoredOutcome[] | undefined>(history.find({ kind: "run", name: page })?.value);
  const lists = Array.isArray(pages) ? [...pages.map(readPage), last] : [undefined];
  if (!lists.every((list) => Array.isArray(list))) throw new TypeError(`the value of the step '${name}' is not that of a map`);

  const outcomes = lists.flat();
  if (outcomes.length !== action.map.items) throw otherItems(name, action.map.items, String(outcomes.length));
  return outcomes.map((outcome) =>
    typeof outcome === "string" ? { status: "rejected", reason: action.errorOf(outcome) } : { status: "fulfilled", value: outcome[0] },
  );
}
