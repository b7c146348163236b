// The locks in use, and one lock with its holders and waiters.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, counted, duration, visible } from "../lib/format.js";
import { live, msSinceAnswer } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, card, empty, figure, forbidden, heading, loaded, notice } from "../parts/basics.js";
import { ask, askAfter } from "../parts/dialog.js";
import { filter, pager, table } from "../parts/table.js";
import { waits } from "./waits.js";

const PAGE = 100;
/** The most locks in the picture of who waits for whom. Each takes a request. */
const PICTURED_MAX = 8;

/**
 * A node tells only what is left of a lease. So the most that the page has seen left stands for the full length of its bar.
 * @type {Map<string, number>}
 */
const leaseLengthsMs = new Map();

/** @param {string} lock @param {Holder} holder @param {number} passedMs */
function lease(lock, { token, lease_left_ms }, passedMs) {
  if (lease_left_ms === 0) return h("span.muted", "its session");
  const id = `${token} ${lock}`;
  const leftMs = lease_left_ms - passedMs;
  if (leaseLengthsMs.size > 10 * PAGE) leaseLengthsMs.clear();
  leaseLengthsMs.set(id, Math.max(leaseLengthsMs.get(id) ?? 0, lease_left_ms));
  const share = Math.max(0, leftMs / (leaseLengthsMs.get(id) ?? 1));
  return h("span.lease", { class: share < 0.25 ? "warning" : "accent" }, h("span.bar.wide", { style: { share } }), h("span", age(leftMs)));
}

/** @param {Claimant} claimant */
const mode = ({ mode, permits }) => (permits ? `${permits.count} of ${counted(permits.of, "permit")}` : mode);
/** @param {Claimant} claimant */
const client = ({ client, identity }) => [client, identity && h("span.muted", ` of ${identity}`)];

/**
 * While the user reads the question, the stuck holder may lose the lock, and a healthy client get it. That one has a greater token, so the
 * request ends only the grants up to the greatest token that the question names.
 * @param {string} lock
 * @param {LockState} seen
 */
function askToForce(lock, { holders, holders_total }) {
  if (holders.length === 0) throw new Error(`nobody holds ${lock} any more`);
  const grants = holders.map(({ client, token, held_ms }) => `${client}, with token ${token}, for ${age(held_ms)}`);
  if (holders_total > holders.length)
    grants.push(`of ${counted(holders_total - holders.length, "further holder")}, those with such a token`);
  ask(
    {
      title: `Force-release ${lock}?`,
      text: [
        `This takes the lock from ${firstAndOthers(holders[0].client, holders.length)}. A holder is not told, and may still be working. `,
        `Only a fence stops its late writes. A client that gets the lock from now on keeps it.`,
      ],
      fields: h("code.quoted", grants.join("\n")),
      verb: "Force-release",
      destroys: true,
    },
    async () => {
      const through_token = Math.max(...holders.map(({ token }) => token));
      const { clients, token, spared } = await call("lock/force-release", { lock, through_token });
      if (clients.length === 0) throw new Error("the holders have changed, so nothing was released. Go back and look again");
      const fence = spared ? `Spared ${counted(spared, "later grant")}.` : `Token ${token} fences its former holders off.`;
      return `Took ${lock} from ${firstAndOthers(clients[0], clients.length)}. ${fence}`;
    },
  );
}

/** @param {string} lock @param {string} kind The button's classes in a table row; empty in a heading. */
function forceButton(lock, kind) {
  const force = () =>
    askAfter(
      `Force-release ${lock}?`,
      () => call("lock/explain", { lock }),
      (seen) => askToForce(lock, seen),
    );
  return may("lock:force", lock) && button("Force-release", "cancel", force, kind || "danger", kind ? `Force-release ${lock}` : undefined);
}

/** @param {string} first @param {number} total */
const firstAndOthers = (first, total) => (total > 1 ? `${first} and ${counted(total - 1, "other")}` : first);

/** @param {string[]} locks @param {Child} aside */
function picture(locks, aside) {
  const known = locks.flatMap((lock) => {
    const { data } = live("lock/explain", { lock });
    return data ? [{ lock, ...data }] : [];
  });
  return card("Who waits for whom", aside, waits(known, locks.length > 0));
}

/** Once there has been a lock, the picture stays, so that the table does not jump whenever the last lock is released. */
let hasSeenLocks = false;

export function locksView() {
  if (!may("lock:look")) return [heading("Locks"), h("section.card", forbidden("lock:look", "locks"))];
  const { prefix, after } = here().query;
  const state = live("lock/list", { prefix, after, count_max: PAGE }, { slot: "table" });
  const passedMs = msSinceAnswer(state);
  const contended = state.data?.items.filter((line) => line.waiters_total > 0).map((line) => line.lock) ?? [];
  hasSeenLocks ||= !!state.data?.items.length;
  return [
    heading("Locks"),
    hasSeenLocks &&
      picture(
        contended.slice(0, PICTURED_MAX),
        contended.length > PICTURED_MAX && `${PICTURED_MAX} of ${contended.length} locks with waiters`,
      ),
    h(
      "section.card",
      h("header", filter("prefix", "Filter by the start of the name")),
      loaded(state, (page) => lockTable(page, passedMs), 5),
    ),
  ];
}

/** @param {Answers["lock/list"]} page @param {number} passedMs The age of that answer. */
function lockTable({ items, next }, passedMs) {
  const { prefix, after } = here().query;
  if (items.length === 0 && prefix) return empty("search", "No lock matches", `No lock in use begins with “${prefix}”.`);
  if (items.length === 0 && !after)
    return empty("locks", "No lock is in use", "A lock shows here while it is held or waited for.", "trine lock run report -- sleep 60");
  return [
    table(
      "Locks",
      [
        {
          title: "Lock",
          class: "main",
          cell: ({ lock }) => h("a.row", { href: href(["locks", lock]), title: lock }, visible(lock)),
        },
        {
          title: "Holder",
          class: "wide",
          cell: ({ holder, holders_total }) => (holder ? firstAndOthers(holder.client, holders_total) : h("span.zero", "–")),
        },
        { title: "Mode", class: "wide", cell: ({ holder }) => holder && h("span.muted", mode(holder)) },
        { title: "Held for", class: "number wide", cell: ({ holder }) => holder && age(holder.held_ms + passedMs) },
        { title: "Lease", class: "number", cell: ({ lock, holder }) => holder && lease(lock, holder, passedMs) },
        { title: "Waiters", class: "number", cell: (line) => figure(line.waiters_total, "delayed") },
        {
          title: "Actions",
          class: "buttons wide",
          cell: ({ lock, holder }) => holder && forceButton(lock, "small"),
        },
      ],
      items,
      (line) => line.lock,
    ),
    pager(counted(items.length, "lock"), next),
  ];
}

/** @param {string} lock */
export function lockView(lock) {
  const state = live("lock/explain", { lock });
  const { data } = state;
  const passedMs = msSinceAnswer(state);
  const first = (/** @type {number} */ shown, /** @type {number} */ total) => shown < total && `the first ${shown} of ${total}`;
  return [
    heading(lock, {
      trail: [["Locks", "#/locks"]],
      badges: data && (data.holders_total ? badge("held", "accent") : badge("free")),
      actions: data?.holders[0] && forceButton(lock, ""),
    }),
    loaded(
      state,
      ({ holders, holders_total, waiters, waiters_total, delayed_ms, previous }) => [
        delayed_ms > 0 &&
          notice("warning", `Nobody gets the lock for ${duration(delayed_ms)}. `, "Its last holder has asked for that delay."),
        previous &&
          previous.ending !== "released" &&
          notice(
            "info",
            `The grant of ${previous.client} ${previous.ending === "forced" ? "was force-released" : "has expired"}. `,
            "It may have stopped half-way.",
          ),
        picture(waiters.length > 0 ? [lock] : [], null),
        card("Holders", first(holders.length, holders_total), holderTable(lock, holders, passedMs)),
        card("Waiters", first(waiters.length, waiters_total), waiterTable(waiters, passedMs)),
      ],
      5,
    ),
  ];
}

/** @param {string} lock @param {Holder[]} holders @param {number} passedMs */
function holderTable(lock, holders, passedMs) {
  if (holders.length === 0) return h("p.remark", "Nobody holds the lock.");
  return table(
    "Holders",
    [
      {
        title: "Client",
        class: "main",
        cell: (holder) => [client(holder), holder.note && h("span.muted", ` · ${holder.note}`)],
      },
      { title: "Mode", class: "wide", cell: mode },
      { title: "Token", class: "number", cell: (holder) => h("code", holder.token) },
      { title: "Held for", class: "number wide", cell: (holder) => age(holder.held_ms + passedMs) },
      { title: "Lease", class: "number", cell: (holder) => lease(lock, holder, passedMs) },
    ],
    holders,
    (holder) => `${holder.token} ${holder.client}`,
  );
}

/** @param {LockState["waiters"]} waiters @param {number} passedMs */
function waiterTable(waiters, passedMs) {
  if (waiters.length === 0) return h("p.remark", "Nobody waits for it.");
  return table(
    "Waiters",
    [
      {
        title: "Client",
        class: "main",
        cell: (waiter) => [client(waiter), waiter.locks.length > 1 && h("span.muted", ` · wants ${waiter.locks.join(", ")}`)],
      },
      { title: "Mode", class: "wide", cell: mode },
      { title: "Has waited", class: "number", cell: (waiter) => age(waiter.waited_ms + passedMs) },
      {
        title: "Gives up in",
        class: "number",
        cell: ({ gives_up_in_ms }) => (gives_up_in_ms ? age(gives_up_in_ms - passedMs) : "never"),
      },
    ],
    waiters,
    (waiter) => waiters.indexOf(waiter),
  );
}
