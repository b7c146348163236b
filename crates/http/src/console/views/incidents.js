// What needs a person now: nodes that are away, queues that fail, lose work or wait, and locks that hold clients up.
//
// Each of the three sources is turned into `Incident`s, which are the rows of the overview's card "Needs attention". Those of queues come
// from the survey, in which the node scans all queues for troubles.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, counted, sentence, visible } from "../lib/format.js";
import { startedAtMs, live } from "../lib/live.js";
import { href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, card, sinceWhen } from "../parts/basics.js";
import { absence } from "./nodes.js";

/** A lock that has been held for less than this is only busy. */
const HELD_MS_MIN = 5_000;
const LOCKS_MAX = 3;
/** Each has 1,000 locks. */
const LOCK_PAGES_MAX = 10;

/**
 * The badge and the tone of the troubles that only link to their queue.
 * @type {Record<string, { kind: string, tone: string }>}
 */
const BADGES = {
  refused: { kind: "Refused", tone: "bad" },
  lost: { kind: "Lost", tone: "bad" },
  blocked: { kind: "Blocked", tone: "warning" },
  paused: { kind: "Paused", tone: "warning" },
  old: { kind: "Waiting", tone: "warning" },
  discarded: { kind: "Discarded", tone: "" },
};

/** @typedef {{ kind: string, tone: string, name: string, text: string, sinceMs?: number, address: string, loss?: string }} Incident */

/** @param {Cluster} data @returns {Incident[]} */
const ofNodes = ({ nodes }) =>
  nodes
    .filter(({ answers }) => !answers)
    .map(({ node }) => {
      const away = absence(node);
      const text = away ? `It does not answer: ${away.sentence}.` : "It does not answer.";
      return { kind: "Node away", tone: "bad", name: node, text, sinceMs: away?.at_ms, address: href(["nodes", node]) };
    });

/** @param {Live<Cluster>} surveyed @param {(kind: string) => boolean} isWanted @returns {Incident[]} */
function ofQueues(surveyed, isWanted) {
  const troubles = surveyed.data?.troubles.filter(({ kind }) => isWanted(kind)) ?? [];
  return troubles.flatMap(({ kind, queue, count, for_ms, id, loss, sentence: said }) => {
    const known = { name: queue, loss, text: sentence(said), sinceMs: for_ms === undefined ? undefined : startedAtMs(surveyed, for_ms) };
    const address = href(["queues", queue]);
    const alsoHas = (/** @type {string} */ other) => troubles.some((it) => it.queue === queue && it.kind === other);
    if (kind === "failing") {
      // The row of the message that loops says the same, unless others retry too.
      if (count <= 1 && alsoHas("looping")) return [];
      let state;
      if (count > 0) state = "retrying";
      else if (alsoHas("dead")) state = "dead";
      return { ...known, kind: "Failing", tone: "bad", address: href(["queues", queue], { state }) };
    }
    if (kind === "looping") return { ...known, kind: "Looping", tone: "bad", address: id ? href(["queues", queue, id]) : address };
    // Those rows say why the messages wait.
    if (kind === "old" && (alsoHas("paused") || alsoHas("blocked"))) return [];
    return kind in BADGES ? { ...known, ...BADGES[kind], address } : [];
  });
}

/** The locks with waiters that have been held longest. */
async function contendedLocks() {
  /** @type {LockLine[]} */
  const contended = [];
  const heldMs = (/** @type {LockLine} */ { holder }) => holder?.held_ms ?? 0;
  let pages = 0;
  let after = /** @type {string | undefined} */ (undefined);
  do {
    const { items, next } = await call("lock/list", { after });
    contended.push(...items.filter((line) => line.waiters_total > 0 && heldMs(line) >= HELD_MS_MIN));
    after = next;
    pages++;
  } while (pages < LOCK_PAGES_MAX && after);
  contended.sort((one, other) => heldMs(other) - heldMs(one));
  return { pages, items: contended.slice(0, LOCKS_MAX) };
}

/** @returns {Incident[]} */
function ofLocks() {
  const contended = live("lock/list", {}, { load: contendedLocks, everyMs: ({ pages = 1 }) => 5_000 * pages });
  return (contended.data?.items ?? []).flatMap(({ lock }) => {
    const state = live("lock/explain", { lock }, { everyMs: 5_000 });
    if (!state.data?.holders.length || !state.data.waiters.length) return [];
    const { holders, waiters, waiters_total } = state.data;
    const [{ client, note, held_ms }] = holders;
    const waits = `${counted(waiters_total, "client")} in line, the first for ${age(waiters[0].waited_ms)}`;
    const text = `Held by ${client}${note ? ` (${note})` : ""}, with ${waits}.`;
    return { kind: "Lock", tone: "warning", name: lock, text, sinceMs: startedAtMs(state, held_ms), address: href(["locks", lock]) };
  });
}

const row = (/** @type {Incident} */ { kind, tone, name, text, sinceMs, address, loss = "" }) =>
  h(
    "li",
    { key: `${kind} ${loss} ${name}` },
    h(
      "a",
      { href: address },
      h("span.kind", badge(kind, tone)),
      h("div", h("strong", visible(name)), h("span.muted", { title: text }, text)),
      sinceMs !== undefined && h("span.muted", sinceWhen(sinceMs)),
    ),
  );

/** @param {Cluster | undefined} cluster @param {Live<Cluster> | undefined} surveyed */
export function incidents(cluster, surveyed) {
  const queues = surveyed ? ofQueues(surveyed, (kind) => kind !== "discarded") : [];
  const all = [...(cluster ? ofNodes(cluster) : []), ...queues, ...(may("lock:look") ? ofLocks() : [])];
  return all.length > 0 && card("Needs attention", null, h("ul.rows.incidents", all.map(row)));
}

/**
 * The losses that somebody has asked for, which need no attention.
 * @param {Live<Cluster>} surveyed
 */
export function discards(surveyed) {
  const all = ofQueues(surveyed, (kind) => kind === "discarded");
  return all.length > 0 && card("Discarded on purpose", "last hour", h("ul.rows.incidents", all.map(row)));
}
