// What the views of queues share: the names of states and causes, addresses, and rates.

import { live } from "./live.js";
import { href } from "./route.js";

/** A message that has been ready for less than this is not waiting yet. */
export const WAIT_MS_MIN = 2_000;

/** @type {Record<State, string>} */
export const STATES = { ready: "Ready", in_flight: "In flight", scheduled: "Scheduled", retrying: "Retrying", dead: "Dead" };
export const STATE_NAMES = /** @type {State[]} */ (Object.keys(STATES));

/** @param {Counts} counts @param {State} state */
export const countOf = (counts, state) => (state === "scheduled" ? counts.delayed - counts.retrying : counts[state]);

export const canRetry = (/** @type {State} */ state) => state === "dead" || state === "retrying";

/** @type {Record<string, string>} */
export const REASONS = { max_deliveries: "Out of attempts", rejected: "Rejected", expired: "Expired", too_old: "Too old" };

/**
 * The lines of a chart of traffic.
 * @type {[figure: string, label: string, tone: string][]}
 */
export const TRAFFIC = [
  ["sent", "Sent", "ready"],
  ["acknowledged", "Acknowledged", "good"],
  ["failed", "Failed", "dead"],
];

/**
 * The address of a queue, at its failures or else at its first state that has messages.
 * @param {QueueLine} line
 */
export function queueHref(line) {
  const failedStates = line.failing ? STATE_NAMES.filter(canRetry) : [];
  const state = [...failedStates, ...STATE_NAMES].find((candidate) => countOf(line, candidate) > 0);
  return href(["queues", line.queue], { state });
}

/** The queue of which this may be a partition. */
export const wholeName = (/** @type {string} */ queue) => queue.replace(/(?<=.)#\d+$/, "");

/**
 * An id belongs to one partition.
 * @param {string} queue
 * @param {number | undefined} partition
 */
export const partitionName = (queue, partition) => (partition === undefined ? queue : `${queue}#${partition}`);

/**
 * A ranking goes through all queues, even with a filter. So the more there are, the less often the page asks.
 * @param {Record<string, unknown>} request
 * @param {import("./live.js").Options<Ranking>} options
 */
export function ranking(request, options) {
  // With a filter, the answer counts only the matches, so another request counts all queues.
  const unfiltered = request.contains ? live("queue/rank", { count_max: 1 }, { everyMs: 60_000 }) : undefined;
  const everyMs = (/** @type {Ranking} */ { total }) => {
    const queues = unfiltered?.data?.total ?? total;
    return Math.min(30_000, Math.max(2_000, queues / 2));
  };
  return live("queue/rank", request, { everyMs, ...options });
}

/**
 * Counters start again with a new leader, which leaves no rate.
 * @param {number} now
 * @param {number | undefined} before
 * @param {number} seconds
 */
export const rate = (now, before, seconds) => (before === undefined || now < before ? undefined : (now - before) / seconds);
