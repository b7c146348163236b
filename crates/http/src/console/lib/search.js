// Finds, counts and changes messages. A node works on each request for a moment only, and says where the next goes on.
//
// A count or a search returns `as_of`, which names its moment. A change that passes this on spares every message that has come or changed
// its state since. So if a job dies while the user reads "Delete 12 dead messages?", it is not deleted with the twelve.

import { call } from "./api.js";
import { live } from "./live.js";

const PAGE = 25;
/** Requests for the causes of one queue. Older messages than those that they reach are left out. */
const CAUSE_REQUESTS_MAX = 5;

/**
 * One answer of a search.
 * @param {Criteria} criteria
 * @param {string | undefined} after
 * @param {number} count_max
 * @returns {Promise<Listing>}
 */
export async function find(criteria, after, count_max) {
  const page = await call("queue/search", { ...criteria, after, count_max });
  for (const message of page.messages) message.as_of = page.as_of;
  return page;
}

/**
 * A page of the messages that match. If one request does not fill it, it has `goesOn`, and the next request adds to it at once.
 * @param {Criteria} criteria
 * @param {string | undefined} after
 * @param {boolean} isHeld
 */
export function listing(criteria, after, isHeld) {
  /** @param {Listing | undefined} before @param {boolean} isAfterAction */
  async function load(before, isAfterAction) {
    const begun = before?.goesOn && !isAfterAction ? before : undefined;
    const page = await find(criteria, begun?.next ?? after, PAGE - (begun?.messages.length ?? 0));
    const messages = [...(begun?.messages ?? []), ...page.messages];
    // If every examined message matched, a short answer was cut for its large bodies, and the rest is not worth a second request.
    const isFull = messages.length >= PAGE || page.messages.length === page.examined;
    return Object.assign(page, {
      messages,
      examined: page.examined + (begun?.examined ?? 0),
      total: Math.max(page.total, begun?.total ?? 0),
      goesOn: !!page.next && (!isFull || messages.length === 0),
      wasLong: !!begun,
    });
  }
  /** @param {Listing} page */
  function everyMs({ goesOn, wasLong }) {
    if (goesOn) return 0;
    // A long search is too much work to repeat unasked.
    return wasLong ? Infinity : 3_000;
  }
  return live("queue/search", { ...criteria, after }, { slot: `${criteria.state} ${criteria.queue}`, everyMs, isHeld, load });
}

/** @param {number | undefined} one @param {number | undefined} other */
const earlier = (one, other) => (one && other ? Math.min(one, other) : (one ?? other));

/**
 * The messages of a state that have a cause. The cause of a scheduled job is what it waits for in its steps.
 * @param {string} queue
 * @param {State | undefined} state
 * @param {string} [cause] Without it, any.
 * @returns {Criteria}
 */
export const withCause = (queue, state, cause) => ({ queue, state, cause, steps: state === "scheduled" ? "waiting" : undefined });

/**
 * The causes in a state, the most frequent first.
 * @param {string} queue
 * @param {State} state
 * @param {number} requestsMax
 */
export function causes(queue, state, requestsMax = CAUSE_REQUESTS_MAX) {
  async function load() {
    // Here `steps` counts the requests. The more a result has taken, the less often it is refreshed.
    const all = { ...(await call("queue/causes", withCause(queue, state))), steps: 1 };
    for (; all.next && all.steps < requestsMax; all.steps++) {
      const { groups, examined, next } = await call("queue/causes", { ...withCause(queue, state), after: all.next });
      Object.assign(all, { next, examined: all.examined + examined });
      for (const older of groups) {
        const known = all.groups.find(({ cause }) => cause === older.cause);
        if (known) Object.assign(known, { count: known.count + older.count, first_ms: earlier(older.first_ms, known.first_ms) });
        else all.groups.push(older);
      }
    }
    all.groups.sort((one, other) => other.count - one.count);
    return all;
  }
  return live("queue/causes", { queue, state }, { load, everyMs: ({ next, steps = 1 }) => (next ? 30_000 : 5_000 * steps) });
}

/**
 * Counts the messages that match. A change with the returned `selection` leaves all others alone.
 * @param {Criteria} criteria
 * @param {() => boolean} isWanted
 * @returns {Promise<{ messages: number, selection: Selected }>}
 */
export async function countAll(criteria, isWanted) {
  let messages = 0;
  let after;
  for (;;) {
    /** @type {Answers["queue/count"]} */
    const answer = await call("queue/count", { ...criteria, after });
    messages += answer.messages;
    after = answer.next;
    if (!after || !isWanted()) return { messages, selection: { ...criteria, as_of: answer.as_of } };
  }
}

/**
 * Counts the jobs among some messages that have a step or a signal.
 * @param {Criteria[]} parts
 * @param {() => boolean} isWanted
 */
export async function countHalfDone(parts, isWanted) {
  const begun = parts.map(({ queue, state, ids, cause }) => countAll({ queue, state, ids, cause, steps: "begun" }, isWanted));
  return (await Promise.all(begun)).reduce((sum, { messages }) => sum + messages, 0);
}

/**
 * The `as_of` of a whole queue has a leading part, and then one for each partition, joined by `_`.
 * @param {string} as_of
 * @param {number} partition
 */
function momentOfPartition(as_of, partition) {
  const [, ...moments] = as_of.split("_");
  return `0_${moments[partition]}`;
}

/**
 * Selects rows of a list as they were when it found them. Ids and moments belong to one partition each.
 * @param {string} queue
 * @param {Found[]} rows
 */
export function selectionsOf(queue, rows) {
  /** @type {Map<string, Selected & { ids: number[] }>} */
  const all = new Map();
  for (const { id, state, partition, as_of = "" } of rows) {
    const own = partition === undefined ? { queue, as_of } : { queue: `${queue}#${partition}`, as_of: momentOfPartition(as_of, partition) };
    const key = JSON.stringify([own, state]);
    all.set(key, { ...own, state, ids: [...(all.get(key)?.ids ?? []), id] });
  }
  return [...all.values()];
}

/**
 * Returns the number of messages that it has changed.
 * @param {"queue/remove" | "queue/retry" | "queue/bury"} route
 * @param {Selected[]} selections
 * @param {number} [per_second]
 */
export async function changeAll(route, selections, per_second) {
  let changed = 0;
  try {
    for (const selection of selections) {
      let as_of = /** @type {string | undefined} */ (selection.as_of);
      while (as_of) {
        const { messages, next } = await call(route, { ...selection, as_of, per_second });
        changed += messages;
        as_of = next;
      }
    }
  } catch (error) {
    throw changed ? new Error(`stopped after ${changed} of the messages: ${/** @type {Error} */ (error).message}`) : error;
  }
  return changed;
}
