// The stored steps of a job as one delivery knows them, and the requests that change them. `step-runner.ts` decides which is due.
//
// A step has three marks. `awaited`: its end will wake the job. `handled`: another step has followed its failure, which is therefore final.
// `abandoned`: the job has gone on without it, because a branch beside it has failed.
//
// *Room* is space in the cluster's quota for steps. A step is *late* if it begins when a wait has already ended the attempt.

import { createHash } from "node:crypto";
import { Snooze, TrineError } from "./errors.js";
import type { Answer, CallOptions, Nodes, Request } from "./http.js";
import { encode } from "./json.js";
import { type KnownSteps, resumeSteps, stepId } from "./known-steps.js";
import type { Lease } from "./lease.js";
import type { QueueReceipt, Step, StepEntry, StepName } from "./wire.js";

/** So long the report of a late step outlasts an outage. It keeps the process alive meanwhile. */
const LATE_MS = 600_000;
const STEPS_MAX = 10_000;
const ATTEMPTS_MAX = 2 ** 32 - 1;
/** The steps that one request may name. */
const BATCH_MAX = 256;
/** Begins the names of the steps that a worker stores for itself. */
const PRIVATE_PREFIX = "trine:";
export const PATCH_PREFIX = "trine:patched:";

export type StoredStep = Step & Partial<StepEntry>;
export type StepFields = Pick<Request<"queue/step">, "sleep_ms" | "wait" | "call" | "result">;
type MapFields = Omit<Request<"queue/map">, keyof QueueReceipt | "name">;
type Patience = Pick<CallOptions<unknown>, "deadline" | "onTry">;

/** A job may go on without the same wait more than once, as in a loop. `count` starts at 1. */
export interface Abandonment {
  step: StepName;
  count: number;
}

function digestOf(step: StepName): string {
  return createHash("sha256").update(stepId(step)).digest("hex").slice(0, 16);
}

/** The cluster marks a step only once, so each further time is stored as a step of its own. */
function markerOf({ step, count }: Abandonment): StepName {
  return { kind: "run", name: `trine:abandoned:${count}:${digestOf(step)}` };
}

export class StepHistory {
  /** The start of the job's idempotency keys. */
  key = "";
  /** This delivery has stored a new step. Progress resets the job's attempts, so this one now counts as the first. */
  hasRenewedAttempts = false;
  readonly #steps = new Map<string, StoredStep>();
  /** The stored steps that an earlier run has reached, and this one has not: their positions in the order of first use, by their ids. */
  readonly #remaining = new Map<string, number>();
  /** The position of the last stored choice of `job.first` that this run has come to. */
  #lastChoice = 0;
  /** The ids of the steps that are stored, or about to be. */
  readonly #counted = new Set<string>();
  /** Parallel branches share the request that handles a failure. */
  readonly #handling = new Map<string, Promise<Answer<"queue/handle-step">>>();
  #loading?: Promise<number>;

  /** Repeats a request, and never the work, for as long as the job is this worker's. */
  readonly #patience: Patience = {
    deadline: Infinity,
    onTry: (lastError) => {
      if (!lastError) return;
      // A call or a map fails if the queue of its task is draining. Throwing here stops the retries.
      if (lastError.code === "QueueDraining") throw new TrineError(lastError.code, "refused", lastError.detail, lastError.hint);
      this.lease.check();
    },
  };

  constructor(
    readonly nodes: Nodes,
    readonly delivery: QueueReceipt,
    private readonly lease: Lease,
    /** What the worker has from an earlier delivery, until `load` brings it up to date. */
    public known?: KnownSteps,
  ) {}

  /** Reads the steps at its first call. Resolves to the time for which the job has to wait for room, or to 0. */
  load(): Promise<number> {
    this.#loading ??= resumeSteps(this.nodes, this.delivery, this.#patience, this.known).then((resumed) => {
      if ("waitMs" in resumed) return resumed.waitMs;
      this.#begin(resumed.key, resumed.known);
      return 0;
    });
    return this.#loading;
  }

  #begin(key: string, known: KnownSteps): void {
    this.key = key;
    this.known = known;
    for (const [id, step] of known.steps) {
      // This run changes the marks of its own copy.
      this.#note({ ...step });
      const isPrivate = step.name.startsWith(PRIVATE_PREFIX) && !step.name.startsWith(PATCH_PREFIX);
      if (!isPrivate && !step.early) this.#remaining.set(id, this.#steps.size);
    }
  }

  /** An earlier run has come further than this one. */
  get isReplaying(): boolean {
    return this.#remaining.size > 0;
  }

  /** Notes that this run has come to a step. Returns whether that shows that an earlier run has been here too. */
  reach(step: StepName): boolean {
    return this.#remaining.delete(stepId(step));
  }

  /** Call it before the step of the choice is reached. */
  noteChoice(step: StepName): void {
    this.#lastChoice = Math.max(this.#lastChoice, this.#remaining.get(stepId(step)) ?? 0);
  }

  /** A replay never reaches the losers of a choice, so they must not remain. Call it only while no other branch runs. */
  skipLosers(): void {
    for (const [id, position] of this.#remaining) {
      if (position >= this.#lastChoice) break;
      this.#remaining.delete(id);
    }
  }

  /** No run has taken the step. A wait may have its signal already, and is `early` then. */
  isNew(step: StepName): boolean {
    const stored = this.find(step);
    return !stored || stored.early === true;
  }

  find(step: StepName): StoredStep | undefined {
    return this.#steps.get(stepId(step));
  }

  all(): StoredStep[] {
    return [...this.#steps.values()];
  }

  /** Names the step that stores which one has followed a failure. */
  followerMarker(failed: StepName): StepName {
    return { kind: "run", name: `trine:after:${digestOf(failed)}` };
  }

  /** Throws if the job has too many steps for this one, whose function then need not run in vain. */
  reserve(step: StepName): void {
    this.#counted.add(stepId(step));
    if (this.find(step) || this.#counted.size <= STEPS_MAX) return;
    throw new TrineError("TooLarge", "refused", `a job may have ${STEPS_MAX} steps, and '${step.name}' is one more: go on in a new job`);
  }

  async store(step: StepName, fields: StepFields): Promise<StoredStep> {
    // A function's result is always new, even if its step is known from a failed attempt. Other steps are new only the first time.
    const isProgress = step.kind === "run" || this.isNew(step);
    const options = { ...this.#patience, mayWait: fields.call?.may_wait };
    const stored = await this.nodes.call("queue/step", { ...this.delivery, name: step.name, ...fields }, options);
    return this.#noteAnswer(step, stored, isProgress);
  }

  /** Sends items of a map. `next` is the position of the first one that is still missing. */
  async map(step: StepName, fields: MapFields): Promise<{ stored: StoredStep; next?: number }> {
    // A large map takes many requests, and a later delivery can go on from any of them.
    this.lease.check();
    const answer = await this.nodes.call("queue/map", { ...this.delivery, name: step.name, ...fields }, this.#patience);
    return { stored: this.#noteAnswer(step, answer.step, this.isNew(step)), next: answer.next };
  }

  #noteAnswer(step: StepName, stored: Step, isProgress: boolean): StoredStep {
    this.hasRenewedAttempts ||= isProgress;
    const known = this.find(step);
    // The other ages are from the start of this delivery, so this outcome is newer than all of them, unless it is an early signal.
    return this.#note({ ...stored, age_ms: known?.early ? known.age_ms : 0, abandoned: known?.abandoned });
  }

  /** Counts a failure of a function. The step still waits if it has attempts left. */
  async fail(failure: Omit<Request<"queue/fail-step">, keyof QueueReceipt>): Promise<StoredStep> {
    const stored = await this.nodes.call("queue/fail-step", { ...this.delivery, ...failure }, this.#patience);
    return this.#note({ ...stored, age_ms: 0 });
  }

  /** Gives a failed function one more attempt, and resolves to its back-off. Resolves to nothing if the failure is final. */
  async reopen(step: StepName): Promise<number | undefined> {
    const failed = this.find(step);
    if (step.kind !== "run" || failed?.state !== "failed" || failed.handled) return undefined;
    // The same failure with a higher limit makes the cluster put the step back to waiting.
    const { state, left_ms } = await this.fail({ name: step.name, reason: failed.reason ?? "", attempts: ATTEMPTS_MAX });
    return state === "waiting" ? (left_ms ?? 0) : undefined;
  }

  /** Makes a failure final. Resolves to a time if the job has to wait for that. */
  async handle(step: StepName): Promise<number | undefined> {
    const stored = this.find(step);
    if (!stored || stored.handled) return undefined;
    const id = stepId(step);
    const handling = this.#handling.get(id) ?? this.nodes.call("queue/handle-step", { ...this.delivery, ...step }, this.#patience);
    this.#handling.set(id, handling);
    const { handled, left_ms } = await handling;
    stored.handled = handled;
    return handled ? undefined : left_ms;
  }

  /**
   * Lets these steps no longer wake the job.
   *
   * After an unknown outcome, it gives the job back, because repeating the request would open a race: the repetition succeeds, the handler
   * waits for one of the steps again, and only then the first request arrives. The job would sleep through the end of that wait. Once the
   * delivery is over, the node refuses the late request.
   */
  async ignore(steps: StepName[], abandon = false): Promise<void> {
    for (let start = 0; start < steps.length; start += BATCH_MAX) {
      const batch = steps.slice(start, start + BATCH_MAX);
      try {
        await this.nodes.call("queue/ignore-steps", { ...this.delivery, steps: batch, abandon }, { ...this.#patience, once: true });
      } catch (error) {
        const mayStillArrive = error instanceof TrineError && error.outcome === "unknown";
        throw mayStillArrive ? new Snooze(0) : error;
      }
    }
    for (const stored of steps.flatMap((step) => this.find(step) ?? [])) {
      stored.awaited = false;
      stored.abandoned ||= abandon;
    }
  }

  hasAbandoned(abandonment: Abandonment): boolean {
    if (!this.find(abandonment.step)?.abandoned) return false;
    return abandonment.count === 1 || this.find(markerOf(abandonment)) !== undefined;
  }

  /** Stores that the job has gone on without these waits, unless that is stored already. */
  async abandon(abandonments: Abandonment[]): Promise<void> {
    const missing = abandonments.filter((abandonment) => !this.hasAbandoned(abandonment));
    const steps = missing.map(({ step }) => step);
    await this.ignore(steps, true);
    for (const repeated of missing.filter(({ count }) => count > 1)) await this.store(markerOf(repeated), { result: encode(null) });
  }

  /** Tells of a step that comes after the job was put off. Only the cluster can end the job then. */
  async reportLate(name: string): Promise<void> {
    await this.nodes.call("queue/late-step", { ...this.delivery, name }, { deadline: LATE_MS });
  }

  #note(step: StoredStep): StoredStep {
    this.#steps.set(stepId(step), step);
    this.#counted.add(stepId(step));
    return step;
  }
}
