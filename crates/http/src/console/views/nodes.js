// The view of one node, and the overview's cards of the nodes, the Raft groups, and the events such as elections.

import { cluster, timeline } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, clock, count } from "../lib/format.js";
import { href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, card, empty, facts, forbidden, heading, loaded, moment, notice, sinceWhen } from "../parts/basics.js";
import { EVENT_TONES } from "../parts/chart.js";
import { table } from "../parts/table.js";
import { findingList } from "./verdict.js";

const EVENTS_MAX = 50;

/**
 * The event with which a node went away, unless it has been back since.
 * @param {string} name
 */
export function absence(name) {
  const last = timeline()
    ?.events.filter(({ node, kind }) => node === name && (kind === "away" || kind === "back"))
    .at(-1);
  return last?.kind === "away" ? last : undefined;
}

/** @param {ClusterNode} node */
function stateBadge(node) {
  if (!node.answers) return badge("No answer", "bad");
  return node.not_ready ? badge("Not ready", "warning") : badge("Ready", "good");
}

/** @param {string} name */
export function nodeView(name) {
  const shown = cluster();
  const node = shown.data?.nodes.find((it) => it.node === name);
  const away = node?.answers === false && absence(name);
  return [
    heading(name, { trail: [["Overview", "#/"]], badges: node && stateBadge(node) }),
    loaded(shown, ({ findings, groups }) => {
      if (!node) return h("section.card", empty("search", "There is no such node", "The overview lists the nodes of the cluster."));
      // The findings of `trine doctor` that have the node's name as a word.
      const own = findings.filter(({ text }) => text.split(/[\s,:;']+/).includes(name));
      const led = groups.filter(({ leader }) => leader === name).map(({ group }) => group);
      const details = facts([
        ["Address", h("code", node.http)],
        ["Standing", node.standing],
        ["Zone", node.zone],
        ["Version", node.version],
        ["Up for", node.uptime_ms !== undefined && age(node.uptime_ms)],
        ["Leads the groups", led.join(", ") || "none"],
      ]);
      return [
        (away || own.length > 0) &&
          notice(
            node.answers ? "warning" : "bad",
            away ? ["It has been away ", sinceWhen(away.at_ms), "."] : "The doctor names it.",
            findingList(own),
          ),
        h("div.split", events(name), card("Details", null, details)),
      ];
    }),
  ];
}

/** @param {string} [name] Without it, those of all nodes. */
export function events(name) {
  if (!may("node:metrics")) return card("Events", null, forbidden("node:metrics", "events"));
  const all = (timeline()?.events ?? []).filter(({ node }) => !name || node === name);
  return card(
    "Events",
    "newest first",
    table(
      "Events",
      [
        { title: "Time", cell: ({ at_ms }) => clock(at_ms, true) },
        {
          title: "Event",
          class: "main fills",
          cell: ({ kind, sentence }) => [h("span.dot.event", { class: EVENT_TONES[kind] }), sentence],
        },
        { title: "When", class: "number wide", cell: ({ at_ms }) => moment(at_ms) },
      ],
      all.slice(-EVENTS_MAX).reverse(),
      ({ at_ms, sentence }) => `${at_ms} ${sentence}`,
    ),
  );
}

/** @param {Cluster} data */
export function nodes(data) {
  const name = (/** @type {ClusterNode} */ { node, standing, zone }) =>
    h("span.named", h("a.row", { href: href(["nodes", node]) }, node), standing !== "voter" && badge(standing), zone && badge(zone));
  return card(
    "Nodes",
    null,
    table(
      "Nodes",
      [
        { title: "Node", class: "main", cell: name },
        { title: "State", cell: stateBadge },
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
export function groups(data) {
  /** @param {Group} group */
  const replicas = ({ group, leader }) =>
    h(
      "span.replicas",
      data.nodes.map(({ node, answers, replicas }) => {
        const role = answers ? (replicas[group]?.role ?? "outside") : "no answer";
        const tone = node === leader ? "accent" : role;
        return h("span.dot", { class: answers ? tone : "bad", role: "img", title: `${node}: ${role}` });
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
