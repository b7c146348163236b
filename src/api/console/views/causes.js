// The failures of a queue by their cause, each with what can be done to its messages.

import { h } from "../lib/dom.js";
import { count, counted } from "../lib/format.js";
import { here, withQuery } from "../lib/route.js";
import { causes } from "../lib/search.js";
import { may } from "../lib/session.js";
import { button, card, loaded, moment } from "../parts/basics.js";
import { buryGroup, deleteGroup, retryGroup } from "./changes.js";
import { maySendBack, sendBack } from "./dead-letters.js";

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
    const isChosen = here().query.cause === cause;
    const label = (/** @type {string} */ verb) => `${verb} ${counted(number, "message")}: ${cause}`;
    return h(
      "li",
      { key: cause, class: state === "retrying" ? state : "dead", style: { share: number / most } },
      h(
        "a",
        { href: withQuery({ cause: isChosen ? undefined : cause }), "aria-current": isChosen && "true" },
        h("strong", count(number)),
        h(
          "div",
          h("code", cause),
          example.reason !== cause && h("small.example", { title: example.reason }, "such as ", example.reason),
          h("small", number > 1 && first_ms && ["first ", moment(first_ms), " · last "], example.at_ms && moment(example.at_ms)),
        ),
      ),
      revival && button(revival.verb, "retry", () => revival.run(cause), "small", label(revival.verb)),
      mayManage && state === "retrying" && button("Bury", "down", () => buryGroup(queue, cause), "small", label("Bury")),
      mayManage && button("Delete", "remove", () => deleteGroup(queue, state, cause), "small bare danger", label("Delete")),
    );
  }

  return card(
    state === "retrying" ? "Why they failed" : "Why they died",
    revival && button(revival.all, "retry", () => revival.run(), "small primary"),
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
