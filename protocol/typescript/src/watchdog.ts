// Notices that the event loop of the main thread is blocked. Runs in the background thread.
//
// It counts ticks and reads no clock, so a pause of the whole process does not look like a block.

export const TICK_MS = 250;
/** The loop counts as blocked when a ping has had no answer for a second. */
const BLOCKED_TICKS = 4;
/** After a minute without a block, the earlier ones are forgotten. */
const CALM_TICKS = 240;

interface Actions {
  ping(): void;
  /** Gives back the jobs that have not started. Returns whether there were any. */
  withdrawJobs(): boolean;
}

export class Watchdog {
  /** The ticks since the last message of the main thread. */
  #silentTicks = 0;
  /** The ticks since the last block. */
  #calmTicks = 0;
  /**
   * How long jobs wait for a blocked loop. It doubles whenever some go back, because they go to the end of their queue. Otherwise a program
   * that always computes for seconds would keep shuffling its queue, and might never start a job.
   */
  #patienceTicks = BLOCKED_TICKS;

  constructor(private readonly actions: Actions) {}

  get isBlocked(): boolean {
    return this.#silentTicks > BLOCKED_TICKS;
  }

  onMessage(): void {
    this.#silentTicks = 0;
  }

  tick(): void {
    if (this.#silentTicks === 0) this.actions.ping();
    this.#silentTicks++;
    this.#calmTicks = this.isBlocked ? 0 : this.#calmTicks + 1;
    if (this.#calmTicks === CALM_TICKS) this.#patienceTicks = BLOCKED_TICKS;
    if (this.#silentTicks > this.#patienceTicks && this.actions.withdrawJobs()) this.#patienceTicks *= 2;
  }
}
