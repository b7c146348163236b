// The findings of `trine doctor`, at the top of the overview.

import { h } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { href } from "../lib/route.js";
import { icon } from "../parts/icons.js";

const TONES = /** @type {const} */ ({ problem: "bad", warning: "warning", unchecked: "info" });
const OF_QUEUES = ["dead-messages", "old-messages", "queues"];

/**
 * A node puts commands between backticks.
 * @param {string} text
 */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", part) : part));

/**
 * These findings take a look at every queue, so they have a request of their own, which is rarer the more queues there are.
 * @param {Ranking | undefined} queues
 */
function ofQueues(queues) {
  if (!queues?.sums.dead && !queues?.sums.ready) return [];
  const { data } = live("cluster/show", { queues: true }, { everyMs: Math.max(5_000, queues.total * 3) });
  return data?.findings.filter(({ check }) => OF_QUEUES.includes(check)) ?? [];
}

/** @param {Finding} finding */
const item = ({ severity, text, advice }) =>
  h(
    "li",
    { class: TONES[severity] },
    icon(TONES[severity]),
    h("div", withCode(sentence(text)), " ", h("span.muted", withCode(sentence(advice)))),
  );

/**
 * Dead and old messages are a matter of the applications, so the cluster counts as healthy with them.
 * @param {Cluster} data
 * @param {Ranking | undefined} queues
 */
export function verdict({ findings, problems, nodes }, queues) {
  const tone = problems.length ? "bad" : findings.length ? "warning" : "good";
  const state = { bad: `has ${counted(problems.length, "problem")}`, warning: "needs attention", good: "is healthy" }[tone];
  const well = nodes.length === 1 ? "Its node is ready." : `All ${nodes.length} nodes are ready, and every group has a leader.`;
  const [all, dead] = [[...findings, ...ofQueues(queues)], queues?.sums.dead ?? 0];
  return h(
    "section.verdict",
    { class: tone, "aria-label": "Health" },
    icon(tone),
    h(
      "div",
      // The figures in the list change all the time, so a screen reader announces only this line.
      h(
        "div",
        { role: "status" },
        h("strong", `The cluster ${state}.`),
        tone !== "bad" && nodes.every((node) => node.answers) && [" ", h("span.muted", well)],
      ),
      all.length > 0 && h("ul", all.map(item)),
    ),
    dead > 0 && h("a.badge.dead", { href: href(["queues"], { sort: "dead" }) }, counted(dead, "dead message"), icon("right")),
  );
}
