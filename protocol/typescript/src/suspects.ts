// Keeps jobs apart that may have crashed a worker, so that the next crash shows which of them is to blame.
//
// A node does that within each queue or partition, for each consumer name. A crash ends all workers of all clients, so this file applies
// the same rule to all jobs of the process.
//
// It also keeps a suspect away from the jobs in their last attempt. A node cannot do that, because it often does not know a task's limit.

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { now } from "./clock.js";
import { hasCode } from "./errors.js";
import type { Nodes } from "./http.js";
import { lastAttempts } from "./last-attempts.js";
import { sleep } from "./timers.js";
import type { QueueReceipt } from "./wire.js";

/** Lets the declines of a job's neighbours reach the cluster before that job can crash the process. */
const PAUSE_MS = 250;
/** A cluster that does not answer must not hold up a job for long. */
const ASK_MS = 5_000;
/** How long a client asks no more after an older node has refused the question. */
const REFUSED_MS = 60_000;
/** The longest that the slot of a declined last attempt stays empty. A long suspect must not stop a whole queue. */
const SLOT_REST_MS = 10_000;

/** Containers can share both a host name and a process id, so the name has a random part. */
const random = randomBytes(4).toString("hex");

export function consumerName(): string {
  return `${hostname().slice(0, 40)}-${process.pid}-${random}`;
}

/** A delivery that is about to start. */
export interface Candidate extends QueueReceipt {
  attempt: number;
  isLastAttempt: boolean;
}

/** A job whose last delivery has timed out. */
interface Held {
  nodes: Nodes;
  delivery: QueueReceipt;
  isSuspect: boolean;
  /** Are called when the job has ended or is cleared. */
  waiters: Set<() => void>;
}

/** Why a job has to be declined. */
interface Conflict {
  /** The suspect for which the slot of a last attempt stays taken. */
  keepsSlotFor?: Candidate;
}

const held = new Map<Candidate, Held>();
/** Tells the background threads whether the process holds a suspect: 1 or 0. */
export const suspectFlag: Int32Array = new Int32Array(new SharedArrayBuffer(4));
/** When a node of each client has last lacked the route. */
const refusedAt = new WeakMap<Nodes, number>();

/** Admits a job that needs no question to a node, as most do. After `false`, call `admit`. */
export function admitAtOnce(job: Candidate): boolean {
  if (job.attempt > 1) return false;
  if (!job.isLastAttempt) return true;
  lastAttempts.add(job);
  return findSuspect() === undefined;
}

/**
 * Resolves when a job may start, or else to its conflict. If it is under suspicion, it counts as held until `dismiss`. The signal ends the
 * wait, and the job must then not start.
 */
export async function admit(nodes: Nodes, job: Candidate, signal: AbortSignal): Promise<Conflict | undefined> {
  // Before any request, because a crash during one would kill the job too.
  if (job.isLastAttempt) lastAttempts.add(job);
  const delivery = { queue: job.queue, receipt: job.receipt };
  const suspicion = job.attempt > 1 ? await askSuspicion(nodes, delivery) : "none";
  if (signal.aborted) return undefined;
  if (suspicion !== "suspect" && suspicion !== "timed_out") {
    return job.isLastAttempt ? admitLastAttempt() : undefined;
  }
  // The node may not know the task's limit.
  const isSuspect = suspicion === "suspect" || job.isLastAttempt;
  const conflicts = () => [...held].filter(([, other]) => isSuspect || other.isSuspect);

  await Promise.all(conflicts().map(([otherJob]) => dismissIfCleared(otherJob)));
  // Nothing is awaited between the check and the entry, so of two conflicting jobs that arrive together, exactly one is held.
  if (conflicts().length > 0) return {};
  held.set(job, { nodes, delivery, isSuspect, waiters: new Set() });
  if (isSuspect) Atomics.store(suspectFlag, 0, 1);
  // Otherwise the job would wait for itself.
  lastAttempts.delete(job);
  await sleep(PAUSE_MS);
  // No new last attempt starts meanwhile, because the suspect is held.
  if (isSuspect) await lastAttempts.ended(signal);
  return undefined;
}

async function admitLastAttempt(): Promise<Conflict | undefined> {
  const suspect = findSuspect();
  if (!suspect) return undefined;
  await dismissIfCleared(suspect);
  const keepsSlotFor = findSuspect();
  return keepsSlotFor ? { keepsSlotFor } : undefined;
}

/** The one suspect that the process may hold. A job enters `lastAttempts` first, so either it sees a suspect, or that waits for it. */
export function findSuspect(): Candidate | undefined {
  for (const [other, { isSuspect }] of held) {
    if (isSuspect) return other;
  }
  return undefined;
}

/**
 * A job's report lets the node deliver the next suspect, which must not find this one still held. But it has to wait for the report, which a
 * crash would lose.
 */
export function beginReport(job: Candidate): void {
  if (!held.has(job)) return;
  lastAttempts.add(job);
  dismiss(job);
}

export function dismiss(job: Candidate): void {
  const entry = held.get(job);
  if (!entry) return;
  held.delete(job);
  if (entry.isSuspect) Atomics.store(suspectFlag, 0, 0);
  for (const wake of entry.waiters) wake();
}

/** Calls `freeSlot` when a suspect has ended or is cleared, or else after `SLOT_REST_MS`. */
export function restSlot(suspect: Candidate, freeSlot: () => void): void {
  const waiters = held.get(suspect)?.waiters;
  if (!waiters) {
    freeSlot();
    return;
  }
  const wake = () => {
    if (waiters.delete(wake)) freeSlot();
  };
  waiters.add(wake);
  void sleep(SLOT_REST_MS, { ref: false }).then(wake);
  // The background thread declines without this question.
  void dismissIfCleared(suspect);
}

/** Without this, a job that hangs would keep the others waiting for ever. A job stays held if its node does not answer. */
async function dismissIfCleared(job: Candidate): Promise<void> {
  const entry = held.get(job);
  if (!entry) return;
  const suspicion = await askSuspicion(entry.nodes, entry.delivery);
  if (suspicion === "none") dismiss(job);
}

/** Resolves to `undefined` after any error, such as that of an older node. */
async function askSuspicion(nodes: Nodes, delivery: QueueReceipt): Promise<string | undefined> {
  const sinceRefusalMs = now() - (refusedAt.get(nodes) ?? -Infinity);
  if (sinceRefusalMs < REFUSED_MS) return undefined;
  try {
    const answer = await nodes.call("queue/suspicion", delivery, { deadline: ASK_MS });
    return answer.suspicion;
  } catch (error) {
    if (hasCode(error, "UnknownCommand")) refusedAt.set(nodes, now());
    return undefined;
  }
}
