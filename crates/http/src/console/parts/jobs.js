// What the views of jobs share: the badge of a state, links, the table of a search, and how far back the history goes.

import { h } from "../lib/dom.js";
import { count, counted, duration, instant, visible } from "../lib/format.js";
import { jobHref, jobKey, jobName } from "../lib/jobs.js";
import { here } from "../lib/route.js";
import { badge, empty, loaded, moment, notice, progress } from "./basics.js";
import { pager, table } from "./table.js";

/**
 * The colours of the states of jobs and attempts. `acknowledged` has none, because it says nothing of success.
 * @type {Record<string, string | undefined>}
 */
const TONES = {
  waiting: "ready",
  running: "in_flight",
  done: "good",
  retried: "retrying",
  timed_out: "retrying",
  failed: "dead",
  dead: "dead",
};

export const toneOf = (/** @type {string} */ state) => TONES[state] ?? "scheduled";

export const outcome = (/** @type {string} */ state) => badge(state.replace("_", " "), toneOf(state));

/** @param {JobLink} job */
export const jobLink = (job) => h("a", { href: jobHref(job) }, `Job ${job.id} of ${visible(job.queue)}`);

/** @param {number} sinceMs */
export const completeness = (sinceMs) =>
  sinceMs ? `The history is complete for jobs sent since ${instant(sinceMs)}.` : "The history is complete.";

/** @param {Unsearched} unsearched */
const unsearchedNotice = ({ jobs, groups }) =>
  notice(
    "warning",
    "This search may have missed jobs.",
    jobs > 0 && ` The history lacks some or all of the arguments of ${counted(jobs, "job")} that may match.`,
    groups > 0 && ` No answer came from ${counted(groups, "group")}, which may have earlier partitions of the queue.`,
  );

/** @param {Child} title */
export const givenUpWarning = (title) =>
  notice(
    "warning",
    title,
    " ",
    h(
      "span.muted",
      "The caller may have made up for the failure, for example with a refund. A retry does the work anyway, and the caller will not know.",
    ),
  );

/** @param {JobSummary} job */
function description({ task, arguments: values, error, unique, state }) {
  const text = values ?? unique;
  return [
    task && [h("strong", visible(task)), " "],
    text && h("code", text),
    error && h("small.failure", state === "done" && "Earlier: ", error),
  ];
}

/** @type {import("./table.js").Column<JobSummary>[]} */
const COLUMNS = [
  { title: "Id", cell: (job) => h("a.row", { href: jobHref(job), "aria-label": jobName(job) }, job.id) },
  { title: "Job", class: "main fills", cell: description },
  { title: "Queue", class: "wide", cell: ({ queue }) => visible(queue) },
  { title: "State", cell: ({ state, given_up }) => (given_up ? badge("given up", "dead") : outcome(state)) },
  { title: "Attempts", class: "number wide", cell: (job) => count(job.attempt_count) },
  {
    title: "Took",
    class: "number wide",
    cell: ({ sent_ms, ended_ms }) => (sent_ms && ended_ms ? duration(ended_ms - sent_ms) : h("span.zero", "–")),
  },
  { title: "Sent", class: "number wide", cell: ({ sent_ms }) => sent_ms && moment(sent_ms) },
];

/**
 * @param {string} label
 * @param {Live<JobListing>} state
 * @param {() => Child} none Stands in for the table if the search has ended without a job.
 * @param {string[]} omitted The titles of the columns to leave out.
 */
export function jobList(label, state, none, omitted = []) {
  const columns = COLUMNS.filter(({ title }) => !omitted.includes(String(title)));
  /** @param {JobListing} page */
  function draw({ jobs, goesOn, next, complete_since_ms, unsearched }) {
    const gaps = unsearched && unsearchedNotice(unsearched);
    const rows = jobs.length > 0 && table(label, columns, jobs, jobKey);
    if (goesOn) return [gaps, rows, pager(h("span.underway", "Looking further back", progress("Search")), undefined)];
    const nothing = () => (next ? empty("search", "Nothing found so far", "“Next” goes on with older jobs.") : none());
    // "The history is complete" would contradict the notice.
    const reach = complete_since_ms > 0 && `The history may lack jobs sent before ${instant(complete_since_ms)}.`;
    const extent = unsearched ? reach : completeness(complete_since_ms);
    return [gaps, rows || nothing(), (extent || next || here().query.after) && pager(extent, next)];
  }
  return loaded(state, draw, 5);
}
