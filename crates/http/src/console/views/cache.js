// The keys of the cache by prefix, beside the chosen one.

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
  const link = (/** @type {string} */ name, /** @type {string} */ text) =>
    h("a", { href: href(["cache", name], query), title: name, "aria-current": name === key && "page" }, visible(text));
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
        loaded(
          state,
          ({ items, next }) => {
            // Nodes also remember that a key is absent.
            if (items.length === 0 && prefix) return empty("search", "No key matches", link(prefix, `Look at “${prefix}” all the same`));
            if (items.length === 0 && !after)
              return empty("cache", "The cache is empty", "Write a key to watch it move.", "trine cache put greeting hello");
            return [
              h(
                "ul.keys",
                items.map((item) => h("li", { key: item.key }, link(item.key, item.key))),
              ),
              pager(counted(items.length, "key"), next),
            ];
          },
          8,
        ),
      ),
      h(
        "div.stack",
        { key: key ?? "" },
        key
          ? keyDetails(key)
          : h(
              "section.card",
              empty("cache", "Choose a key", "Each node has its own copy or none. The console shows them as they change."),
              states(),
            ),
      ),
    ),
  ];
}
