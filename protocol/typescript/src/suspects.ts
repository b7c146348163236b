// Keeps jobs apart that may have crashed a worker, so that the next crash shows which of them is to blame.
//
// A node does that within each queue or partition, for each consumer name. A crash ends all workers of all clients, so this file applies
// the same rule to all jobs of the process.

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { now } from "./clock.js";
import { hasCode } from "./errors.js";
import type { Nodes } from "./http.js";
import { sleep } from "./timers.js";
import type { QueueReceipt } from "./wire.js";

/** Lets the declines of a job's neighbours reach the cluster before that job can crash the process. */
const PAUSE_MS = 250;
/** A cluster that does not answer must not hold up a job for long. */
const ASK_MS = 5_000;
/** How long a client asks no more after an older node has refused the question. */
const REFUSED_MS = 60_000;
/** The node knows this text, and does not count it as a failure. */
export const CONFLICT_REASON = "waiting for another job that may have crashed a worker";

/** Containers can share both a host name and a process id, so the name has a random part. */
const random = randomBytes(4).toString("hex");

export function consumerName(): string {
  return `${hostname().slice(0, 40)}-${process.pid}-${random}`;
}

/** A delivery that is about to start. */
interface Candidate extends QueueReceipt {
  isLastAttempt: boolean;
}

/** A job whose last delivery has timed out. */
interface Held {
  nodes: Nodes;
  delivery: QueueReceipt;
  isSuspect: boolean;
}

const held = new Map<Candidate, Held>();
/** When a node of each client has last lacked the route. */
const refusedAt = new WeakMap<Nodes, number>();

/** Resolves to whether a job that has been delivered before may start. If it is under suspicion, it counts as held until `dismiss`. */
export async function admit(nodes: Nodes, job: Candidate): Promise<boolean> {
  const delivery = { queue: job.queue, receipt: job.receipt };
  const suspicion = await askSuspicion(nodes, delivery);
  if (suspicion !== "suspect" && suspicion !== "timed_out") return true;
  // The node may not know the task's limit.
  const isSuspect = suspicion === "suspect" || job.isLastAttempt;
  const conflicts = () => [...held].filter(([, other]) => isSuspect || other.isSuspect);

  await Promise.all(conflicts().map(([otherJob, other]) => dismissIfCleared(otherJob, other)));
  // Nothing is awaited between the check and the entry, so of two conflicting jobs that arrive together, exactly one is held.
  if (conflicts().length > 0) return false;
  held.set(job, { nodes, delivery, isSuspect });
  await sleep(PAUSE_MS);
  return true;
}

export function dismiss(job: Candidate): void {
  held.delete(job);
}

/** Without this, a job that hangs would keep the others waiting for ever. A job stays held if its node does not answer. */
async function dismissIfCleared(job: Candidate, { nodes, delivery }: Held): Promise<void> {
  const suspicion = await askSuspicion(nodes, delivery);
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
