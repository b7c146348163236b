// The steps of a job. The node sends the newest 1,000 at once, so the page filters and pages by itself.

import { mayBeMap } from "../lib/children.js";
import { h } from "../lib/dom.js";
import { age, bytes, count, counted, visible } from "../lib/format.js";
import { live, redraw } from "../lib/live.js";
import { here } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, card, loaded } from "../parts/basics.js";
import { parsed, preview, show } from "../parts/data.js";
import { jobLink } from "../parts/jobs.js";
import { filter, pager } from "../parts/table.js";

const PAGE = 25;
/** A longer value does not fit a line on a phone. */
const SHORT_MAX = 40;
const LINE_MAX = 200;
/** A wait without a timeout lasts ten years. */
const ENDLESS_MS = 3_650 * 86_400_000;
/** @type {Record<string, string | undefined>} */
const TONES = { done: "good", waiting: "scheduled", timed_out: "retrying", failed: "dead" };
/** @type {Record<string, string | undefined>} */
const ENDINGS = { run: "runs again", sleep: "ends", wait: "times out" };

/**
 * The values that are unfolded. The others are not drawn, because one may have 100,000 elements.
 * @type {Set<string>}
 */
const unfolded = new Set();

/**
 * The steps that a job waits in. A function that will be retried has the same state.
 * @param {Job} job
 */
export const openWaits = ({ steps = [] }) => steps.filter(({ state, kind }) => state === "waiting" && kind !== "run");

/**
 * The time until a message is due, in words. Undefined if nothing but a signal or a called job makes it due.
 * @param {Course & { wait?: StepWait }} message
 * @param {number} passedMs
 */
export function dueIn({ due_in_ms, wait }, passedMs) {
  // What is left of the ten years shrinks as the job waits, so anything over half of them counts.
  const isEndless = wait && !wait.what.startsWith("sleeps") && (due_in_ms ?? 0) > ENDLESS_MS / 2;
  return due_in_ms && !isEndless ? age(due_in_ms - passedMs) : undefined;
}

/** @param {JobLink} place @param {Job} job @param {number} passedMs @param {Family | undefined} listed The job's children. */
export function steps(place, { steps: all = [], earlier_steps }, passedMs, listed) {
  const { step = "", after } = here().query;
  const isOpen = (/** @type {Step} */ { state }) => Number(state === "waiting" || state === "failed");
  // The steps that wait or have failed come first, and then the newest.
  const found = all
    .filter(({ name }) => name.toLowerCase().includes(step.toLowerCase()))
    .reverse()
    .sort((one, other) => isOpen(other) - isOpen(one) || one.age_ms - other.age_ms);
  // The address has the position of the page's first step, and may have been edited.
  const wantedStart = Math.trunc(Number(after)) || 0;
  const start = Math.max(0, Math.min(wantedStart, found.length - 1));
  const page = found.slice(start, start + PAGE);
  const end = start + page.length;
  const isLong = all.length > PAGE || step || after;
  const extent = page.length ? `${count(start + 1)} to ${count(end)} of ${counted(found.length, "step")}` : "No step has such a name";
  return card(
    "Steps",
    isLong ? filter("step", "Filter steps") : "newest first",
    earlier_steps && h("p.remark", `This list leaves out ${counted(earlier_steps, "earlier step")}.`),
    h(
      "ol.steps",
      { "aria-label": "Steps" },
      page.map((one) => row(place, mayBeMap(one, listed) ? { ...one, job: undefined } : one, passedMs)),
    ),
    isLong && pager(extent, end < found.length ? String(end) : undefined),
  );
}

/** @param {JobLink} place @param {Step} step @param {number} passedMs */
function row(place, { name, kind, state, value, value_bytes, left_ms, age_ms, job, reason }, passedMs) {
  const key = `${kind} ${name}`;
  // A call's time is only that until the node looks at the called job again.
  const hasEnd = left_ms !== undefined && kind !== "call" && left_ms + age_ms < ENDLESS_MS;
  const time = state === "waiting" ? `for ${age(age_ms + passedMs)}` : `${age(age_ms + passedMs)} ago`;
  return h(
    "li",
    { key },
    h(
      "div",
      h("strong", visible(name)),
      h("span.muted", kind),
      kind === "run" && state === "waiting" ? badge("retrying", "retrying") : badge(state.replace("_", " "), TONES[state]),
      h("span.muted.when", time, hasEnd && [", ", left(kind, left_ms - passedMs)]),
    ),
    job && h("p", jobLink(job)),
    reason && h("p", h("code", failureText(reason))),
    value && stored(value, `${here().path} ${key}`),
    value_bytes && may("queue:take", place.queue) && largeValue({ ...place, kind, name }, value_bytes, `${here().path} ${key}`),
  );
}

/**
 * Workers store an error as JSON, with details that only a replay needs.
 * @param {string} reason
 */
export function failureText(reason) {
  const { type, message } = parsed(reason) ?? {};
  return typeof type === "string" && typeof message === "string" ? `${type}: ${message}` : reason;
}

/** @param {string} kind @param {number} ms */
const left = (kind, ms) => (ms <= 0 ? "due" : `${ENDINGS[kind]} in ${age(ms)}`);

/** @param {Data} value @param {string} id */
export function stored(value, id) {
  // A value is no message, so one with a member `task` does not read as a call.
  const line = h("code", value.text?.slice(0, LINE_MAX) ?? preview(value));
  if (value.text !== undefined && value.text.length <= SHORT_MAX) return h("p", line);
  return foldable(id, line, () => show(value).block);
}

/**
 * A value that the job's state leaves out. It is fetched once, when the user unfolds it.
 * @param {JobLink & { kind: string, name: string }} step
 * @param {number} size
 * @param {string} id
 */
function largeValue(step, size, id) {
  const draw = (/** @type {{ value?: Data }} */ { value }) => (value ? show(value).block : h("p.muted", "The job has it no longer."));
  return foldable(id, `Show its value (${bytes(size)})`, () => loaded(live("queue/step-value", step, { everyMs: Infinity }), draw));
}

/** @param {string} id @param {Child} summary @param {() => Child} content */
function foldable(id, summary, content) {
  const ontoggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => {
    unfolded[target.open ? "add" : "delete"](id);
    redraw();
  };
  return h("details", { open: unfolded.has(id), ontoggle }, h("summary", summary), unfolded.has(id) && content());
}
