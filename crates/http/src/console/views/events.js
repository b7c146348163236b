// The stream of a job, live. A stream may have a million events, so the page keeps only the newest ones.

import { ApiError, call, token } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, counted, sentence, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { here } from "../lib/route.js";
import { may } from "../lib/session.js";
import { card } from "../parts/basics.js";
import { stored } from "./steps.js";

const ENTRIES_MAX = 200;
/** With the node's deadline, a long poll still ends before `call` gives up. */
const WAIT_MS = 8_000;
/** While the page catches up with a long stream, it shows what it has after this time. */
const ROUND_MS = 500;
/** A dead job may be retried, and then emits again. */
const DEAD_EVERY_MS = 2_000;
/** @type {FollowedStream} */
const NOTHING_READ = { entries: [], after: 0, isCut: false, ended: false, state: "" };

/**
 * Follows a job's stream for as long as a view calls this. Undefined if the user may not read it.
 * @param {JobLink} job
 */
export function followedStream(job) {
  if (!may("queue:take", job.queue) && !may("cache:read")) return undefined;
  /** @param {FollowedStream} stream */
  function everyMs({ ended, state }) {
    if (!ended) return 0;
    return state === "dead" ? DEAD_EVERY_MS : Infinity;
  }
  /** @param {FollowedStream | undefined} before @param {boolean} isAfterAction @param {AbortSignal} signal */
  async function load(before, isAfterAction, signal) {
    // The view is incomplete until its first request, and one after an action, are answered.
    const waitMs = before && !isAfterAction ? WAIT_MS : 0;
    try {
      return await readOn(job, before ?? NOTHING_READ, waitMs, signal);
    } catch (error) {
      const isUnavailable = error instanceof ApiError && (error.code === "Forbidden" || error.hint === "needs_level");
      if (isUnavailable) return { ...NOTHING_READ, ended: true };
      throw error;
    }
  }
  return live("queue/events", job, { everyMs, load });
}

/**
 * Waits for the next page, and then reads those that are there already.
 * @param {JobLink} job
 * @param {FollowedStream} before
 * @param {number} waitMs
 * @param {AbortSignal} signal
 */
async function readOn(job, before, waitMs, signal) {
  const read = (/** @type {number} */ after, wait_ms = 0) => call("queue/events", { ...job, after, wait_ms }, token(), signal);
  const untilMs = performance.now() + ROUND_MS;
  let page = await read(before.after, waitMs);
  let stream = extended(before, page);
  while (page.events.length > 0 && !page.ended && performance.now() < untilMs) {
    page = await read(stream.after);
    stream = extended(stream, page);
  }
  return stream;
}

/** @param {FollowedStream} before @param {EventPage} page @returns {FollowedStream} */
function extended(before, { events, missed, after, ended, state }) {
  let entries = [...before.entries];
  if (missed > 0) entries.push({ offset: before.after + missed, missed });
  for (const event of events) {
    if (event.restart) entries = entries.filter(({ step }) => step !== event.step);
    entries.push(event);
  }
  return { entries: entries.slice(-ENTRIES_MAX), after, isCut: before.isCut || entries.length > ENTRIES_MAX, ended, state };
}

/**
 * Null if the job has not emitted anything.
 * @param {Live<FollowedStream>} followed
 */
export function streamCard({ data, error }) {
  if (!data?.entries.length) return null;
  const { entries, after, isCut, ended } = data;
  const rows = entries.map((entry, index) => row(entry, entries[index - 1]));
  const extent = isCut ? `the newest of ${count(after)} events` : counted(after, "event");
  return card(
    "Stream",
    `${extent} · ${ended ? "ended" : "live"}`,
    error && error.code !== "NoAnswer" && h("p.remark", "This is not up to date. ", sentence(error.message)),
    h("div.stream", { role: "group", "aria-label": "Stream", tabindex: 0 }, h("ol.steps", rows)),
  );
}

/** @param {StreamEntry} entry @param {StreamEntry | undefined} previous */
function row({ offset, step, value, restart, missed }, previous) {
  const beginsStep = step !== undefined && step !== previous?.step;
  return h(
    "li",
    { key: offset, class: (beginsStep || missed) && "begins" },
    beginsStep && (step ? h("strong", visible(step)) : h("strong.muted", "Before any step")),
    h("span.offset", count(offset)),
    missed && h("p.muted", `No longer stored: ${counted(missed, "event")}.`),
    restart && h("p.muted", "It runs again, so its earlier events are left out."),
    value && stored(value, `${here().path} event ${offset}`),
  );
}
