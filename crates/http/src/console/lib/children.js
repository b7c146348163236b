// One level of the tree below a job, put together from two sources.
//
// A queue knows the children of a job that it still has, but forgets the task and the times of each one that ends. The history knows
// those, and all children of a finished job. It has no maps: there, the items of a map are children of the job that has mapped them.

import { nodeNowMs } from "./api.js";
import { foundJobs, isUnfinished, jobKey, jobRecord } from "./jobs.js";
import { live, startedAtMs } from "./live.js";
import { wholeName } from "./queues.js";

/** The most jobs in one answer of a search. */
const FOUND_MAX = 100;
/** A child may be in another group than its parent, whose clock differs a little. */
const SKEW_MS = 60_000;
const FAILED = ["dead", "failed", "cancelled", "removed", "replaced"];

/**
 * A job or a map with its children, as its queue knows them.
 * @param {JobLink} job
 */
export const family = ({ queue, id }) => live("queue/children", { queue, id });

/** @param {{ state: string, moved_to?: JobLink }} job */
export const isInQueue = (job) => !job.moved_to && (isUnfinished(job) || job.state === "dead");

/** @param {Branch} child */
const rank = ({ state, children }) => (FAILED.includes(state) || children?.dead ? 0 : isUnfinished({ state }) ? 1 : 2);

/**
 * The time from a child's sending to its end, or until now. Undefined if that is not known.
 * @param {Branch} child
 */
export function tookMs(child, nowMs = nodeNowMs()) {
  const endMs = isUnfinished(child) ? nowMs : child.ended_ms;
  return child.sent_ms && endMs ? Math.max(0, endMs - child.sent_ms) : undefined;
}

/**
 * The failed ones first, then the running and the other unfinished ones, and the slowest first among each.
 * @param {Branch[]} children
 */
function ranked(children) {
  // All unfinished ones are measured to the same instant, so that they keep their order.
  const nowMs = nodeNowMs();
  const ms = (/** @type {Branch} */ child) => tookMs(child, nowMs) ?? -1;
  const runs = (/** @type {Branch} */ { state }) => Number(state === "running");
  return children.sort((one, other) => rank(one) - rank(other) || runs(other) - runs(one) || ms(other) - ms(one) || one.id - other.id);
}

/** @param {JobLink} job */
const linkOf = ({ queue, id }) => ({ queue, id });

/**
 * The children that a queue lists, with what the history adds.
 * @param {Live<Family>} listed
 * @param {JobLink} owner The job itself, or the job of the map.
 * @returns {Level}
 */
export function listedLevel(listed, owner) {
  const { parent, children } = /** @type {Family} */ (listed.data);
  const ids = [...new Set(children.filter(({ map }) => !map).map(({ id }) => id))].sort((one, other) => one - other);
  const found = ids.length > 0 ? foundJobs({ parent: linkOf(owner), ids }, FOUND_MAX, true, `children ${jobKey(parent)}`) : undefined;
  const records = new Map(found?.data?.jobs.map((job) => [jobKey(job), job]));
  const maps = children.filter(({ map }) => map);
  const steps = maps.length > 0 ? jobRecord(owner, `maps ${jobKey(owner)}`, maps.map(({ state }) => state).join()).data?.job?.steps : [];
  const branches = children.map((child) => {
    if (child.map) {
      // A map has the times of its step.
      const step = steps?.find(({ kind, name }) => kind === "call" && name === child.step);
      return { ...child, sent_ms: step?.began_ms, ended_ms: step?.ended_ms };
    }
    const record = records.get(jobKey(child));
    return {
      ...child,
      state: child.state === "gone" ? (record?.state ?? child.state) : child.state,
      task: child.task ?? record?.task,
      error: record?.error,
      // The age of a job starts over whenever it wakes, so the history's time goes first.
      sent_ms: record?.sent_ms ?? (child.age_ms && isUnfinished(child) ? Math.round(startedAtMs(listed, child.age_ms)) : undefined),
      ended_ms: isUnfinished(child) ? undefined : record?.ended_ms,
    };
  });
  return { children: ranked(branches), counts: parent.children, isCut: (parent.children?.sent ?? 0) > children.length, found };
}

/**
 * Searches only the time in which a job could send children, and not the whole history.
 * @param {JobLink & Partial<JobSummary>} owner
 * @param {string} [queue]
 */
function recordedChildren(owner, queue) {
  const since_ms = owner.sent_ms && Math.max(1, owner.sent_ms - SKEW_MS);
  const until_ms = owner.ended_ms && owner.ended_ms + SKEW_MS;
  return foundJobs({ parent: linkOf(owner), queue, since_ms, until_ms }, FOUND_MAX, true);
}

/**
 * The children of a job that has left its queue. Undefined if it had none.
 * @param {JobRecord} record
 * @returns {Level | undefined}
 */
export function recordedLevel(record) {
  if (record.children.length === 0 && !record.earlier_steps && !record.steps.some(({ kind }) => kind === "call")) return undefined;
  const found = recordedChildren(record);
  const isCut = !!found.data?.next;
  // A child may have no record of its own. A record that is behind the job's end still names its maps, which are no jobs.
  const named = found.data && !isCut && !isUnfinished(record) ? record.children.map((job) => ({ ...job, state: "gone" })) : [];
  const jobs = new Map([...named, ...(found.data?.jobs ?? [])].map((job) => [jobKey(job), job]));
  const steps = new Map(record.steps.flatMap(({ job, name }) => (job ? [[jobKey(job), name]] : [])));
  return { children: ranked([...jobs].map(([key, job]) => ({ ...job, step: steps.get(key) }))), isCut, found };
}

/**
 * The items of a map that has ended: its job's children in its queue that were sent after it, and that no other step has called.
 * @param {Branch} map
 * @param {JobLink & Partial<JobSummary>} owner
 * @param {Level} siblings The level that has the map.
 * @returns {Level}
 */
export function endedMapLevel(map, owner, siblings) {
  const found = recordedChildren(owner, wholeName(map.queue));
  const others = siblings.children.filter(({ queue, id }) => queue === map.queue && id !== map.id);
  const items = found.data?.jobs.filter(({ id }) => id > map.id && !others.some((other) => other.id === id)) ?? [];
  return { children: ranked(items), isCut: !!found.data?.next, isMixed: siblings.isCut || others.some((other) => other.map), found };
}

/**
 * Whether the `job` of a step is a map or may be one. A map has an id, but no page.
 * @param {Step} step
 * @param {Family | undefined} listed
 */
export function mayBeMap({ job, value, value_bytes }, listed) {
  if (!job || !listed) return true;
  const child = listed.children.find((child) => jobKey(child) === jobKey(job));
  // A long list leaves out the children that are done first, and the result of a map tells it from a call.
  return child ? !!child.map : !!value_bytes || !!value?.text?.startsWith('{"pages":');
}
