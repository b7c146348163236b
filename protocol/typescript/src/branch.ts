// One flow of a handler: its own, or a function of `job.all` or `job.first`.
//
// A handler with steps runs again from its start after each wait or retry. A `Branch` records what one flow has met in the current run, and
// why it has stopped. It makes no decisions: `steps.ts` reads these records to tell whether the job goes on, waits or fails.

import { Snooze } from "./errors.js";
import { stepId } from "./known-steps.js";
import type { Abandonment } from "./step-history.js";
import type { StepName } from "./wire.js";

/** Why a branch takes no further step in this run. */
export interface Halt {
  /**
   * - `idle`: it sleeps or waits for a signal, so the job may go on without it.
   * - `abandoned`: the same, and an earlier run has gone on without it.
   * - `busy`: it waits for a called job, or for the cluster.
   * - `retry`: a function has failed, and has attempts left.
   */
  why: "idle" | "abandoned" | "busy" | "retry";
  step: StepName;
  /** An abandoned wait has none. */
  waitMs?: number;
  error?: unknown;
}

export function shortestWaitMs(halts: Halt[]): number {
  return Math.min(...halts.map(({ waitMs }) => waitMs ?? Infinity));
}

export class Branch {
  readonly halts: Halt[] = [];
  /** The steps whose failures were thrown into this flow, by their ids. The runner removes those that need nothing more. */
  readonly failures: Map<string, StepName>;
  /** How many failures were thrown into this flow, and the last of them. */
  failureCount: number;
  lastFailure?: StepName;
  /** The waits that this flow has left behind, because `job.all` has thrown. The runner removes those of which that is stored. */
  readonly abandonments: Set<Abandonment>;
  /** The ids of its steps, and those of the branches that it has joined. */
  readonly used = new Set<string>();
  /** Each step that runs, with the number of failures that the flow had seen at its start. */
  readonly running = new Map<Promise<unknown>, number>();
  /** The age of the newest outcome among its steps. */
  ageMs?: number;
  /** How its function has ended. That counts only without a halt. */
  end?: { value: unknown } | { error: unknown };
  readonly #inheritedFailures: number;
  /** `order` counts the steps as they begin. */
  #lastPassed?: { name: string; order: number };

  constructor(
    readonly parent?: Branch,
    /** Tells the parent that the function will never return. */
    readonly onWait?: () => void,
  ) {
    this.failures = new Map(parent?.failures);
    this.failureCount = parent?.failureCount ?? 0;
    this.#inheritedFailures = this.failureCount;
    this.lastFailure = parent?.lastFailure;
    this.abandonments = new Set(parent?.abandonments);
  }

  get hasEnded(): boolean {
    return this.end !== undefined && this.halts.length === 0;
  }

  get hasFailed(): boolean {
    return this.hasEnded && "error" in (this.end ?? {});
  }

  /** The snooze that its function has thrown outside any step. */
  get snooze(): Snooze | undefined {
    const { end } = this;
    if (!this.hasEnded || !end || !("error" in end)) return undefined;
    return end.error instanceof Snooze ? end.error : undefined;
  }

  /** The retry that has halted this flow, or one around it. */
  get retry(): Halt | undefined {
    return this.halts.find(({ why }) => why === "retry") ?? this.parent?.retry;
  }

  /** The `step` of the events that this flow emits outside a step. */
  get eventStep(): string {
    return this.#lastPassed ? `after ${this.#lastPassed.name}` : (this.parent?.eventStep ?? "");
  }

  /** Returns or throws as its function has. */
  result(): unknown {
    if (this.end && "error" in this.end) throw this.end.error;
    return this.end?.value;
  }

  /** The steps that began before this flow's last failure and still run, as the other members of a `Promise.all` do. */
  runningBesideFailure(failures = this.failureCount): Promise<unknown>[] {
    if (failures === 0) return [];
    const steps = this.parent?.runningBesideFailure(failures) ?? [];
    // The map is in the order in which the steps began.
    for (const [step, failuresAtStart] of this.running) {
      if (failuresAtStart >= failures) break;
      steps.push(step);
    }
    return steps;
  }

  noteFailure(step: StepName): void {
    this.failures.set(stepId(step), step);
    this.failureCount++;
    this.lastFailure = step;
  }

  /** The steps of a `Promise.all` end in another order in a replay. So the one that began last counts as the last one passed. */
  notePassed(name: string, order: number): void {
    if (order > (this.#lastPassed?.order ?? 0)) this.#lastPassed = { name, order };
  }

  noteOutcome(ageMs: number): void {
    this.ageMs = Math.min(this.ageMs ?? Infinity, ageMs);
  }

  /** Takes over what a child has seen, apart from its halts. */
  join(child: Branch): void {
    for (const [id, step] of child.failures) this.failures.set(id, step);
    const newFailures = child.failureCount - child.#inheritedFailures;
    this.failureCount += newFailures;
    if (newFailures > 0) this.lastFailure = child.lastFailure;
    this.#lastPassed = child.#lastPassed ?? this.#lastPassed;
    for (const abandonment of child.abandonments) this.abandonments.add(abandonment);
    for (const id of child.used) this.used.add(id);
    if (child.ageMs !== undefined) this.noteOutcome(child.ageMs);
  }
}
