// Notices that the event loop of the main thread is blocked. Runs in the background thread.
//
// It counts ticks and reads no clock, so a pause of the whole process does not look like a block.

export const TICK_MS = 250;
/** The loop counts as blocked when a ping has had no answer for a second. */
const BLOCKED_TICKS = 4;
/** After a minute without a block, the earlier ones are forgotten. */
const CALM_TICKS = 240;
/** After 15 minutes, a block is not expected to end. That is long, because the jobs that then go back have to start over. */
const STUCK_TICKS = 3600;

interface Actions {
  ping(): void;
  /** Gives back the jobs that have not started. Returns whether there were any. */
  withdrawJobs(): boolean;
  /** Gives back the jobs that have started, and wait for the loop. */
  evictJobs(): void;
}

export class Watchdog {
  /** The ticks since the last message of the main thread. */
  #silentTicks = 0;
  /** The silent ticks in a row in which code outside any job has had the loop. */
  #programTicks = 0;
  /** The ticks since the last block. */
  #calmTicks = 0;
  /**
   * How long jobs wait for a blocked loop. It doubles whenever some go back, because they go to the end of their queue. Otherwise a program
   * that always computes for seconds would keep shuffling its queue, and might never start a job.
   */
  #patienceTicks = BLOCKED_TICKS;
  /** The jobs that have had the loop since the last message. One turn of the loop may run many blocks, one after the other. */
  readonly #blockers = new Set<number>();
  /** The ticks since the newest of them has got the loop. */
  #blockTicks = 0;
  /** At least twice the longest block that has ended. Otherwise jobs that all compute for long would keep restarting each other. */
  #stuckTicks = STUCK_TICKS;

  constructor(private readonly actions: Actions) {}

  get isBlocked(): boolean {
    return this.#silentTicks > BLOCKED_TICKS;
  }

  get silentMs(): number {
    return this.#silentTicks * TICK_MS;
  }

  /** For how long code outside any job has blocked the loop. The block of a job before it does not count. */
  get programBlockMs(): number {
    return this.#programTicks * TICK_MS;
  }

  onMessage(): void {
    this.#silentTicks = 0;
    this.#programTicks = 0;
  }

  tick(activeJobId: number): void {
    if (this.#silentTicks === 0) {
      this.actions.ping();
      this.#blockers.clear();
    }
    this.#silentTicks++;
    this.#programTicks = activeJobId === 0 ? this.#programTicks + 1 : 0;
    this.#calmTicks = this.isBlocked ? 0 : this.#calmTicks + 1;
    if (this.#calmTicks === CALM_TICKS) this.#patienceTicks = BLOCKED_TICKS;
    if (this.#silentTicks > this.#patienceTicks) {
      const hasWithdrawn = this.actions.withdrawJobs();
      if (hasWithdrawn) this.#patienceTicks *= 2;
    }
    this.#measureBlock(activeJobId);
  }

  #measureBlock(activeJobId: number): void {
    if (!this.#blockers.has(activeJobId)) {
      this.#blockers.add(activeJobId);
      this.#stuckTicks = Math.max(this.#stuckTicks, 2 * this.#blockTicks);
      this.#blockTicks = 0;
    }
    this.#blockTicks++;
    if (this.#blockTicks === this.#stuckTicks) this.actions.evictJobs();
  }
}
