// The failures of a queue by their cause, each with what can be done to its messages, and its jobs by what they wait for.

import { needsUpgrade } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, counted } from "../lib/format.js";
import { here, withQuery } from "../lib/route.js";
import { causes } from "../lib/search.js";
import { may } from "../lib/session.js";
import { button, card, loaded, moment, sinceWhen } from "../parts/basics.js";
import { buryGroup, deleteGroup, retryGroup } from "./changes.js";
import { maySendBack, sendBack } from "./dead-letters.js";

/**
 * Narrows the list of messages to a group, or widens it again.
 * @param {CauseGroup} group
 * @param {Child} times
 */
function groupLink({ cause, count: number, example }, times) {
  const isChosen = here().query.cause === cause;
  return h(
    "a",
    { href: withQuery({ cause: isChosen ? undefined : cause }), "aria-current": isChosen && "true" },
    h("strong", count(number)),
    h(
      "div",
      h("code", cause),
      example.reason !== cause && h("small.example", { title: example.reason }, "such as ", example.reason),
      h("small", times),
    ),
  );
}

/**
 * How many jobs wait in their steps, in words. Empty if none is known to.
 * @param {string} queue
 */
export function waitingInSteps(queue) {
  const waits = causes(queue, "scheduled").data;
  const jobs = waits?.groups.reduce((sum, group) => sum + group.count, 0) ?? 0;
  return jobs > 0 ? `${count(jobs)}${waits?.next ? "+" : ""} in steps` : "";
}

/**
 * Most queues have no steps, and get no such card.
 * @param {string} queue
 */
export function waitsCard(queue) {
  const waits = causes(queue, "scheduled");
  const hasNews = waits.error ? !needsUpgrade(waits.error) : !!waits.data?.groups.length;
  if (!hasNews) return null;
  /** @param {CauseGroup} group @param {number} most */
  const row = (group, most) =>
    h(
      "li.scheduled",
      { key: group.cause, style: { share: group.count / most } },
      groupLink(group, group.first_ms && [group.count > 1 && "the longest ", sinceWhen(group.first_ms)]),
    );
  return card(
    "What they wait for",
    waitingInSteps(queue),
    loaded(waits, ({ groups, next, examined }) => [
      h(
        "ul.reasons",
        groups.map((group) => row(group, groups[0].count)),
      ),
      next && h("p.remark", `These are the waits among the newest ${count(examined)} messages.`),
    ]),
  );
}

/**
 * @param {string} queue
 * @param {State} state `ready` for the dead letters of other queues.
 * @param {number} total
 */
export function causesCard(queue, state, total) {
  const mayManage = may("queue:manage", queue);
  const revival =
    state === "ready"
      ? maySendBack(queue) && { verb: "Send back", all: "Send all back", run: (/** @type {string=} */ cause) => sendBack(queue, cause) }
      : mayManage && {
          verb: "Retry",
          all: `Retry all ${count(total)}`,
          run: (/** @type {string=} */ cause) => retryGroup(queue, state, cause),
        };

  /** @param {CauseGroup} group @param {number} most */
  function row({ cause, count: number, first_ms, example }, most) {
    const label = (/** @type {string} */ verb) => `${verb} ${counted(number, "message")}: ${cause}`;
    const times = [number > 1 && first_ms && ["first ", moment(first_ms), " · last "], example.at_ms && moment(example.at_ms)];
    return h(
      "li",
      { key: cause, class: state === "retrying" ? state : "dead", style: { share: number / most } },
      groupLink({ cause, count: number, example }, times),
      revival && button(revival.verb, "retry", () => revival.run(cause), "small", label(revival.verb)),
      mayManage && state === "retrying" && button("Bury", "down", () => buryGroup(queue, cause), "small", label("Bury")),
      mayManage && button("Delete", "remove", () => deleteGroup(queue, state, cause), "small bare danger", label("Delete")),
    );
  }

  return card(
    state === "retrying" ? "Why they failed" : "Why they died",
    revival && button(revival.all, "retry", () => revival.run(undefined), "small primary"),
    loaded(
      causes(queue, state),
      ({ groups, next, examined }) => [
        h(
          "ul.reasons",
          groups.map((group) => row(group, groups[0].count)),
        ),
        groups.length === 0 && h("p.remark", "None of them has a cause on record."),
        next && h("p.remark", `These are the causes of the newest ${count(examined)}. An action counts all before it asks.`),
      ],
      2,
    ),
  );
}
