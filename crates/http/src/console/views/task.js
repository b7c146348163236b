// One task of a queue: charts of its last hour, and its latest jobs.

import { HOUR_MS } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { duration, latency, short } from "../lib/format.js";
import { foundJobs } from "../lib/jobs.js";
import { live } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { card, forbidden, heading, loaded } from "../parts/basics.js";
import { chart, spans } from "../parts/chart.js";
import { jobList } from "../parts/jobs.js";

const PAGE = 10;

/** @param {string} queue @param {string} task */
export function taskView(queue, task) {
  /** @type {[string, string][]} */
  const trail = [
    ["Jobs", "#/jobs"],
    [queue, href(["queues", queue], { state: "finished" })],
  ];
  if (!may("queue:take", queue)) return [heading(task, { trail }), h("section.card", forbidden(`queue:take ${queue}`, "this task"))];
  const found = foundJobs({ queue, task, after: here().query.after }, PAGE, true);
  const shown = live("job/tasks", { queue }, { everyMs: 5_000 });
  const none = () => h("p.remark", "Neither the queue nor its history has any.");
  return [
    heading(task, { trail, actions: shown.data && spans(seriesOf(shown.data, task)) }),
    loaded(shown, (data) => charts(seriesOf(data, task))),
    card("Latest jobs", h("a", { href: href(["jobs"], { queue, task }) }, "Search them"), jobList("Latest jobs", found, none, ["Queue"])),
  ];
}

/**
 * Adds zeros for the minutes without traffic, which a node leaves out. The last minute is under way, and is not scaled up, because one job
 * in its first second would look like sixty.
 * @param {Answers["job/tasks"]} shown
 * @param {string} task
 * @returns {Series}
 */
function seriesOf({ since_ms, now_ms, every_ms, tasks }, task) {
  // A sample's time may be a millisecond off its minute.
  const minuteOf = (/** @type {number} */ ms) => Math.round(ms / every_ms) * every_ms;
  const known = new Map(tasks.find((line) => line.task === task)?.samples.map(({ at_ms, ...figures }) => [minuteOf(at_ms), figures]));
  const firstMs = Math.max(Math.min(since_ms || now_ms, ...known.keys()), now_ms - HOUR_MS);
  const samples = [];
  for (let atMs = firstMs - (firstMs % every_ms); atMs <= now_ms; atMs += every_ms) {
    samples.push({ atMs: Math.min(now_ms, atMs + every_ms), figures: known.get(atMs) ?? { done: 0, failed: 0 } });
  }
  return { everyMs: every_ms, samples };
}

/** With a fraction of a second, so that the middle of an axis up to 3 s is not called 1 s. */
const time = (/** @type {number} */ ms) => (ms < 60_000 ? latency(ms * 1_000) : duration(ms));

/** @param {Series} series */
const charts = (series) =>
  h(
    "div.columns.task",
    chart("Rate", "jobs per minute, the last one so far", series, [["done", "Done", "good"]], short, 2),
    chart("Failures", "attempts per minute, the last one so far", series, [["failed", "Failed", "dead"]], short, 2),
    chart("Wait", "from the send to the first attempt", series, [["wait_ms", "Mean", "ready"]], time, 2),
    chart("Duration", "of an attempt", series, [["duration_ms", "Mean", "in_flight"]], time, 2),
  );
