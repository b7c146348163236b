// Keeps an outage of the worker's own cluster from using up the attempts of a job whose handler has suffered from it.
//
// The error of a call does not prove an outage: its client may have a wrong address, or too short a deadline. No wait repairs that, so such
// a job has to fail.

import { AWAY_MS, foundAway, isOfNode } from "./call.js";
import { LostError, Snooze, TrineError, UnrecoverableError } from "./errors.js";
import type { Nodes } from "./http.js";
import { causesOf } from "./step-errors.js";
import type { QueueReceipt } from "./wire.js";

/** Only a part of the cluster may be away, and the job would then come back at once. */
export const OUTAGE_SNOOZE_MS = 1_000;

function isUnserved(error: unknown): error is Error {
  const isUnrenewedLock = error instanceof LostError && foundAway.has(error);
  return isUnrenewedLock || (error instanceof TrineError && isOfNode(error));
}

/** The errors of calls that no node has served, among the causes of an error. A handler that rejects or snoozes has decided for itself. */
export function unservedCalls(error: unknown): Error[] {
  try {
    if (error instanceof UnrecoverableError || error instanceof Snooze) return [];
    return [...causesOf(error)].filter(isUnserved);
  } catch {
    // A handler may throw anything, even an object whose getters throw.
    return [];
  }
}

/** Whether one of these calls has found the cluster away, through a client that shares an address with the worker's `nodes`. */
export function showsOutage(unserved: Error[], nodes: Nodes): boolean {
  return unserved.some((error) => foundAway.get(error)?.some((url) => nodes.connection.urls.includes(url)));
}

/** Whether an outage explains the error of a step's function. Asks the cluster if the error leaves that open. */
export async function isDueToOutage(error: unknown, nodes: Nodes, delivery: QueueReceipt): Promise<boolean> {
  const unserved = unservedCalls(error);
  if (unserved.length === 0) return false;
  if (showsOutage(unserved, nodes)) return true;
  // Any answer will do, and this request changes nothing.
  const probe = nodes.call("queue/suspicion", delivery, { deadline: AWAY_MS });
  const isAway = await probe.then(() => false, isOfNode);
  // The handler may end with this error after the cluster is back.
  if (isAway) for (const each of unserved) foundAway.set(each, nodes.connection.urls);
  return isAway;
}
