// Reads the stored steps of a job, and keeps them in the worker between the job's runs, so that a replay fetches only what is new.

import type { CallOptions, Nodes } from "./http.js";
import type { QueueReceipt, Step, StepEntry } from "./wire.js";

const CACHE_BYTES_MAX = 64 << 20;
/** Stands for the memory of a step apart from its name and value. */
const STEP_OVERHEAD_BYTES = 256;

/** Exactly what the cluster has told of a job's steps. What a run adds comes with the next read. */
export interface KnownSteps {
  /** Names these steps to the cluster. */
  version: string;
  /** By their ids. */
  steps: ReadonlyMap<string, Readonly<StepEntry>>;
  bytes: number;
}

/** `key` is the start of the job's idempotency keys. `waitMs` is how long the job has to wait before it may begin its steps. */
export type Resumed = { key: string; known: KnownSteps } | { waitMs: number };

/** Steps of different kinds may share a name. */
export function stepId({ kind, name }: Pick<Step, "kind" | "name">): string {
  return `${kind} ${name}`;
}

function bytesOf({ name, value, reason }: StepEntry): number {
  const payload = value?.text ?? value?.base64 ?? reason ?? "";
  return STEP_OVERHEAD_BYTES + Buffer.byteLength(name) + Buffer.byteLength(payload);
}

/** Brings the steps of an earlier delivery up to date with those that have changed since. */
function merge(version: string, changed: StepEntry[], earlier?: KnownSteps, agedMs = 0): KnownSteps {
  const steps = new Map<string, StepEntry>();
  let bytes = earlier?.bytes ?? 0;
  for (const [id, step] of earlier?.steps ?? []) steps.set(id, { ...step, age_ms: step.age_ms + agedMs, awaited: false });
  for (const step of changed) {
    const id = stepId(step);
    const replaced = steps.get(id);
    bytes += bytesOf(step) - (replaced ? bytesOf(replaced) : 0);
    steps.set(id, step);
  }
  return { version, steps, bytes };
}

/** Prepares a delivery for its steps, and reads all their pages. The cluster leaves out the outcomes that `earlier` has. */
export async function resumeSteps(
  nodes: Nodes,
  delivery: QueueReceipt,
  options: CallOptions<unknown>,
  earlier?: KnownSteps,
): Promise<Resumed> {
  const readPage = (from: number) => nodes.call("queue/resume-steps", { ...delivery, from, known: earlier?.version }, options);
  const first = await readPage(0);
  if (first.wait_ms) return { waitMs: first.wait_ms };
  const usesEarlier = first.aged_ms !== undefined;
  const changed = [...first.steps];
  for (let { next } = first; next; ) {
    const page = await readPage(next);
    // Pages that disagree on whether the earlier steps count do not add up to the whole history.
    if (earlier && usesEarlier !== (page.aged_ms !== undefined)) return resumeSteps(nodes, delivery, options);
    changed.push(...page.steps);
    next = page.next;
  }
  return { key: first.key, known: merge(first.version ?? "", changed, usesEarlier ? earlier : undefined, first.aged_ms) };
}

/** The steps of the jobs that may come back to a worker. Beyond its limit, it forgets the job whose last run is oldest. */
export class StepCache {
  /** By the queue and the id of each job, oldest first. */
  readonly #jobs = new Map<string, KnownSteps>();
  #bytes = 0;

  /** Removes the steps of a job, and returns them. */
  take(job: string): KnownSteps | undefined {
    const known = this.#jobs.get(job);
    this.#jobs.delete(job);
    this.#bytes -= known?.bytes ?? 0;
    return known;
  }

  keep(job: string, known: KnownSteps): void {
    this.take(job);
    if (known.steps.size === 0 || known.bytes > CACHE_BYTES_MAX) return;
    this.#jobs.set(job, known);
    this.#bytes += known.bytes;
    for (const oldest of this.#jobs.keys()) {
      if (this.#bytes <= CACHE_BYTES_MAX) return;
      this.take(oldest);
    }
  }
}
