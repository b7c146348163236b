// Keeps an outage of the cluster from using up the attempts of a job whose handler has suffered from it.

import { isOfNode } from "./call.js";
import { Snooze, TrineError, UnrecoverableError } from "./errors.js";
import { causesOf } from "./step-errors.js";

/** Only a part of the cluster may be away, and the job would then come back at once. */
export const OUTAGE_SNOOZE_MS = 1_000;

/** Whether an error comes from a call that no node has served. A handler that rejects or snoozes its job has decided for itself. */
export function isDueToOutage(error: unknown): boolean {
  try {
    if (error instanceof UnrecoverableError || error instanceof Snooze) return false;
    // A fault of TLS is more likely a wrong setting, which no wait repairs.
    return [...causesOf(error)].some((cause) => cause instanceof TrineError && isOfNode(cause) && cause.code !== "Tls");
  } catch {
    // A handler may throw anything, even an object whose getters throw.
    return false;
  }
}
