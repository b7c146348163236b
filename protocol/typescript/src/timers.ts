// The real timers. A test may replace the global ones with fakes, but leases and deadlines have to follow the time of the cluster.

import timers from "node:timers";

export const { setTimeout, clearTimeout, setImmediate } = timers;
export const { queueMicrotask } = globalThis;

/** With `ref: false`, the wait does not keep the process alive. */
export function sleep(ms: number, { ref = true } = {}): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    if (!ref) timer.unref();
  });
}
