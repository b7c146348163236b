// The schedules with their next and last runs, and one schedule with its message.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, counted, duration, instant, sentence, visible } from "../lib/format.js";
import { foundJobs, jobHref, jobRecord } from "../lib/jobs.js";
import { live } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, card, empty, facts, figure, forbidden, heading, loaded, moment, notice } from "../parts/basics.js";
import { parsed } from "../parts/data.js";
import { act, ask } from "../parts/dialog.js";
import { jobList, outcome } from "../parts/jobs.js";
import { filter, pager, table } from "../parts/table.js";
import { dataCard, headersCard } from "./message.js";

const PAGE = 50;
const RUNS_PAGE = 10;

/** @param {Schedule} line */
const timing = ({ cron, zone, every_ms = 0 }) =>
  cron ? [h("code", cron), h("span.muted", ` · ${zone ?? "UTC"}`)] : `every ${duration(every_ms)}`;
/** @param {Schedule} line */
const badges = ({ paused, ended, trouble }) => [
  paused && badge("paused", "warning"),
  ended && badge("ended"),
  trouble && badge("refused", "bad"),
];
/** @param {Schedule} line */
const nextRun = ({ paused, next_ms }) => (next_ms && !paused ? moment(next_ms) : h("span.zero", "–"));
/** @param {Schedule} line */
const lastRun = ({ last_ms }) => (last_ms ? moment(last_ms) : h("span.zero", "never"));

/** @param {Schedule} line */
function lastOutcome({ queue, schedule, last_id }) {
  const job = last_id && jobRecord({ queue, id: last_id }, JSON.stringify([queue, schedule])).data?.job;
  return job ? h("a", { href: jobHref(job), title: job.error }, outcome(job.state)) : h("span.zero", "–");
}

/** @param {string} queue @param {string} schedule */
function lastRuns(queue, schedule) {
  const found = may("queue:look", queue) && foundJobs({ queue, schedule, after: here().query.after }, RUNS_PAGE, true);
  const none = () => h("p.remark", "The history has none. It keeps plain messages only if their queue asks for that.");
  const search = h("a", { href: href(["jobs"], { queue, schedule }) }, "Search them");
  return found && card("Last runs", search, jobList("Last runs", found, none, ["Queue", "Attempts"]));
}

export function schedulesView() {
  if (!may("queue:look")) return [heading("Schedules"), h("section.card", forbidden("queue:look", "schedules"))];
  const { prefix, after = "" } = here().query;
  const state = live(
    "schedule/list",
    { queue_prefix: prefix, after: parsed(after) },
    { slot: "table", everyMs: ({ items }) => 2_000 + 10 * items.length },
  );
  return [
    heading("Schedules"),
    h("section.card", h("header", filter("prefix", "Filter by the start of the queue")), loaded(state, scheduleTable, 5)),
  ];
}

/** @param {Answers["schedule/list"]} page */
function scheduleTable({ items, next }) {
  const { prefix, after } = here().query;
  if (items.length === 0 && prefix) return empty("search", "No schedule matches", `No queue that begins with “${prefix}” has one.`);
  if (items.length === 0 && !after)
    return empty("schedules", "No schedules yet", "A schedule sends a message at recurring times.", "trine schedule --help");
  const rows = items.slice(0, PAGE);
  // The node may send more than a page. The next one then begins after the last row shown, and the address has that cursor as JSON.
  const last = items.length > PAGE ? { schedule: rows[PAGE - 1].schedule, queue: rows[PAGE - 1].queue } : next;
  return [
    table(
      "Schedules",
      [
        {
          title: "Schedule",
          class: "main",
          cell: (line) =>
            h("span.named", h("a.row", { href: href(["schedules", line.queue, line.schedule]) }, visible(line.schedule)), badges(line)),
        },
        { title: "Queue", class: "wide", cell: ({ queue }) => h("a", { href: href(["queues", queue]) }, queue) },
        { title: "When", class: "wide", cell: timing },
        { title: "Next run", class: "number", cell: nextRun },
        { title: "Last run", class: "number wide", cell: lastRun },
        { title: "Outcome", cell: lastOutcome },
        { title: "Sent", class: "number wide", cell: (line) => figure(line.sent) },
        { title: "Actions", class: "buttons wide", cell: (line) => buttons(line, "small bare") },
      ],
      rows,
      (line) => JSON.stringify([line.queue, line.schedule]),
    ),
    pager(counted(rows.length, "schedule"), last && JSON.stringify(last)),
  ];
}

/** @param {Schedule} line @param {string} kind The buttons' classes in a table row; empty in a heading. */
function buttons({ schedule, queue, paused }, kind) {
  const verb = paused ? "Resume" : "Pause";
  const run = () =>
    ask(
      {
        title: `Run ${schedule} now?`,
        text: `This sends its message to ${queue}. Its last run, next run and counts stay as they are.`,
        verb: "Run now",
      },
      async () => {
        const { id } = await call("schedule/run", { schedule, queue });
        return `Sent message ${id} to ${queue}.`;
      },
    );
  const change = () =>
    act(async () => {
      await call(paused ? "schedule/resume" : "schedule/pause", { schedule, queue });
      return `${verb}d ${schedule}.`;
    });
  const label = (/** @type {string} */ text) => (kind ? `${text}: ${schedule}` : undefined);
  return [
    may("queue:send", queue) && button("Run now", "send", run, kind, label("Run now")),
    may("queue:manage", queue) && button(verb, paused ? "play" : "pause", change, kind, label(verb)),
  ];
}

/** @param {string} queue @param {string} schedule */
export function scheduleView(queue, schedule) {
  /** @type {[string, string][]} */
  const trail = [["Schedules", "#/schedules"]];
  if (!may("queue:send", queue)) return [heading(schedule, { trail }), h("section.card", forbidden(`queue:send ${queue}`, "its message"))];
  const state = live("schedule/show", { schedule, queue });
  return [
    heading(schedule, { trail, badges: state.data && badges(state.data), actions: state.data && buttons(state.data, "") }),
    loaded(
      state,
      (shown) => [
        shown.trouble && notice("bad", "The queue refuses its message. ", sentence(shown.trouble)),
        h(
          "div.split",
          h(
            "div.stack",
            lastRuns(queue, schedule),
            card(
              "Next runs",
              "in your time zone",
              shown.upcoming.length
                ? facts(shown.upcoming.map(({ at_ms }) => [instant(at_ms), moment(at_ms)]))
                : h("p.remark", shown.paused ? "A paused schedule has none." : "The schedule has ended."),
            ),
            dataCard("Message", shown.message.body),
          ),
          h("div.stack", card("Details", null, details(queue, shown)), headersCard(shown.message)),
        ),
      ],
      6,
    ),
  ];
}

/** @param {string} queue @param {Answers["schedule/show"]} shown */
function details(queue, shown) {
  return facts([
    ["Queue", h("a", { href: href(["queues", queue]) }, queue)],
    ["When", timing(shown)],
    ["Start", shown.start_ms && instant(shown.start_ms)],
    ["End", shown.end_ms && instant(shown.end_ms)],
    ["Jitter", shown.jitter_ms && `up to ${duration(shown.jitter_ms)}`],
    ["Last run", lastRun(shown)],
    ["Last message", shown.last_id && h("a", { href: href(["queues", queue, shown.last_id]) }, shown.last_id)],
    ["Sent", count(shown.sent)],
    ["Skipped", count(shown.skipped)],
    ["Missed", count(shown.missed)],
    ["After an outage", shown.catch_up === "skip" ? "sends nothing" : "sends one message"],
    ["While its job runs", shown.skip_if_unfinished && "skips a run"],
    ["Source", shown.source],
  ]);
}
