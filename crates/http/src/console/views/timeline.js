// The timeline of a job: its attempts and steps from the history, in the order in which they began. Each has a bar that shows its part of
// the job's life.

import { nodeNowMs } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, clock, count, counted, duration, instant, visible } from "../lib/format.js";
import { isUnfinished } from "../lib/jobs.js";
import { here, withQuery } from "../lib/route.js";
import { badge, card } from "../parts/basics.js";
import { block } from "../parts/data.js";
import { jobLink, toneOf } from "../parts/jobs.js";
import { failureText, stored } from "./steps.js";

/** A record may have 1,000 steps. Until the user asks for all, the timeline has this many entries from its start and from its end. */
const ENDS = 30;
/** The history keeps this many attempts of a job: the first and the last ones. */
const ATTEMPTS_MAX = 50;
const DAY_MS = 86_400_000;

/**
 * @typedef {object} Entry
 * @property {string} key
 * @property {"attempt" | "step"} kind
 * @property {string} title
 * @property {string} [about]
 * @property {string} state
 * @property {number} [began_ms]
 * @property {number} [ended_ms]
 * @property {Child} body
 */

/** @param {JobRecord} job @param {boolean} hasSteps False if another card lists the steps. */
export function timelineCard(job, hasSteps) {
  const timeOf = (/** @type {Entry} */ entry) => entry.began_ms ?? entry.ended_ms ?? 0;
  // Until a record has the job's end, the step of a map names the map, which has no page.
  const steps = isUnfinished(job) ? job.steps.map((step) => ({ ...step, job: undefined })) : job.steps;
  // The sort is stable, so an attempt stays before the step that has begun with it.
  const entries = [...attemptEntries(job), ...(hasSteps ? steps.map(stepEntry) : [])];
  entries.sort((one, other) => timeOf(one) - timeOf(other));
  if (entries.length === 0) return null;
  const nowMs = isUnfinished(job) ? nodeNowMs() : undefined;
  const times = [nowMs, ...entries.flatMap((entry) => [entry.began_ms, entry.ended_ms])].flatMap((ms) => ms ?? []);
  const scale = { startMs: Math.min(...times), endMs: Math.max(...times), nowMs };
  const rows = (/** @type {Entry[]} */ some) => some.map((entry) => row(entry, scale));
  const folded = here().query.timeline === "all" ? 0 : entries.length - 2 * ENDS;
  const unfold = h("li", { key: "more" }, h("a", { href: withQuery({ timeline: "all" }) }, `Show ${count(folded)} more`));
  return card(
    "Timeline",
    job.attempts.length >= ATTEMPTS_MAX ? "the first and the last attempts" : "oldest first",
    h(
      "ol.steps.timeline",
      { "aria-label": "Timeline" },
      folded > 0 ? [rows(entries.slice(0, ENDS)), unfold, rows(entries.slice(-ENDS))] : rows(entries),
    ),
    hasSteps && job.earlier_steps && h("p.remark", `This timeline leaves out ${counted(job.earlier_steps, "earlier step")}.`),
  );
}

/** @param {JobRecord} job @returns {Entry[]} */
function attemptEntries({ attempts, state }) {
  let number = 0;
  return attempts.map(({ worker, outcome, error, traceback, log, began_ms, ended_ms }, index) => {
    // A job leaves its worker for each wait, and comes back without using up an attempt.
    const isResumed = attempts[index - 1]?.outcome === "waited";
    if (!isResumed) number++;
    // If some attempts are left out, the numbers of the later ones are unknown.
    const name = attempts.length < ATTEMPTS_MAX ? `Attempt ${number}` : "Attempt";
    const isLast = index === attempts.length - 1;
    const body = [
      error && h("p", h("code", failureText(error))),
      traceback && h("details", { open: isLast && state !== "done" }, h("summary", "Traceback"), block(traceback)),
      log && h("details", { open: isLast }, h("summary", "Log"), block(log)),
    ];
    const title = isResumed ? `${name}, resumed` : name;
    return { key: `attempt ${index}`, kind: "attempt", title, about: worker, state: outcome, began_ms, ended_ms, body };
  });
}

/** @param {StepRecord} step @returns {Entry} */
function stepEntry({ name, kind, state, value, failures, job, began_ms, ended_ms }) {
  const key = `${kind} ${name}`;
  const content = (/** @type {string} */ text) =>
    state === "done" ? stored({ text }, `${here().path} ${key}`) : h("p", h("code", failureText(text)));
  // A step without a result stores `null`.
  const body = [job && h("p", jobLink(job)), value && value !== "null" && content(value)];
  const about = `${kind === "run" ? "step" : kind}${failures ? `, ${counted(failures, "failure")}` : ""}`;
  return { key, kind: "step", title: visible(name), about, state, began_ms, ended_ms, body };
}

/** @param {Entry} entry @param {{ startMs: number, endMs: number, nowMs?: number }} scale `nowMs` is absent for a finished job. */
function row({ key, kind, title, about, state, began_ms, ended_ms, body }, { startMs, endMs, nowMs }) {
  const fromMs = began_ms ?? ended_ms;
  const toMs = ended_ms ?? (state === "running" || state === "waiting" ? nowMs : undefined);
  const share = (/** @type {number} */ ms) => `${((100 * ms) / Math.max(1, endMs - startMs)).toFixed(2)}%`;
  const tone = toneOf(state);
  return h(
    "li",
    { key, class: kind },
    h(
      "div",
      h("div.what", h("strong", title), badge(state.replace("_", " "), tone), about && h("span.muted", about)),
      fromMs && [
        h("time.muted", { title: instant(fromMs) }, endMs - startMs < DAY_MS ? clock(fromMs, true) : instant(fromMs)),
        h("span.track", { class: tone, style: { from: share(fromMs - startMs), width: share((toMs ?? fromMs) - fromMs) } }),
        h("span.took", began_ms && toMs ? (ended_ms ? duration : age)(toMs - began_ms) : "–"),
      ],
    ),
    body,
  );
}
