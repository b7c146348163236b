// The table of all queues, below the totals of their messages. The node filters, sorts and pages them. The page works out the rates
// from the counters of two answers in a row.

import { survey } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, bytes, count, counted, short, visible } from "../lib/format.js";
import { countOf, queueHref, ranking, rate, STATE_NAMES, STATES } from "../lib/queues.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, empty, figure, forbidden, heading, loaded } from "../parts/basics.js";
import { filter, order, pager, table } from "../parts/table.js";
import { sendTest } from "./queue-actions.js";

const PAGE = 50;

export const noQueues = () =>
  empty("queues", "No queues yet", "A queue comes into being with its first message.", "trine queue push orders 'first order'");

/**
 * The messages of several queues by state.
 * @param {Counts | undefined} sums
 * @param {number} deadLetters Those in dead-letter queues, which count as dead and not as ready.
 */
export function totals(sums, deadLetters = 0) {
  /** @type {Partial<Record<State, number>>} */
  const correction = { ready: -deadLetters, dead: deadLetters };
  return h(
    "div.tiles",
    STATE_NAMES.map((state) =>
      h(
        "a.tile",
        { class: state, href: href(["queues"], { sort: state, contains: here().query.contains }) },
        h("span", h("span.dot"), STATES[state]),
        h("strong", sums ? count(Math.max(0, countOf(sums, state) + (correction[state] ?? 0))) : "–"),
        state === "dead" && deadLetters > 0 && h("small", `${count(deadLetters)} as dead letters`),
      ),
    ),
  );
}

export function queuesView() {
  const title = heading("Queues", { actions: may("queue:send") && button("Send a test message", "send", () => sendTest()) });
  if (!may("queue:look")) return [title, h("section.card", forbidden("queue:look", "queues"))];
  const { contains, after } = here().query;
  const state = ranking({ contains, after, ...order(), count_max: PAGE }, { slot: "table", sample });
  const surveyed = !contains && state.data?.total ? survey(state.data.total).data : undefined;
  const deadLetterQueues = surveyed?.troubles.filter(({ kind }) => kind === "dead_letters").map(({ queue }) => queue) ?? [];
  return [
    title,
    totals(state.data?.sums, surveyed?.dead_letters),
    h(
      "section.card",
      h("header", filter("contains", "Filter by name")),
      loaded(
        state,
        ({ items, next, total, sums }) => {
          if (total === 0)
            return contains ? empty("search", "No queue matches", `No name contains “${contains}”. Case counts.`) : noQueues();
          return [
            table("Queues", columns(state.samples, deadLetterQueues), items, (line) => line.queue),
            pager(`${counted(total, "queue")} · ${bytes(sums.bytes)}`, next),
          ];
        },
        6,
      ),
    ),
  ];
}

/** @param {Ranking} now @param {Ranking} before @param {number} seconds @returns {Figures} */
function sample(now, before, seconds) {
  const old = new Map(before.items.map((line) => [line.queue, line]));
  return Object.fromEntries(
    now.items.flatMap(({ queue, sent, acknowledged }) => [
      [`in ${queue}`, rate(sent, old.get(queue)?.sent, seconds)],
      [`out ${queue}`, rate(acknowledged, old.get(queue)?.acknowledged, seconds)],
    ]),
  );
}

/** @param {Sample[]} samples @param {string[]} deadLetterQueues @returns {import("../parts/table.js").Column<QueueLine>[]} */
function columns(samples, deadLetterQueues) {
  const perSecond = (/** @type {string} */ name) => {
    const value = samples.at(-1)?.figures[name];
    return h("span", { class: !value && "zero" }, value === undefined ? "–" : short(value));
  };
  /** @param {QueueLine} line */
  const name = (line) =>
    h(
      "span.named",
      h("a.row", { href: line.kind === "topic" ? href(["topics", line.queue]) : queueHref(line), title: line.queue }, visible(line.queue)),
      line.kind === "topic" && badge("topic"),
      line.flow !== "open" && badge(line.flow, "warning"),
      line.failing ? badge("failing", "bad") : line.looping && badge("looping", "bad"),
      deadLetterQueues.includes(line.queue) && badge("dead letters", "dead"),
    );
  return [
    { title: "Queue", sort: "name", class: "main", cell: name },
    { title: "Ready", sort: "ready", class: "number", cell: (line) => figure(line.ready) },
    { title: "In flight", sort: "in_flight", class: "number wide", cell: (line) => figure(line.in_flight) },
    { title: "Scheduled", sort: "scheduled", class: "number wide", cell: (line) => figure(countOf(line, "scheduled")) },
    { title: "Retrying", sort: "retrying", class: "number wide", cell: (line) => figure(line.retrying, "retrying") },
    { title: "Dead", sort: "dead", class: "number", cell: (line) => figure(line.dead, "dead") },
    {
      title: "Oldest",
      sort: "oldest_ready_ms",
      class: "number",
      cell: (line) => (line.ready ? age(line.oldest_ready_ms) : h("span.zero", "–")),
    },
    { title: "In/s", class: "number wide", cell: (line) => perSecond(`in ${line.queue}`) },
    { title: "Out/s", class: "number wide", cell: (line) => perSecond(`out ${line.queue}`) },
    { title: "Trend", class: "wide", cell: (line) => trend(samples, line.queue) },
    { title: "Size", sort: "bytes", class: "number wide", cell: (line) => h("span.muted", bytes(line.bytes)) },
  ];
}

/**
 * A small chart of the last rates in and out, 80 by 20 units, with a margin of 1 for the stroke.
 * @param {Sample[]} samples
 * @param {string} queue
 */
function trend(samples, queue) {
  const [sent, done] = ["in", "out"].map((way) => samples.map(({ figures }) => figures[`${way} ${queue}`] ?? 0));
  const top = 1.25 * Math.max(1, ...sent, ...done);
  const x = (/** @type {number} */ index) => (index * 80) / Math.max(1, samples.length - 1);
  const y = (/** @type {number} */ value) => (19 - (18 * value) / top).toFixed(1);
  const line = (/** @type {number[]} */ values) =>
    values.map((value, index) => `${index === 0 ? "M" : "L"}${x(index)} ${y(value)}`).join("");
  return h(
    "svg.trend",
    { viewBox: "0 0 80 20", "aria-hidden": "true" },
    h("path.line", { class: done.some(Boolean) && "good", d: line(done) }),
    h("path.line", { class: sent.some(Boolean) && "ready", d: line(sent) }),
  );
}
