// Finds out whether a worker's cluster is below feature level 6. Such a cluster hands out jobs, and refuses only later requests, such as those
// of steps. So a worker asks for something of that level before it starts its first job.

import { pause } from "./call.js";
import { isRefusal, needsLevel, TrineError } from "./errors.js";
import type { Abortable, Nodes } from "./http.js";
import type { Clock } from "./timers.js";

/**
 * How long a cluster with leaders has to refuse. A node of 0.5.0 with a new data directory does not know the level until it has caught up
 * with a leader, and meanwhile refuses as if that were 1.
 */
const DOUBT_MS = 10_000;
const ASK_AGAIN_MS = 2_000;

type Limits = Abortable & { deadline: number };

/**
 * Throws an error with `needsLevel` if the level is too low, and another if no node answers. The worker must be permitted to take from the
 * queue. `onDoubt` learns of each refusal that may be premature.
 */
export async function checkLevel(nodes: Nodes, queue: string, limits: Limits, clock: Clock, onDoubt: () => void): Promise<void> {
  let lastLeaderless = clock.now();
  for (;;) {
    try {
      await nodes.call("job/tasks", { queue }, limits);
      return;
    } catch (error) {
      if (!(error instanceof TrineError) || error.code === "UnknownCommand") throw error;
      // The outcome of a refusal is unknown if a second try is in flight, so only the code and the hint count here.
      if (!needsLevel(error)) {
        if (isRefusal(error)) return;
        throw error;
      }
      onDoubt();
      if (!(await hasLeaders(nodes, limits))) lastLeaderless = clock.now();
      if (clock.now() - lastLeaderless >= DOUBT_MS) throw error;
    }
    await pause(ASK_AGAIN_MS, limits.signal, clock);
  }
}

/** Whether each group has a leader. A refusal to tell counts as yes, or the check would never end. */
async function hasLeaders(nodes: Nodes, limits: Limits): Promise<boolean> {
  try {
    const { groups } = await nodes.call("cluster/show", {}, limits);
    return groups.length > 0 && groups.every(({ leader }) => leader);
  } catch (error) {
    return isRefusal(error);
  }
}
