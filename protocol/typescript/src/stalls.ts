// Warns when all slots of a queue have been busy for unusually long, because tasks have no timeout by default. It only looks at the running
// jobs along with each announcement, so a job pays nothing for it. The workers of all languages have the same rule.

/** Even the newest job must have run this long, and `STALL_FACTOR` times as long as any job that has ended. */
const STALL_MS = 60_000;
const STALL_FACTOR = 10;
/** Bounds the jobs that a warning names. */
const NAMED_MAX = 10;

export interface RunningJob {
  /** Names the delivery, so it differs in the job's next attempt. */
  key: number;
  queue: string;
  ageMs: number;
  /** The task and the id. Reading a body for that is left until there is a stall. */
  name(): { task?: string; id: number | bigint };
}

export class Stalls {
  /** The age of each job at the last look, by its key. */
  #agesMs = new Map<number, number>();
  #longestEndedMs = 0;
  /** For each stalled queue, the age of its newest job at the last warning. */
  readonly #warnedAtMs = new Map<string, number>();

  constructor(
    private readonly intervalMs: number,
    private readonly warn: (text: string) => void,
  ) {}

  /** Takes the running jobs, the oldest first. Call it every `intervalMs`. */
  look(jobs: RunningJob[], queues: string[], slots: number): void {
    const agesMs = new Map(jobs.map(({ key, ageMs }) => [key, ageMs]));
    for (const [key, ageMs] of this.#agesMs) {
      if (!agesMs.has(key)) this.#longestEndedMs = Math.max(this.#longestEndedMs, ageMs + this.intervalMs);
    }
    this.#agesMs = agesMs;

    for (const queue of queues) {
      const running = jobs.filter((job) => job.queue === queue);
      const newestMs = running.length >= slots ? (running.at(-1)?.ageMs ?? 0) : 0;
      if (newestMs <= Math.max(STALL_MS, STALL_FACTOR * this.#longestEndedMs)) {
        this.#warnedAtMs.delete(queue);
      } else if (newestMs >= 2 * (this.#warnedAtMs.get(queue) ?? 0)) {
        this.#warnedAtMs.set(queue, newestMs);
        const advice = "if they hang, give their tasks a timeout";
        this.warn(`warning: all slots of '${queue}' have been busy for unusually long, with ${describe(running)}; ${advice}`);
      }
    }
  }
}

function describe(jobs: RunningJob[]): string {
  const named = jobs.slice(0, NAMED_MAX).map((job) => {
    const { task = "", id } = job.name();
    return `${task} (job ${id}, ${Math.floor(job.ageMs / 1_000)} s)`;
  });
  const unnamed = jobs.length - named.length;
  return named.join(", ") + (unnamed > 0 ? ` and ${unnamed} more` : "");
}
