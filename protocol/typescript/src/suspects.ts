// Keeps jobs apart that may have crashed a worker, so that the next crash shows which of them is to blame.
//
// A node does that within each queue or partition, for each consumer name. A process that serves several applies the same rule across
// them. A crash ends all workers of all clients, so the state here is that of the process.

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import type { Nodes } from "./http.js";
import { sleep } from "./timers.js";
import type { QueueReceipt } from "./wire.js";

/** Lets the declines of a job's neighbours reach the cluster before that job can crash the process. */
const PAUSE_MS = 250;
/** A cluster that does not answer must not hold up a job for long. */
const ASK_MS = 5_000;
export const CONFLICT_REASON = "waiting for another job that may have crashed a worker";

/** Containers can share both a host name and a process id, so the name has a random part. */
const random = randomBytes(4).toString("hex");

export function consumerName(): string {
  return `${hostname().slice(0, 40)}-${process.pid}-${random}`;
}

/** The queues of each worker that runs. */
export const servedQueues = new Set<ReadonlySet<string>>();
/** The jobs whose last delivery has timed out, by their attempts. */
const held = new Map<object, { partition: string; isSuspect: boolean }>();

/** Whether a delivery needs `admit` before it starts. */
export function needsAdmission({ queue, receipt }: QueueReceipt, attempt: number): boolean {
  if (attempt < 2) return false;
  if (receipt.includes("#")) return true;
  return [...servedQueues].some((queues) => queues.size > 1 || !queues.has(queue));
}

/** Resolves to whether the job may start. If so, it counts as held until `dismiss`. */
export async function admit(nodes: Nodes, attempt: object, delivery: QueueReceipt): Promise<boolean> {
  // An older node does not have the route.
  const answer = await nodes.call("queue/suspicion", delivery, { deadline: ASK_MS }).catch(() => undefined);
  const isSuspect = answer?.suspicion === "suspect";
  if (!isSuspect && answer?.suspicion !== "timed_out") return true;
  const [, number = ""] = delivery.receipt.split("#");
  const partition = `${delivery.queue}#${number}`;
  for (const other of held.values()) {
    if (other.partition !== partition && (isSuspect || other.isSuspect)) return false;
  }
  held.set(attempt, { partition, isSuspect });
  await sleep(PAUSE_MS);
  return true;
}

export function dismiss(attempt: object): void {
  held.delete(attempt);
}
