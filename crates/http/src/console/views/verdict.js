// The banner at the top of the overview: one sentence on the cluster's health, such as "The cluster needs attention: jobs fail in 2 queues",
// and below it the findings of `trine doctor`.

import { h } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import { wholeName } from "../lib/queues.js";
import { icon } from "../parts/icons.js";

const TONES = /** @type {const} */ ({ problem: "bad", warning: "warning", unchecked: "info" });

/**
 * The troubles of queues that keep a cluster from being called healthy: the words for the sentence, and the kinds that they cover.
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
const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));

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

/** @param {number} problems @param {number} concerns @returns {{ tone: "bad" | "warning" | "good", words: string }} */
function judge(problems, concerns) {
  if (problems > 0) return { tone: "bad", words: `has ${counted(problems, "problem")}` };
  if (concerns > 0) return { tone: "warning", words: "needs attention" };
  return { tone: "good", words: "is healthy" };
}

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
  const { tone, words } = judge(problems.length, findings.length + complaints.length);
  const connective = findings.length ? ", and" : ":";
  const state = complaints.length ? `${words}${connective} ${complaints.join(", and ")}` : words;
  const well = nodes.length === 1 ? "Its node is ready." : `All ${nodes.length} nodes are ready, and every group has a leader.`;
  // These say that the scan of the queues was incomplete.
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
