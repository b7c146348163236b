// Whether anything is wrong, then what the cluster does, and on which nodes.

import { cluster } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, count, latency, sentence, short, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { ranking, REASONS, TRAFFIC, WAIT_MS_MIN } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, card, empty, heading, loaded } from "../parts/basics.js";
import { chart } from "../parts/chart.js";
import { table } from "../parts/table.js";
import { noQueues, totals } from "./queues.js";
import { verdict } from "./verdict.js";

const LISTED_MAX = 4;

export function overview() {
  const state = cluster();
  const top = (/** @type {string} */ sort) => ranking({ sort, descending: true, count_max: LISTED_MAX }, {});
  const [oldest, dead] = may("queue:look") ? [top("oldest_ready_ms"), top("dead")] : [];
  return [
    heading("Overview", { actions: state.data && h("span.muted.wide", "Cluster ", h("code", state.data.cluster_id)) }),
    // Without its node, the page cannot know that all is well.
    !(state.data && state.error?.code === "NoAnswer") && loaded(state, (data) => verdict(data, dead?.data), 1),
    oldest && totals(oldest.data?.sums),
    may("node:metrics")
      ? charts(state.samples)
      : h("p.muted", "The charts, and the checks of links, disks and backups, need the grant ", h("code", "node:metrics"), "."),
    oldest && dead && (oldest.data?.total === 0 ? h("section.card", noQueues()) : h("div.columns", waiting(oldest), dying(dead))),
    state.data && h("div.columns", nodes(state.data), groups(state.data)),
  ];
}

/** @param {Sample[]} samples */
function charts(samples) {
  return h(
    "div.columns.three",
    chart("Messages", "per second", samples, TRAFFIC, short),
    chart(
      "Requests",
      "per second",
      samples,
      [
        ["queue", "Queue", "ready"],
        ["lock", "Lock", "delayed"],
        ["cache", "Cache", "in_flight"],
      ],
      short,
    ),
    chart(
      "Latency",
      "of replicated writes",
      samples,
      [
        ["median", "Median", "ready"],
        ["slowest", "99th percentile", "delayed"],
      ],
      latency,
      1_000,
    ),
  );
}

/** @param {string} queue @param {State} state @param {Child} reason @param {string} value */
const row = (queue, state, reason, value) =>
  h(
    "li",
    { key: queue },
    h(
      "a",
      { href: href(["queues", queue], { state }) },
      h("div", h("strong", visible(queue)), h("span.muted", reason ?? "\u00a0")),
      h("span", { class: state === "dead" && "toned dead" }, value),
    ),
  );

/** @param {Live<Ranking>} state */
function waiting(state) {
  return card(
    "Waiting longest",
    h("a", { href: href(["queues"], { sort: "oldest_ready_ms" }) }, "All queues"),
    loaded(state, ({ items }) => {
      const rows = items
        .filter((line) => line.oldest_ready_ms >= WAIT_MS_MIN)
        .map(({ queue, oldest_ready_ms }) => {
          const cause = live("queue/explain", { queue }, { everyMs: 5_000 }).data?.causes[0];
          return row(queue, "ready", cause && sentence(cause.sentence), age(oldest_ready_ms));
        });
      return rows.length ? h("ul.rows", rows) : empty("good", "Nothing waits", "A queue shows here when its consumers fall behind.");
    }),
  );
}

/** @param {Live<Ranking>} state */
function dying(state) {
  return card(
    "Dead messages",
    h("a", { href: href(["queues"], { sort: "dead" }) }, "All queues"),
    loaded(state, ({ items }) => {
      const rows = items
        .filter((line) => line.dead > 0)
        .map(({ queue, dead }) => {
          const group = may("queue:take", queue) ? live("queue/dead-reasons", { queue }, { everyMs: 15_000 }).data?.groups[0] : undefined;
          return row(queue, "dead", group && (group.note ?? REASONS[group.reason]), count(dead));
        });
      return rows.length ? h("ul.rows", rows) : empty("good", "No dead messages", "A message that runs out of attempts shows here.");
    }),
  );
}

/** @param {Cluster} data */
function nodes(data) {
  const state = (/** @type {ClusterNode} */ node) =>
    !node.answers ? badge("No answer", "bad") : node.not_ready ? badge("Not ready", "warning") : badge("Ready", "good");
  return card(
    "Nodes",
    null,
    table(
      "Nodes",
      [
        { title: "Node", class: "main", cell: ({ node, standing }) => [h("strong", node), " ", standing !== "voter" && badge(standing)] },
        { title: "State", cell: state },
        { title: "Address", class: "wide", cell: (node) => h("code", node.http) },
        { title: "Version", cell: (node) => node.version ?? "–" },
        { title: "Up for", class: "number", cell: (node) => (node.uptime_ms === undefined ? "–" : age(node.uptime_ms)) },
      ],
      data.nodes,
      (node) => node.node,
    ),
  );
}

/** @param {Cluster} data */
function groups(data) {
  /** @param {Group} group */
  const replicas = ({ group, leader }) =>
    h(
      "span.replicas",
      data.nodes.map(({ node, answers, replicas }) => {
        const role = answers ? (replicas[group]?.role ?? "outside") : "no answer";
        return h("span.dot", { class: !answers ? "bad" : node === leader ? "accent" : role, role: "img", title: `${node}: ${role}` });
      }),
    );
  return card(
    "Groups",
    null,
    table(
      "Groups",
      [
        { title: "Group", cell: (group) => h("strong", group.group) },
        { title: "Leader", class: "main", cell: (group) => group.leader ?? badge("None", "bad") },
        { title: "Replicas", cell: replicas },
        { title: "Term", class: "number wide", cell: (group) => count(group.term) },
        { title: "Committed", class: "number", cell: (group) => count(group.committed) },
      ],
      data.groups,
      (group) => group.group,
    ),
  );
}
