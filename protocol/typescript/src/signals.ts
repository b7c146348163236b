// Closes the workers at SIGTERM and SIGINT, beside any listeners of the program.

import { setTimeout } from "./timers.js";

/** After a drain on a signal, the time for the program to end by itself. */
const EXIT_MS = 5_000;
const SIGNALS = ["SIGTERM", "SIGINT"] as const;

interface Closable {
  close(options: { force: boolean }): Promise<void>;
}

/** The workers that a signal closes, and whether each has had one. They share one listener for each signal. */
const workers = new Map<Closable, boolean>();
/** Outlasts a `once` listener, which is gone by the second signal. */
let programHasListened = false;

export function closeOnSignals(worker: Closable): void {
  workers.set(worker, false);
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
  for (const [worker, hadSignal] of workers) {
    workers.set(worker, true);
    // A second signal skips the rest of the grace period.
    closing.push(worker.close({ force: hadSignal }));
  }
  // A listener keeps Node.js from ending at the signal. If the program has one of its own, the end is left to it.
  if (programListens(signal)) programHasListened = true;
  void Promise.allSettled(closing).then(() => setTimeout(exitUnlessProgramListens, EXIT_MS, signal).unref());
}

function exitUnlessProgramListens(signal: NodeJS.Signals): void {
  if (!programHasListened && !programListens(signal)) process.exit();
}
