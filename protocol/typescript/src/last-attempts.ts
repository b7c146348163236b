// The jobs of the process that are in their last attempt and under no suspicion. A crash would leave them dead, so a suspect waits for them.

import { clearTimeout, setTimeout } from "./timers.js";

class LastAttempts {
  /** Bounds the wait of a suspect, because a job may run for hours. */
  waitMs = 30_000;
  readonly #jobs = new Set<object>();
  readonly #waiters = new Set<() => void>();

  add(job: object): void {
    this.#jobs.add(job);
  }

  /** Call it once the node has the job's report, even if that is a decline. A crash before then would still kill the job. */
  delete(job: object): void {
    if (this.#jobs.delete(job) && this.#jobs.size === 0) this.#wakeAll();
  }

  /** Resolves when no job is left, when the time is over, or at the signal. */
  async ended(signal: AbortSignal): Promise<void> {
    if (this.#jobs.size === 0 || signal.aborted) return;
    await new Promise<void>((resolve) => {
      const timer = setTimeout(() => this.#forgetAll(), this.waitMs);
      const wake = () => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve();
      };
      this.#waiters.add(wake);
      signal.addEventListener("abort", wake);
    });
  }

  /** Without this, one long job would hold up every later suspect too. */
  #forgetAll(): void {
    this.#jobs.clear();
    this.#wakeAll();
  }

  #wakeAll(): void {
    for (const wake of this.#waiters) wake();
  }
}

export const lastAttempts = new LastAttempts();
