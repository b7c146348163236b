// The messages of a queue in one state, and the dead ones by their reason.

import { h } from "../lib/dom.js";
import { age, count, counted } from "../lib/format.js";
import { live, since } from "../lib/live.js";
import { partitionName, REASONS, STATES } from "../lib/queues.js";
import { here, href, withQuery } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, card, empty, forbidden, loaded, moment } from "../parts/basics.js";
import { preview } from "../parts/data.js";
import { pager, table } from "../parts/table.js";
import { jobButtons, retryAll } from "./queue-actions.js";

const PAGE = 25;
/** @type {Record<State, string>} */
const NONE = {
  ready: "Messages wait here until a consumer takes them.",
  in_flight: "A message is in flight from its delivery to its acknowledgement.",
  delayed: "Messages wait here for their time, or after a failed attempt.",
  dead: "A message dies when it runs out of attempts or is rejected.",
};

/** @param {string} queue @param {State} state @param {Queue | undefined} counts */
export function messages(queue, state, counts) {
  const title = `${STATES[state]} messages`;
  if (!may("queue:take", queue)) return card(title, null, forbidden(`queue:take ${queue}`, "these messages"));
  const { after, reason, note = "" } = here().query;
  const group = state === "dead" && reason ? { reason, note } : undefined;
  const peeked = live("queue/peek", { queue, state, after, count_max: PAGE, ...group }, { slot: `${state} ${queue}`, everyMs: 3_000 });
  return [
    state === "dead" && !!counts?.dead && reasons(counts, group),
    card(
      title,
      group && h("a", { href: withQuery({ reason: undefined, note: undefined }) }, "Show all reasons"),
      loaded(
        peeked,
        (page) => {
          if (page.messages.length === 0 && !after && !page.next) return empty("queues", `No ${title.toLowerCase()}`, NONE[state]);
          const shown = columns(partitionName(queue, page.partition), state, since(peeked));
          const summary = page.partition === undefined ? "Ordered by id" : `Partition ${page.partition}, ordered by id`;
          return [
            table(title, shown, page.messages, (message) => message.id),
            pager(group ? `${summary}, of one reason` : summary, page.next),
          ];
        },
        5,
      ),
    ),
  ];
}

/**
 * @param {string} queue
 * @param {State} state
 * @param {number} passedMs
 * @returns {import("../parts/table.js").Column<Message>[]}
 */
function columns(queue, state, passedMs) {
  /** @type {[string, (message: Message) => Child]} */
  const [title, cell] =
    state === "dead"
      ? ["Died", ({ dead }) => dead && moment(dead.since_ms)]
      : state === "ready"
        ? ["Age", (message) => age(message.age_ms + passedMs)]
        : [state === "delayed" ? "Due in" : "Times out in", ({ due_in_ms }) => (due_in_ms ? age(due_in_ms - passedMs) : "–")];
  return [
    { title: "Id", cell: ({ id }) => h("a.row", { href: href(["queues", queue, id]), "aria-label": `Message ${id}` }, id) },
    { title: "Body", class: "main fills", cell: (message) => h("code", preview(message.body)) },
    { title: "Attempts", class: "number wide", cell: (message) => count(message.deliveries) },
    { title, class: "number", cell },
    { title: "Actions", class: "buttons", cell: ({ id }) => jobButtons(queue, id, state, "small bare") },
  ];
}

/** @param {Queue} counts @param {{ reason: string, note: string } | undefined} chosen */
function reasons(counts, chosen) {
  const { queue, dead } = counts;
  const mayRetry = may("queue:manage", queue);
  const all = mayRetry && button(`Retry all ${count(dead)}`, "retry", () => retryAll(counts), "small primary");
  return card(
    "Why they died",
    all,
    loaded(
      live("queue/dead-reasons", { queue }, { everyMs: 5_000 }),
      ({ groups, more }) => [
        h(
          "ul.reasons",
          groups.map((group) => {
            const { reason, note = "" } = group;
            const isChosen = chosen?.reason === reason && chosen.note === note;
            return h(
              "li",
              { key: `${reason} ${note}`, style: { share: group.count / groups[0].count } },
              h(
                "a",
                {
                  href: withQuery(isChosen ? { reason: undefined, note: undefined } : { reason, note }),
                  "aria-current": isChosen && "true",
                },
                h("strong", count(group.count)),
                h(
                  "div",
                  h("code", note || "No reason was given"),
                  h("small", badge(REASONS[reason] ?? reason), " last ", moment(group.newest_ms)),
                ),
              ),
              mayRetry &&
                button(
                  "Retry",
                  "retry",
                  () => retryAll(counts, group, more),
                  "small",
                  `Retry ${more ? "at least " : ""}${counted(group.count, "message")}: ${note || reason}`,
                ),
            );
          }),
        ),
        more && h("p.remark", "These are the most frequent reasons of the newest 10,000."),
      ],
      2,
    ),
  );
}
