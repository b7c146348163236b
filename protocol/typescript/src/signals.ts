// Closes the workers at SIGTERM and SIGINT, beside any listeners of the program.

import { processClock as clock } from "./timers.js";

/** After a drain on a signal, the time for the program to end by itself. */
const EXIT_MS = 5_000;
const SIGNALS = ["SIGTERM", "SIGINT"] as const;

interface Closable {
  close(options: { force: boolean }): Promise<void>;
}

/** The workers that a signal closes. They share one listener for each signal. */
const workers = new Map<Closable, { hadSignal: boolean; exitWithinMs: number }>();
/** Outlasts a `once` listener, which is gone by the second signal. */
let programHasListened = false;

/** The time for the program to end by itself is cut short `exitWithinMs` after the signal. */
export function closeOnSignals(worker: Closable, exitWithinMs: number): void {
  workers.set(worker, { hadSignal: false, exitWithinMs });
  if (workers.size > 1) return;
  // Node.js removes a `once` listener before it calls it, so only a listener that runs first can count the program's own.
  for (const signal of SIGNALS) process.prependListener(signal, onSignal);
}

export function stopClosingOnSignals(worker: Closable): void {
  const wasListening = workers.delete(worker);
  if (!wasListening || workers.size > 0) return;
  for (const signal of SIGNALS) process.off(signal, onSignal);
}

function programListens(signal: NodeJS.Signals): boolean {
  return process.listeners(signal).some((listener) => listener !== onSignal);
}

/** Such a program decides by itself when its process ends. */
export function programHandlesSignals(): boolean {
  return programHasListened || SIGNALS.some(programListens);
}

function onSignal(signal: NodeJS.Signals): void {
  const closing: Promise<void>[] = [];
  let exitBy = clock.now();
  for (const [worker, { hadSignal, exitWithinMs }] of workers) {
    workers.set(worker, { hadSignal: true, exitWithinMs });
    exitBy = Math.max(exitBy, clock.now() + exitWithinMs);
    // A second signal skips the rest of the grace period.
    closing.push(worker.close({ force: hadSignal }));
  }
  // A listener keeps Node.js from ending at the signal. If the program has one of its own, the end is left to it.
  if (programListens(signal)) programHasListened = true;
  void Promise.allSettled(closing).then(() => {
    const leftMs = Math.max(exitBy - clock.now(), 0);
    clock.setTimeout(() => exitUnlessProgramListens(signal), Math.min(EXIT_MS, leftMs)).unref();
  });
}

function exitUnlessProgramListens(signal: NodeJS.Signals): void {
  if (!programHasListened && !programListens(signal)) process.exit();
}
