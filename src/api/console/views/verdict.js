// The findings of `trine doctor`, at the top of the overview.

import { h } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import { wholeName } from "../lib/queues.js";
import { icon } from "../parts/icons.js";

const TONES = /** @type {const} */ ({ problem: "bad", warning: "warning", unchecked: "info" });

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
  const failing = surveyed?.troubles.filter(({ kind }) => kind === "failing" || kind === "looping") ?? [];
  const queues = new Set(failing.map(({ queue }) => wholeName(queue))).size;
  const tone = problems.length ? "bad" : findings.length || queues ? "warning" : "good";
  const own = problems.length ? `has ${counted(problems.length, "problem")}` : findings.length ? "needs attention" : "is healthy";
  const state = queues ? `${own}, ${findings.length ? "and" : "but"} jobs fail in ${counted(queues, "queue")}` : own;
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
