// The keys of the cache by prefix, beside the chosen one, which key.js draws. Until one is chosen, charts show the hit ratio.

import { activity, cluster } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { counted, short, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { empty, forbidden, heading, loaded } from "../parts/basics.js";
import { chart, spans } from "../parts/chart.js";
import { filter, pager } from "../parts/table.js";
import { keyActions, keyDetails, states } from "./key.js";

const PAGE = 100;

const percent = (/** @type {number} */ share) => `${Math.round(share * 1_000) / 10} %`;

/**
 * The reads of all applications.
 * @param {Series} series
 */
function hitRatio(series) {
  const { data } = cluster();
  const total = (/** @type {"found" | "missing"} */ name) => data?.nodes.reduce((all, it) => all + (it.cache_reads?.[name] ?? 0), 0) ?? 0;
  const reads = total("found") + total("missing");
  const about = reads > 0 ? `${percent(total("found") / reads)} since the nodes started` : "no reads yet";
  /** @type {[string, string, string][]} */
  const lines = [
    ["found", "Found", "ready"],
    ["missing", "Missing", "delayed"],
  ];
  return h(
    "div.columns",
    chart("Hit ratio", about, series, [["hit_ratio", "Found", "ready"]], percent, 1, 1),
    chart("Reads", "per second", series, lines, short),
  );
}

/** @param {string | undefined} key */
export function cacheView(key) {
  if (!may("cache:look")) return [heading("Cache"), h("section.card", forbidden("cache:look", "the cache"))];
  const { query } = here();
  const { prefix = "", after } = query;
  const state = live("cache/list", { prefix, after, count_max: PAGE }, { slot: "list", everyMs: 5_000 });
  const series = !key && may("node:metrics") && activity();
  return [
    key
      ? heading(key, { trail: [["Cache", href(["cache"], query)]], actions: keyActions(key) })
      : heading("Cache", { about: "Every node is a cache, and all of them are coherent.", actions: series && spans(series) }),
    series && hitRatio(series),
    h(
      "div.browser",
      { class: key && "chosen" },
      h(
        "section.card",
        { "aria-label": "Keys" },
        h("header", filter("prefix", "Keys that begin with")),
        loaded(state, (page) => keyList(page, key), 8),
      ),
      h("div.stack", { key: key ?? "" }, key ? keyDetails(key) : noChosenKey()),
    ),
  ];
}

function noChosenKey() {
  const text = "Each node has its own copy or none. The console shows them as they change.";
  return h("section.card", empty("cache", "Choose a key", text), states());
}

/** @param {Answers["cache/list"]} page @param {string | undefined} chosen */
function keyList({ items, next }, chosen) {
  const { query } = here();
  const { prefix, after } = query;
  const link = (/** @type {string} */ key, /** @type {string} */ text) =>
    h("a", { href: href(["cache", key], query), title: key, "aria-current": key === chosen && "page" }, visible(text));
  // Nodes also remember that a key is absent, so even a missing key has states to look at.
  if (items.length === 0 && prefix) return empty("search", "No key matches", link(prefix, `Look at “${prefix}” all the same`));
  if (items.length === 0 && !after)
    return empty("cache", "The cache is empty", "Write a key to watch it move.", "trine cache put greeting hello");
  const rows = items.map(({ key }) => h("li", { key }, link(key, key)));
  return [h("ul.keys", rows), pager(counted(items.length, "key"), next)];
}
