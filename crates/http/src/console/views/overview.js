// The first page: whether anything is wrong, then what the cluster does, and on which nodes.
//
// It draws on the state of the cluster, on the queues ranked by their oldest message, and on the survey, in which the node scans all queues
// for troubles. A part is left out if the user lacks its permission.

import { activity, cluster, survey } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, count, latency, sentence, short, visible } from "../lib/format.js";
import { startedAtMs, live } from "../lib/live.js";
import { ranking, TRAFFIC, WAIT_MS_MIN } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { causes } from "../lib/search.js";
import { may } from "../lib/session.js";
import { card, empty, heading, loaded, moment } from "../parts/basics.js";
import { chart, spans } from "../parts/chart.js";
import { discards, incidents } from "./incidents.js";
import { events, groups, nodes } from "./nodes.js";
import { noQueues, totals } from "./queues.js";
import { verdict } from "./verdict.js";

const LISTED_MAX = 4;

export function overview() {
  const state = cluster();
  // Paused queues and dead-letter queues wait on purpose, and are filtered out below, so this asks for more rows than it lists.
  const oldest = may("queue:look") ? ranking({ sort: "oldest_ready_ms", descending: true, count_max: 6 * LISTED_MAX }, {}) : undefined;
  // The survey runs even if there is no queue, because one may have vanished with its last expired message.
  const surveyed = oldest?.data ? survey(oldest.data.total) : undefined;
  const series = may("node:metrics") && activity();
  // Without its node, the page cannot know what is well.
  const isDisconnected = !!state.data && state.error?.code === "NoAnswer";
  return [
    heading("Overview", {
      actions: [state.data && h("span.muted.wide", "Cluster ", h("code", state.data.cluster_id)), series && spans(series)],
    }),
    !isDisconnected && loaded(state, (data) => verdict(data, surveyed?.data), 1),
    !isDisconnected && incidents(state.data, surveyed),
    oldest && totals(oldest.data?.sums, surveyed?.data?.dead_letters),
    series
      ? charts(series)
      : h("p.muted", "The charts, and the checks of links, disks and backups, need the permission ", h("code", "node:metrics"), "."),
    oldest &&
      (oldest.data?.total === 0
        ? h("section.card", noQueues())
        : h("div.columns", waitingCard(oldest, surveyed?.data), deadCard(surveyed))),
    !isDisconnected && surveyed && discards(surveyed),
    state.data && h("div.columns", nodes(state.data), groups(state.data)),
    series && h("div.capped", events()),
  ];
}

/** @param {Series} series */
function charts(series) {
  return h(
    "div.columns.three",
    chart("Messages", "per second", series, TRAFFIC, short),
    chart(
      "Requests",
      "per second",
      series,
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
      series,
      [
        ["median_us", "Median", "ready"],
        ["slowest_us", "99th percentile", "delayed"],
      ],
      latency,
      1_000,
    ),
  );
}

/** @param {string} queue @param {State} state @param {Child} remark @param {Child} reason @param {Child} value */
const row = (queue, state, remark, reason, value) =>
  h(
    "li",
    { key: `${state} ${queue}` },
    h(
      "a",
      { href: href(["queues", queue], { state }) },
      h("div", h("span", h("strong", visible(queue)), " ", remark), h("span.muted", reason ?? "\u00a0")),
      value,
    ),
  );

/** @param {Live<Ranking>} state @param {Cluster | undefined} surveyed */
function waitingCard(state, surveyed) {
  const isDeadLetterQueue = (/** @type {string} */ name) =>
    surveyed?.troubles.some(({ kind, queue }) => kind === "dead_letters" && queue === name);
  return card(
    "Waiting longest",
    h("a", { href: href(["queues"], { sort: "oldest_ready_ms" }) }, "All queues"),
    loaded(state, ({ items }) => {
      const rows = items
        .filter((line) => line.oldest_ready_ms >= WAIT_MS_MIN && line.flow !== "paused" && !isDeadLetterQueue(line.queue))
        .slice(0, LISTED_MAX)
        .map(({ queue, oldest_ready_ms }) => {
          const cause = live("queue/explain", { queue }, { everyMs: 5_000 }).data?.causes[0];
          return row(queue, "ready", null, cause && sentence(cause.sentence), h("span", age(oldest_ready_ms)));
        });
      return rows.length
        ? h("ul.rows", rows)
        : empty("good", "No consumer is behind", "A queue shows here when its messages wait, unless it is paused.");
    }),
  );
}

/** @param {Live<Cluster>} [surveyed] */
function deadCard(surveyed = { atMs: 0, isStale: false, samples: [] }) {
  /** @param {Trouble} trouble */
  function line({ kind, queue, count: number, for_ms }) {
    // In a dead-letter queue, the dead messages of other queues are ready.
    const state = kind === "dead" ? "dead" : "ready";
    // The most frequent cause, as far as one request finds it.
    const group = causes(queue, state, 1).data?.groups[0];
    const lastMs = for_ms === undefined ? group?.example.at_ms : startedAtMs(surveyed, for_ms);
    const remark = [state === "ready" && h("small", "· dead letters "), lastMs && h("small", "· last ", moment(lastMs))];
    const share = group && group.count < number && `${count(group.count)} × `;
    return row(queue, state, remark, group && [share, group.example.reason], h("span.toned.dead", count(number)));
  }
  return card(
    "Dead messages",
    h("a", { href: href(["queues"], { sort: "dead" }) }, "All queues"),
    loaded(surveyed, ({ troubles }) => {
      const dead = troubles.filter(({ kind }) => kind === "dead" || kind === "dead_letters").sort((one, other) => other.count - one.count);
      if (dead.length === 0) return empty("good", "No dead messages", "A message that runs out of attempts shows here.");
      return h("ul.rows", dead.slice(0, LISTED_MAX).map(line));
    }),
  );
}
