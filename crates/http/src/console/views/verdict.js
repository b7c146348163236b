// The findings of `trine doctor`, at the top of the overview.

import { h } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import { wholeName } from "../lib/queues.js";
import { icon } from "../parts/icons.js";

const TONES = /** @type {const} */ ({ problem: "bad", warning: "warning", unchecked: "info" });

/**
 * What to say of the kinds of trouble beside which a cluster is not healthy.
 * @type {[string, string[]][]}
 */
const COMPLAINTS = [
  ["jobs fail", ["failing", "looping"]],
  ["work was refused or lost", ["refused", "lost"]],
  ["messages are held up", ["old", "blocked"]],
];

/**
 * A node puts commands between backticks.
 * @param {string} text
 */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", part) : part));

/** @param {Finding} finding */
const item = ({ severity, text, advice }) =>
  h(
    "li",
    { class: TONES[severity] },
    icon(TONES[severity]),
    h("div", withCode(sentence(text)), " ", h("span.muted", withCode(sentence(advice)))),
  );

/** @param {Finding[]} findings */
export const findingList = (findings) => findings.length > 0 && h("ul.findings", findings.map(item));

/**
 * The findings on messages are left out, because the overview has a row with a link for each of their queues.
 * @param {Cluster} data
 * @param {Cluster | undefined} surveyed
 */
export function verdict({ findings, problems, nodes }, surveyed) {
  const complaints = COMPLAINTS.flatMap(([complaint, kinds]) => {
    const queues = new Set(surveyed?.troubles.filter(({ kind }) => kinds.includes(kind)).map(({ queue }) => wholeName(queue)));
    return queues.size > 0 ? `${complaint} in ${counted(queues.size, "queue")}` : [];
  });
  const tone = problems.length ? "bad" : findings.length || complaints.length ? "warning" : "good";
  const own = { bad: `has ${counted(problems.length, "problem")}`, warning: "needs attention", good: "is healthy" }[tone];
  const state = complaints.length ? `${own}${findings.length ? ", and" : ":"} ${complaints.join(", and ")}` : own;
  const well = nodes.length === 1 ? "Its node is ready." : `All ${nodes.length} nodes are ready, and every group has a leader.`;
  const unchecked = surveyed?.findings.filter(({ check }) => check === "queues") ?? [];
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
      findingList([...findings, ...unchecked]),
    ),
  );
}
