// The clocks that both threads share.

import { runInNewContext } from "node:vm";

// A test may fake the clocks of the main thread, whose times would then disagree with those of the background thread. A new context has
// the real `Date`, even if the fake is older than this module.
const { hrtime } = process;
const wallNow: () => number = runInNewContext("Date.now");

/** Milliseconds of a monotonic clock. */
export function now(): number {
  const [seconds, nanoseconds] = hrtime();
  return seconds * 1e3 + nanoseconds / 1e6;
}

/**
 * A time of a lease, by two clocks: the monotonic one stops while the machine sleeps, and the wall clock may be set back. The clock that has
 * gone further counts, so a lease may seem shorter than it is, and not longer.
 */
export type Moment = readonly [monotonic: number, wall: number];

export function moment(): Moment {
  return [now(), wallNow()];
}

export function after([monotonic, wall]: Moment, ms: number): Moment {
  return [monotonic + ms, wall + ms];
}

/** The milliseconds until a moment, which are negative after it. */
export function left([monotonic, wall]: Moment): number {
  return Math.min(monotonic - now(), wall - wallNow());
}
