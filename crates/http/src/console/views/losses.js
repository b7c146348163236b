// What a queue or topic has refused or lost in the last hour, as one notice for each kind of loss. A loss that the queue's settings ask
// for is `expected`, and is shown without alarm.

import { h } from "../lib/dom.js";
import { count, sentence, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { notice } from "../parts/basics.js";

/** Each partition has losses of its own, and a notice names only so many. */
const PARTITIONS_MAX = 3;

/** @type {Record<string, string>} */
const TITLES = {
  refused: "Sends were refused.",
  expired: "Messages have expired.",
  dropped: "Messages were dropped.",
  unrouted: "Messages have reached no queue.",
  schedule_missed: "A schedule has missed runs.",
  schedule_refused: "A schedule could not send.",
  transfer_blocked: "Messages for another queue are stuck.",
};

export const lossesOf = (/** @type {string} */ queue) => live("queue/losses", { queue }, { everyMs: 5_000 }).data?.losses ?? [];

/** @param {string} queue @param {Loss[]} losses */
export function lossNotices(queue, losses) {
  const line = (/** @type {Loss} */ loss) => h("p.muted", loss.queue !== queue && `${visible(loss.queue)}: `, sentence(loss.sentence));
  return [...new Set(losses.map(({ kind }) => kind))].map((kind) => {
    const ofKind = losses.filter((loss) => loss.kind === kind);
    const rest = ofKind.length - PARTITIONS_MAX;
    return notice(
      ofKind[0].expected ? "info" : "bad",
      TITLES[kind] ?? "Work was lost.",
      ofKind.slice(0, PARTITIONS_MAX).map(line),
      rest > 0 && h("p.muted", `The same has happened in ${count(rest)} more of its partitions.`),
    );
  });
}
