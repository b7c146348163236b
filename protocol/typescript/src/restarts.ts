// Counts how often a blocked event loop has made a job start over. Runs in the background thread.
//
// A node does not count a delivery that is given back, and the process is about to end. So each restart is stored as a step of the job.

import type { Nodes } from "./http.js";
import { resumeSteps } from "./known-steps.js";
import type { QueueReceipt } from "./wire.js";

/**
 * Further restarts use an attempt each. Otherwise a stream of jobs that block for ever would restart a long job without end. One such job,
 * with the default of 10 attempts, stays well below this.
 */
const FREE_RESTARTS_MAX = 20;
/** The delay of a restart doubles up to this, so that a job outlasts a burst of blocking jobs: its free restarts take nine hours. */
const DELAY_MS_MAX = 3_600_000;
const STEP_PREFIX = "trine:restart:";
/** The deadline of each request. */
export const COUNT_MS = 10_000;

/** Uses one of a job's free restarts. Resolves to its delay, or to `undefined` if none is left. */
export async function useFreeRestart(nodes: Nodes, delivery: QueueReceipt): Promise<number | undefined> {
  let used = 0;
  try {
    const resumed = await resumeSteps(nodes, delivery, { deadline: COUNT_MS });
    const steps = "known" in resumed ? [...resumed.known.steps.values()] : [];
    used = steps.filter(({ name }) => name.startsWith(STEP_PREFIX)).length;
    if (used >= FREE_RESTARTS_MAX) return undefined;
    await nodes.call("queue/step", { ...delivery, name: `${STEP_PREFIX}${used + 1}`, result: { text: "null" } }, { deadline: COUNT_MS });
  } catch {
    // For example, there is no room for steps. That must not cost the job an attempt.
  }
  return Math.min((2 ** used - 1) * 1_000, DELAY_MS_MAX);
}
