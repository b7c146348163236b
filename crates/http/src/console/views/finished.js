// The tab "Finished" of a queue: the last jobs that have left it or died, and the figures of its tasks.

import { h } from "../lib/dom.js";
import { clock, count, duration, visible } from "../lib/format.js";
import { jobName } from "../lib/jobs.js";
import { live } from "../lib/live.js";
import { partitionName } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { card, empty, figure, forbidden, loaded, moment } from "../parts/basics.js";
import { outcome } from "../parts/jobs.js";
import { table } from "../parts/table.js";

export const finishedJobs = (/** @type {string} */ queue) => live("queue/finished", { queue }, { everyMs: 3_000 });

/**
 * Celery acknowledges a task whether or not it succeeds, so its worker's report goes first.
 * @param {FinishedJob} job
 */
export const endOf = (job) => job.task_outcome ?? job.outcome;

const time = (/** @type {number | undefined} */ ms) => (ms === undefined ? h("span.zero", "–") : duration(ms));

/** @param {string} queue */
export function finished(queue) {
  if (!may("queue:take", queue)) return card("Last jobs", null, forbidden(`queue:take ${queue}`, "these jobs"));
  const state = finishedJobs(queue);
  return [
    !!state.data?.tasks.length && card("Tasks", `since ${clock(state.data.since_ms)}`, taskTable(queue, state.data.tasks)),
    card(
      "Last jobs",
      ["newest first", h("a", { href: href(["jobs"], { queue, state: "finished" }) }, "Search the history")],
      loaded(
        state,
        (data) =>
          data.jobs.length
            ? jobTable(queue, data.jobs)
            : empty("good", "No job has finished lately", "The nodes keep the last 100 in memory."),
        5,
      ),
    ),
  ];
}

/** @param {string} queue @param {TaskFigures[]} rows */
function taskTable(queue, rows) {
  const address = (/** @type {string} */ task) => href(["jobs", queue, task]);
  /** @type {import("../parts/table.js").Column<TaskFigures>} */
  const unreported = { title: "Acknowledged", class: "number", cell: (row) => figure(row.acknowledged ?? 0) };
  const name = (/** @type {TaskFigures} */ { task }) =>
    task ? h("a.row", { href: address(task), title: task }, visible(task)) : h("span.muted", "Other messages");
  return table(
    "Tasks",
    [
      { title: "Task", class: "main fills", cell: name },
      { title: "Done", class: "number", cell: (row) => figure(row.done) },
      { title: "Failed", class: "number", cell: (row) => figure(row.failed, "retrying") },
      { title: "Dead", class: "number", cell: (row) => figure(row.dead, "dead") },
      ...(rows.some((row) => row.acknowledged) ? [unreported] : []),
      { title: "Mean", class: "number", cell: (row) => time(row.mean_ms) },
      { title: "Longest", class: "number wide", cell: (row) => time(row.longest_ms) },
    ],
    rows,
    (row) => row.task ?? "",
  );
}

/** @param {string} queue @param {FinishedJob[]} rows */
function jobTable(queue, rows) {
  const link = (/** @type {FinishedJob} */ { id, partition, task }) =>
    h("a.row", { href: href(["queues", partitionName(queue, partition), id]), "aria-label": jobName({ id, task }) }, id);
  return table(
    "Last jobs",
    [
      { title: "Id", cell: link },
      { title: "Task", class: "main fills", cell: ({ task }) => (task ? visible(task) : h("span.zero", "–")) },
      { title: "Outcome", cell: (job) => outcome(endOf(job)) },
      { title: "Attempts", class: "number wide", cell: (job) => count(job.attempts) },
      { title: "Last attempt", class: "number wide", cell: (job) => time(job.duration_ms) },
      { title: "Total time", class: "number wide", cell: (job) => time(job.age_ms) },
      { title: "Ended", class: "number", cell: (job) => moment(job.ended_ms) },
    ],
    rows,
    // A job that is retried after its death ends twice.
    (job) => `${job.partition} ${job.id} ${job.attempts} ${job.outcome}`,
  );
}
