// The state of the cluster, its last hour, and what is wrong in its queues. Views call these functions at each drawing, and get
// the newest answer that `live` has polled.

import { call, nodeNowMs } from "./api.js";
import { live } from "./live.js";
import { may } from "./session.js";

export const HOUR_MS = 3_600_000;
/** The newest samples are asked for again, because a slow node may have lacked them. */
const OVERLAP_MS = 15_000;

export const cluster = () => live("cluster/show", { activity: may("node:metrics") }, { slot: "all" });

/**
 * Finding problems takes a scan of all queues, so the more queues there are, the less often the page asks.
 * @param {number} queues
 */
export const survey = (queues) => live("cluster/show", { queues: true }, { everyMs: Math.max(5_000, queues * 3) });

/** Undefined until it has come, and without the permission. */
export const timeline = () => (may("node:metrics") ? live("cluster/timeline", {}, { everyMs: 5_000, load }).data : undefined);

/**
 * Asks only for the samples that the previous answer lacks, and drops those older than an hour.
 * @param {Timeline | undefined} before
 */
async function load(before) {
  const known = before?.samples ?? [];
  const since_ms = Math.max(0, (known.at(-1)?.at_ms ?? 0) - OVERLAP_MS);
  const answer = await call("cluster/timeline", { since_ms });
  const kept = known.filter(({ at_ms }) => at_ms < since_ms && at_ms > nodeNowMs() - HOUR_MS);
  return { ...answer, samples: [...kept, ...answer.samples] };
}

/**
 * The last hour of the cluster, with its counts as rates.
 * @returns {Series}
 */
export function activity() {
  const { samples, every_ms } = timeline() ?? { samples: [], every_ms: 1 };
  const sample = (/** @type {ClusterSample} */ { at_ms, median_us, slowest_us, ...counts }) => {
    const reads = counts.found + counts.missing;
    const hit_ratio = reads > 0 ? counts.found / reads : undefined;
    return { atMs: at_ms, figures: { ...perSecond(counts, every_ms), median_us, slowest_us, hit_ratio } };
  };
  return { everyMs: every_ms, samples: samples.map(sample) };
}

/** @param {Record<string, number>} counts @param {number} ms @returns {Figures} */
export const perSecond = (counts, ms) => Object.fromEntries(Object.entries(counts).map(([name, count]) => [name, (count * 1_000) / ms]));
