// The clocks that both threads share.

/** Milliseconds of a monotonic clock. */
export function now(): number {
  const [seconds, nanoseconds] = process.hrtime();
  return seconds * 1e3 + nanoseconds / 1e6;
}

/**
 * A time of a lease, by two clocks: the monotonic one stops while the machine sleeps, and the wall clock may be set back. The clock that has
 * gone further counts, so a lease may seem shorter than it is, and not longer.
 */
export type Moment = readonly [monotonic: number, wall: number];

export function moment(): Moment {
  return [now(), Date.now()];
}

export function after([monotonic, wall]: Moment, ms: number): Moment {
  return [monotonic + ms, wall + ms];
}

/** The milliseconds until a moment, which are negative after it. */
export function left([monotonic, wall]: Moment): number {
  return Math.min(monotonic - now(), wall - Date.now());
}
