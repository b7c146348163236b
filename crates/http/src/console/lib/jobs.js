// The history of jobs: one job's record, and the search in all queues.

import { call } from "./api.js";
import { live } from "./live.js";
import { href } from "./route.js";

/** A search shows what it has found after this time, and goes on. */
const ROUND_MS = 500;
/** After this much work, a search waits for its user, who may have left the tab open. */
const SEARCH_MS_MAX = 30_000;
/** A list that refreshes itself pauses this many times as long as its search took. */
const PAUSE_FACTOR = 100;
/** A request may have failed because the history's readers are busy. */
const RETRY_MS = 10_000;

/** @param {JobLink} job */
export const jobHref = ({ queue, id }) => href(["queues", queue, id]);

/** @param {JobLink} job */
export const jobKey = ({ queue, id }) => `${id} ${queue}`;

/**
 * "Job 351" for a task, and "Message 351" for anything else.
 * @param {{ id: number | string, task?: string }} job
 */
export const jobName = ({ id, task }) => `${task ? "Job" : "Message"} ${id}`;

/** @param {{ state: string }} job */
export const isUnfinished = ({ state }) => ["waiting", "delayed", "running"].includes(state);

/**
 * What the history keeps of a queue.
 * @param {string} [queue] Without it, the default of all queues.
 */
export const retention = (queue) => live("job/retention", { queue }, { everyMs: 60_000, retryMs: RETRY_MS });

/**
 * @param {JobLink} job
 * @param {string} slot As for `live`.
 * @param {string} [stage] A change of this text asks again at once.
 */
export function jobRecord({ queue, id }, slot, stage) {
  // Celery's worker has yet to say how an acknowledged task has ended.
  const everyMs = (/** @type {JobShown} */ { job }) => (job && (isUnfinished(job) || job.state === "acknowledged") ? 3_000 : 20_000);
  return live("job/show", { queue, id, stage }, { slot, everyMs, retryMs: RETRY_MS, load: () => call("job/show", { queue, id }) });
}

/**
 * Whether the caller of a dead job has gone on without it. Undefined if the node does not answer.
 * @param {JobLink} job
 * @returns {Promise<boolean | undefined>}
 */
export async function isGivenUp({ queue, id }) {
  const shown = await call("job/show", { queue, id }).catch(() => undefined);
  return shown && !!shown.job?.given_up;
}

/**
 * A page of the jobs that match. A node's answer may be short or empty although more follow, so one page can take many requests.
 * @param {JobFilter & { after?: string }} request
 * @param {number} size
 * @param {boolean} isRefreshed False for what may read the whole history, which only the user repeats.
 * @param {string} [slot] As for `live`.
 */
export function foundJobs(request, size, isRefreshed, slot) {
  /** @param {JobListing | undefined} before @param {boolean} isAfterAction */
  async function load(before, isAfterAction) {
    /** @type {JobListing} */
    let page = before?.goesOn && !isAfterAction ? before : { jobs: [], next: request.after, complete_since_ms: 0, tookMs: 0, goesOn: true };
    const untilMs = page.tookMs + ROUND_MS;
    while (page.goesOn && page.tookMs < untilMs) page = await extended(page, request, size);
    return page;
  }
  /** @param {JobListing} page */
  function everyMs({ goesOn, tookMs }) {
    if (goesOn) return 0;
    return isRefreshed ? Math.max(5_000, PAUSE_FACTOR * tookMs) : Infinity;
  }
  return live("job/search", request, { slot, everyMs, retryMs: RETRY_MS, load });
}

/** @param {JobListing} page @param {JobFilter} filter @param {number} size @returns {Promise<JobListing>} */
async function extended(page, filter, size) {
  const askedMs = performance.now();
  const found = await call("job/search", { ...filter, after: page.next, count_max: size - page.jobs.length });
  const tookMs = page.tookMs + performance.now() - askedMs;
  // Different replicas may answer the requests of one page, and each may list a job.
  const jobs = [...new Map([...page.jobs, ...found.jobs].map((job) => [jobKey(job), job])).values()];
  return {
    jobs,
    next: found.next,
    complete_since_ms: Math.max(page.complete_since_ms, found.complete_since_ms),
    unsearched: found.unsearched,
    tookMs,
    goesOn: !!found.next && jobs.length < size && tookMs < SEARCH_MS_MAX,
  };
}
