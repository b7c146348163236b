// The real timers. A test may replace the global ones with fakes, but leases and deadlines have to follow the time of the cluster.

import timers from "node:timers";
import { now } from "./clock.js";

export const { setTimeout, clearTimeout, setImmediate } = timers;
export const { queueMicrotask } = globalThis;
const { nextTick } = process;

/**
 * Calls a function once the calls of this turn have been made. An idle client waits only for the code and the promises that run now. A
 * busy one also waits for the other callbacks that are ready, such as those of a web server's requests.
 */
export function atEndOfTurn(isBusy: boolean, call: () => void): void {
  if (isBusy) setImmediate(call);
  else nextTick(call);
}

/**
 * The time of a client's deadlines and of its workers' drains. The tests of this package inject one that they can move. Leases and the
 * timeouts of jobs do not use it, because both threads have to agree on those.
 */
export interface Clock {
  now(): number;
  setTimeout(call: () => void, ms: number): NodeJS.Timeout;
  clearTimeout(timer: NodeJS.Timeout | undefined): void;
}

export const realClock: Clock = { now, setTimeout, clearTimeout };
/** The clock of what all clients of a process share: its suspects and its signals. Tests replace its methods. */
export const processClock: Clock = { ...realClock };
/**
 * The least wait for a connection, a probe or an answer. After it a node counts as frozen, which makes the outcome of a write unknown. A node
 * on a loaded machine exceeds the usual limits, so the tests of this package raise it. Those in `protocol/conformance` do not.
 */
export const patience = { ms: 0 };

/** With `ref: false`, the wait does not keep the process alive. */
export function sleep(ms: number, { ref = true, clock = realClock } = {}): Promise<void> {
  return new Promise((resolve) => {
    const timer = clock.setTimeout(resolve, ms);
    if (!ref) timer.unref();
  });
}
