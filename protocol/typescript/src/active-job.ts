// Tracks which job has the event loop of the main thread, so that a block counts only against the timeout of the job that causes it.
//
// An async hook calls `noteActiveJob` before each callback. When the loop passes from one job to another, and the first has kept it for
// long, the timeouts of all other jobs move back by that time. The active job is also written to shared memory, where the background thread
// can read it while this thread is blocked.

import { now } from "./clock.js";
import { type Scope, scope } from "./context.js";
import { ACTIVE_JOB } from "./messages.js";
import { clearTimeout, setTimeout } from "./timers.js";

/** A job blocks the loop once it has had it for longer. This much counts for all jobs, so a hung one times out even in a busy process. */
const BLOCK_MS = 50;

/** The background threads read this when the loop is blocked. All clients of the process share it, as they share the loop. */
export const activeJob: Float64Array = new Float64Array(new SharedArrayBuffer(3 * Float64Array.BYTES_PER_ELEMENT));
const timeouts = new Set<JobTimeout>();
let active: Scope | undefined;
/** Is up to date only while there are timeouts. */
let activeSince = 0;
let heartbeat: NodeJS.Timeout | undefined;

/** Call it whenever the code of another job may begin to run. */
export function noteActiveJob(): void {
  const current = scope.getStore();
  // The steps and branches of a job have scopes of their own.
  if (current?.id !== active?.id || current?.threadId !== active?.threadId) switchTo(current);
}

function switchTo(next: Scope | undefined): void {
  if (timeouts.size > 0) postponeOtherTimeouts();
  active = next;
  activeJob[ACTIVE_JOB.timeoutAt] = next?.timeout?.at ?? Infinity;
  activeJob[ACTIVE_JOB.threadId] = next?.threadId ?? 0;
  activeJob[ACTIVE_JOB.id] = next?.id ?? 0;
}

function postponeOtherTimeouts(): void {
  const time = now();
  const blockedMs = time - activeSince - BLOCK_MS;
  activeSince = time;
  if (!active || blockedMs <= 0) return;
  for (const timeout of timeouts) {
    if (timeout !== active.timeout) timeout.at += blockedMs;
  }
}

/** Marks the loop as free whenever a timer gets to run. Otherwise the job that ran last would seem to block a loop that is idle. */
function beat(): void {
  switchTo(undefined);
  if (timeouts.size > 0) heartbeat?.refresh();
  else heartbeat = undefined;
}

/** The timeout of the job that is starting. It stands still while another job blocks the event loop. */
export class JobTimeout {
  at: number;
  #timer: NodeJS.Timeout;

  constructor(
    job: Scope,
    private readonly ms: number,
    readonly expire: () => void,
  ) {
    activeSince = now();
    this.at = activeSince + ms;
    this.#timer = setTimeout(() => this.#onTimer(), ms);
    job.timeout = this;
    switchTo(job);
    timeouts.add(this);
    heartbeat ??= setTimeout(beat, BLOCK_MS / 2).unref();
  }

  /** Gives the job its whole time again, and `extraMs` on top. */
  restart(extraMs = 0): void {
    if (!timeouts.has(this)) return;
    this.at = now() + this.ms + extraMs;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#onTimer(), this.ms);
    if (active?.timeout === this) activeJob[ACTIVE_JOB.timeoutAt] = this.at;
  }

  stop(): void {
    clearTimeout(this.#timer);
    timeouts.delete(this);
  }

  #onTimer(): void {
    const leftMs = Math.ceil(this.at - now());
    if (leftMs > 0) this.#timer = setTimeout(() => this.#onTimer(), leftMs);
    else this.expire();
  }
}
