// The parts of a queue's view for a dead-letter queue, to which the dead messages of other queues move: which queues those are, the
// question before messages are sent back, and the progress of that move, which the cluster runs in the background.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, counted, sentence, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { wholeName } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { countAll } from "../lib/search.js";
import { may } from "../lib/session.js";
import { button, moment, notice, progress } from "../parts/basics.js";
import { act, ask, askAfter, field } from "../parts/dialog.js";
import { ofCause, rateField } from "./changes.js";

const NAMED_MAX = 8;

/** The queues whose dead messages move to this one. */
export const sourcesOf = (/** @type {string} */ queue) => live("queue/sources", { queue: wholeName(queue) }, { everyMs: 15_000 });

export const maySendBack = (/** @type {string} */ queue) => may("queue:manage", queue) && may("queue:take", queue);

/** @param {string[]} sources */
function sourceField(sources) {
  const options = [h("option", { value: "" }, "Any queue"), sources.map((name) => h("option", { value: name }, visible(name)))];
  return field("Only those that died in", h("select", { name: "source" }, options), "The number above counts those of all queues.");
}

/** @param {string} queue @param {string} [cause] Without it, all ready messages. */
export function sendBack(queue, cause) {
  const sources = [...new Set(sourcesOf(queue).data?.queues.map(wholeName))];
  askAfter(
    `Send messages of ${queue} back?`,
    (isWanted) => countAll({ queue, state: "ready", cause }, isWanted),
    ({ messages }) =>
      ask(
        {
          title: `Send ${counted(messages, "message")} of ${queue} back?`,
          text: "Each goes to the queue in which it died, with fresh attempts. Those that arrive before you confirm go too.",
          fields: [ofCause(cause), sources.length > 1 && sourceField(sources), rateField("500")],
          verb: "Send back",
        },
        async ({ rate, source }) => {
          await call("queue/start-move", { queue, cause, source: source || undefined, per_second: Number(rate) || undefined });
          return `The messages of ${queue} are on their way back${source ? ` to ${source}` : ""}.`;
        },
      ),
  );
}

/** @param {string[]} sources */
export function sourcesNotice(sources) {
  const links = sources
    .slice(0, NAMED_MAX)
    .map((name, index) => [index > 0 && ", ", h("a", { href: href(["queues", name]) }, visible(name))]);
  const rest = sources.length > NAMED_MAX && ` and ${count(sources.length - NAMED_MAX)} more`;
  return notice("info", "This is a dead-letter queue. ", h("span.muted", "It gets the dead messages of ", links, rest, "."));
}

/**
 * How far the last move is.
 * @param {Queue} shown
 */
export function lastMove({ queue, profile }) {
  const move = profile?.moves[0];
  if (!move) return null;
  const { task, state, moved, messages, cause, to, trouble, started_ms } = move;
  const way = to ? `to ${visible(to)}` : "back";
  const about = h("span.muted", "The move began ", moment(started_ms), ". ", trouble && sentence(trouble));
  if (state !== "running" && state !== "cancelling") {
    const end = { failed: ", and then the move failed", cancelled: ", and then the move was stopped" }[state] ?? "";
    return notice(state === "failed" ? "warning" : "good", `${counted(moved, "message")} went ${way}${end}. `, about);
  }
  const stop = () =>
    act(async () => {
      const cancelled = await call("queue/cancel-move", { queue, task });
      return `Stopped after ${counted(cancelled.moved, "message")}.`;
    });
  // `messages` counts those of all causes, so a move of one cause has no known total.
  const title = cause
    ? `Sending the messages of one cause ${way}: ${count(moved)} so far. `
    : `Sending ${way}: ${count(moved)} of ${count(messages)}. `;
  return notice(
    trouble ? "warning" : "info",
    title,
    about,
    h(
      "div.underway",
      progress("Messages that have moved", cause ? undefined : moved / messages),
      state === "running" && may("queue:manage", queue) && button("Stop", "cancel", stop, "small"),
    ),
  );
}
