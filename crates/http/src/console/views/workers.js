// The worker processes, as they have described themselves in the last seconds.

import { h } from "../lib/dom.js";
import { age, count, counted, visible } from "../lib/format.js";
import { jobHref, jobName } from "../lib/jobs.js";
import { live, msSinceAnswer } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, empty, forbidden, heading, loaded } from "../parts/basics.js";
import { filter, pager, table } from "../parts/table.js";

const PAGE = 50;
/** A worker announces itself every five seconds, so by then it has missed two turns. */
const SILENT_MS = 12_000;
/** Further jobs of a worker are folded. */
const JOBS_SHOWN = 3;
/** A worker names no more of its jobs than this. */
const JOBS_LISTED_MAX = 100;

export function workersView() {
  if (!may("queue:look")) return [heading("Workers"), h("section.card", forbidden("queue:look", "workers"))];
  const state = live("job/workers", { queue: here().query.queue }, { slot: "table", everyMs: 3_000 });
  const list = loaded(state, (data) => workerTable(data, msSinceAnswer(state)), 5);
  return [heading("Workers"), h("section.card.workers", h("header", filter("queue", "Filter by the exact name of a queue")), list)];
}

/** @param {Answers["job/workers"]} answer @param {number} passedMs */
function workerTable({ workers, more }, passedMs) {
  const { queue, after } = here().query;
  if (workers.length === 0) {
    const text = "Trine's workers list themselves here. The page of a queue has all its consumers.";
    return empty("workers", queue ? `No worker of “${queue}”` : "No workers", text);
  }
  // The address has the position of the page's first worker, and workers may have stopped since.
  const start = Math.max(0, Math.min(Math.trunc(Number(after)) || 0, workers.length - 1));
  const summary = [counted(workers.length, "worker"), more && ". There are more: name a queue to see its workers."];
  return [
    table(
      "Workers",
      [
        { title: "Worker", class: "wraps", cell: nameOf },
        { title: "Queues", class: "wraps", cell: queuesOf },
        { title: "Running jobs", class: "wraps", cell: (worker) => jobsOf(worker, passedMs) },
        { title: "Busy", class: "number wide", cell: load },
        { title: "Up for", class: "number wide", cell: ({ uptime_ms, silent_ms }) => age(uptime_ms + silent_ms + passedMs) },
      ],
      workers.slice(start, start + PAGE),
      ({ identity, instance }) => JSON.stringify([identity, instance]),
    ),
    pager(summary, start + PAGE < workers.length ? String(start + PAGE) : undefined),
  ];
}

/** @param {WorkerProcess} worker */
const nameOf = ({ name, version, identity, silent_ms }) => [
  h("div", h("strong", visible(name) || "without a name"), " ", silent_ms >= SILENT_MS && badge("silent", "warning")),
  h("small", version, identity && ` · ${identity}`),
];

/** @param {WorkerProcess} worker */
const queuesOf = ({ queues }) =>
  queues.map((queue, index) => [index > 0 && ", ", h("a", { href: href(["queues", queue]) }, visible(queue))]);

/** @param {WorkerProcess} worker */
function load({ running, concurrency }) {
  const isCut = running.length >= JOBS_LISTED_MAX && running.length !== concurrency;
  return [count(running.length), isCut && "+", !!concurrency && ` of ${count(concurrency)}`];
}

/** @param {WorkerProcess} worker @param {number} passedMs */
function jobsOf({ running, silent_ms }, passedMs) {
  if (running.length === 0) return h("span.zero", "none");
  const lines = [...running]
    .sort((one, other) => other.for_ms - one.for_ms)
    .map((job) =>
      h(
        "div",
        h("a", { href: jobHref(job) }, jobName(job)),
        " ",
        job.task,
        h("span.muted", ` · ${age(job.for_ms + silent_ms + passedMs)}`),
      ),
    );
  const rest = lines.slice(JOBS_SHOWN);
  return [lines.slice(0, JOBS_SHOWN), rest.length > 0 && h("details", h("summary", `${rest.length} more`), rest)];
}
