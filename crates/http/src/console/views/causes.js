// Two cards of a queue's view that group its messages. One groups failed messages by their cause, with buttons for each group. The other
// groups the jobs that wait in a step by what they wait for. Each row has a bar, whose length is its share of the largest group.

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
  const hasContent = !!waits.error || !!waits.data?.groups.length;
  if (!hasContent) return null;
  /** @param {CauseGroup} group @param {number} largest */
  const row = (group, largest) =>
    h(
      "li.scheduled",
      { key: group.cause, style: { share: group.count / largest } },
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
 * How failed messages run again: a dead letter goes back to its queue, and any other is retried where it is.
 * @param {string} queue
 * @param {State} state
 * @param {number} total
 * @returns {{ verb: string, all: string, run: (cause?: string) => void } | false} False without the permission.
 */
function retryAction(queue, state, total) {
  if (state === "ready") return maySendBack(queue) && { verb: "Send back", all: "Send all back", run: (cause) => sendBack(queue, cause) };
  return may("queue:manage", queue) && { verb: "Retry", all: `Retry all ${count(total)}`, run: (cause) => retryGroup(queue, state, cause) };
}

/**
 * @param {string} queue
 * @param {State} state `ready` for the dead letters of other queues.
 * @param {number} total
 */
export function causesCard(queue, state, total) {
  const mayManage = may("queue:manage", queue);
  const retry = retryAction(queue, state, total);

  /** @param {CauseGroup} group @param {number} largest */
  function row({ cause, count: number, first_ms, example }, largest) {
    const label = (/** @type {string} */ verb) => `${verb} ${counted(number, "message")}: ${cause}`;
    const times = [number > 1 && first_ms && ["first ", moment(first_ms), " · last "], example.at_ms && moment(example.at_ms)];
    return h(
      "li",
      { key: cause, class: state === "retrying" ? state : "dead", style: { share: number / largest } },
      groupLink({ cause, count: number, example }, times),
      retry && button(retry.verb, "retry", () => retry.run(cause), "small", label(retry.verb)),
      mayManage && state === "retrying" && button("Bury", "down", () => buryGroup(queue, cause), "small", label("Bury")),
      mayManage && button("Delete", "remove", () => deleteGroup(queue, state, cause), "small bare danger", label("Delete")),
    );
  }

  return card(
    state === "retrying" ? "Why they failed" : "Why they died",
    retry && button(retry.all, "retry", () => retry.run(undefined), "small primary"),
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
