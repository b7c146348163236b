// The table of a queue's messages: those in one state, those with one cause, or those that a search finds. The address says which.
//
// The user can choose rows to retry, bury or delete them. While any is chosen, the table is not refreshed, so no row moves under the pointer.

import { h } from "../lib/dom.js";
import { age, count, counted, visible } from "../lib/format.js";
import { jobName } from "../lib/jobs.js";
import { redraw, msSinceAnswer } from "../lib/live.js";
import { canRetry, partitionName, STATES } from "../lib/queues.js";
import { here, href, replace, withQuery } from "../lib/route.js";
import { listing, withCause } from "../lib/search.js";
import { may } from "../lib/session.js";
import { badge, button, card, empty, forbidden, loaded, moment, progress, sinceWhen } from "../parts/basics.js";
import { preview } from "../parts/data.js";
import { filter, pager, table } from "../parts/table.js";
import { buryChosen, deleteChosen, retryChosen } from "./changes.js";
import { jobButtons } from "./queue-actions.js";
import { dueIn } from "./steps.js";

/** @type {Record<State, string>} */
const NONE = {
  ready: "Messages wait here until a consumer takes them.",
  in_flight: "A message is in flight from its delivery to its acknowledgement.",
  scheduled: "Messages wait here for their time, and jobs for their steps.",
  retrying: "Messages wait here after a failed attempt.",
  dead: "A message dies when it runs out of attempts or is rejected.",
};
/** What a search can go by. */
const FIELDS = { text: "Text", id: "Id", task: "Task", key: "Key", tenant: "Tenant", unique: "Unique key" };

const chosenField = () => Object.keys(FIELDS).find((name) => name === here().query.by) ?? "text";

/** The keys of the chosen rows, and the list that has them. */
let choice = { list: "", keys: /** @type {Set<string>} */ (new Set()) };
addEventListener("hashchange", () => choice.keys.clear());

const keyOf = (/** @type {Found} */ { partition, id }) => `${partition} ${id}`;

export function searchField() {
  const by = chosenField();
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) => replace(withQuery({ by: target.value }));
  return h(
    "div.search",
    { role: "search" },
    filter("find", "Find a message", { cause: undefined }),
    h(
      "select",
      { "aria-label": "Find by", onchange },
      Object.entries(FIELDS).map(([value, title]) => h("option", { value, selected: value === by }, title)),
    ),
  );
}

/**
 * @param {string} queue
 * @param {State | undefined} state Without it, a search goes through all.
 * @param {Queue | undefined} shown
 * @param {State | undefined} narrower The state to which a link offers to narrow a search.
 */
export function messages(queue, state, shown, narrower) {
  const { after, cause, find } = here().query;
  const title = find ? "Found messages" : `${STATES[state ?? "ready"]} messages`;
  if (!may("queue:take", queue)) return card(title, null, forbidden(`queue:take ${queue}`, "these messages"));
  const by = chosenField();
  // An id such as 41, or 41#2 with its partition. Up to 15 digits are exact as a number.
  const [, id] = find?.match(/^\s*([1-9]\d{0,14})(?:#\d+)?\s*$/) ?? [];
  if (find && by === "id" && !id) return card(title, null, empty("search", "That is no id", "An id is a number, such as 41."));
  const group = cause ? withCause(queue, state, cause) : { queue, state };
  const sought = by === "id" ? { ids: [Number(id)] } : { [by]: find };
  const criteria = find ? { ...group, ...sought } : group;
  const list = JSON.stringify([criteria, after]);
  if (choice.list !== list) choice = { list, keys: new Set() };
  const found = listing(criteria, after, choice.keys.size > 0);
  const chosen = found.data?.messages.filter((message) => choice.keys.has(keyOf(message))) ?? [];
  if (chosen.length === 0) choice.keys.clear();
  return card(
    title,
    chosen.length > 0 ? actions(queue, chosen) : scopeLink(state, narrower),
    loaded(
      found,
      (page) => {
        const mayChoose = may("queue:manage", queue) && !found.isStale;
        const all = [...(mayChoose ? [checkboxes(page.messages)] : []), ...columns(queue, state, msSinceAnswer(found))];
        const isSearch = !!(find || cause);
        const rows =
          page.messages.length > 0 ? table(title, all, page.messages, keyOf) : !page.goesOn && noMessages(queue, state, shown, isSearch);
        const hasFooter = page.messages.length > 0 || isSearch || after || page.next;
        return [rows, hasFooter && pager(extent(page, isSearch, chosen.length > 0), page.goesOn ? undefined : page.next)];
      },
      5,
    ),
  );
}

/**
 * The link that widens or narrows what the table shows.
 * @param {State | undefined} state
 * @param {State | undefined} narrower
 */
function scopeLink(state, narrower) {
  const { cause, find } = here().query;
  if (!find) return cause && h("a", { href: withQuery({ cause: undefined }) }, "Show all causes");
  if (!narrower) return null;
  if (state) return h("a", { href: withQuery({ only: undefined }) }, "Look in all states");
  return h("a", { href: withQuery({ only: "1" }) }, `Look only in ${STATES[narrower]}`);
}

/** @param {string} queue @param {State | undefined} state @param {Queue | undefined} shown @param {boolean} isSearch */
function noMessages(queue, state, shown, isSearch) {
  if (isSearch || !state) {
    const { by, find } = here().query;
    const address = href(["jobs"], { queue, by, find });
    const link = h("a", { href: address }, "finished");
    return empty("search", "No message matches", ["The job may have ", link, "."]);
  }
  const target = state === "dead" && shown?.profile?.dead_to;
  const text = target ? ["They move to ", h("a", { href: href(["queues", target]) }, visible(target)), "."] : NONE[state];
  return empty("queues", `No ${STATES[state].toLowerCase()} messages`, text);
}

/**
 * How far a list has looked.
 * @param {Listing} page
 * @param {boolean} isSearch
 * @param {boolean} isHeld
 */
function extent({ examined, total, goesOn, next }, isSearch, isHeld) {
  if (isHeld) return "The list stands still while rows are chosen.";
  if (!isSearch && !goesOn) return "Newest first";
  let portion = total === 1 ? "" : "all";
  if (here().query.after) portion = `${count(examined)} more of`;
  else if (next) portion = `the newest ${count(examined)} of`;
  return h(
    "span.underway",
    `${goesOn ? "Looking on, after" : "Looked at"} ${portion} ${counted(total, "message")}`,
    goesOn && progress("Search", examined / total),
  );
}

/** @param {string} queue @param {Found[]} chosen */
function actions(queue, chosen) {
  const done = () => choice.keys.clear();
  const failed = chosen.filter(({ state }) => canRetry(state));
  const retrying = chosen.filter(({ state }) => state === "retrying");
  return h(
    "div.actions",
    failed.length > 0 && button(`Retry ${failed.length} chosen`, "retry", () => retryChosen(queue, failed, done), "small"),
    retrying.length > 0 && button(`Bury ${retrying.length} chosen`, "down", () => buryChosen(queue, retrying, done), "small"),
    button(`Delete ${chosen.length} chosen`, "remove", () => deleteChosen(queue, chosen, done), "small danger"),
  );
}

/** @param {Found[]} all @returns {import("../parts/table.js").Column<Found>} */
function checkboxes(all) {
  /** @param {string} label @param {Found[]} rows */
  function checkbox(label, rows) {
    const checked = rows.every((row) => choice.keys.has(keyOf(row)));
    const onchange = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
      for (const row of rows) choice.keys[target.checked ? "add" : "delete"](keyOf(row));
      redraw();
    };
    return h("label", h("input", { type: "checkbox", "aria-label": label, checked, onchange }));
  }
  return {
    title: checkbox("Choose all on this page", all),
    class: "choice",
    cell: (row) => checkbox(`Choose ${jobName(row).toLowerCase()}`, [row]),
  };
}

/**
 * @param {string} queue
 * @param {State | undefined} state
 * @param {number} passedMs
 * @returns {import("../parts/table.js").Column<Found>[]}
 */
function columns(queue, state, passedMs) {
  const queueOf = (/** @type {Found} */ { partition }) => partitionName(queue, partition);
  return [
    {
      title: "Id",
      cell: (message) => {
        const id = partitionName(String(message.id), message.partition);
        return h("a.row", { href: href(["queues", queueOf(message), message.id]), "aria-label": jobName({ id, task: message.task }) }, id);
      },
    },
    {
      title: "Body",
      class: "main fills",
      cell: ({ body, task, failure, wait }) => {
        const remark = wait ? [wait.what, " ", sinceWhen(wait.since_ms)] : failure?.reason;
        // A pickled or compressed body does not show its task.
        const text = task && body.text === undefined ? `${task}, ${preview(body)}` : preview(body);
        return [h("code", text), remark && h("small.failure", remark)];
      },
    },
    { title: "Attempts", class: "number wide", cell: (message) => count(message.deliveries) },
    { ...stateColumn(state, passedMs), class: "number" },
    { title: "Actions", class: "buttons wide", cell: (message) => jobButtons(queueOf(message), message, message.state, "small bare") },
  ];
}

/**
 * The time that matters in a state, or the state itself in a table of all states.
 * @param {State | undefined} state
 * @param {number} passedMs The age of the answer that has the rows.
 * @returns {import("../parts/table.js").Column<Found>}
 */
function stateColumn(state, passedMs) {
  if (!state) return { title: "State", cell: (message) => badge(STATES[message.state], message.state) };
  if (state === "dead") return { title: "Died", cell: ({ dead }) => dead && moment(dead.since_ms) };
  if (state === "ready") return { title: "Age", cell: (message) => age(message.age_ms + passedMs) };
  return { title: state === "in_flight" ? "Times out in" : "Due in", cell: (message) => dueIn(message, passedMs) ?? "–" };
}
