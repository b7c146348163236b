// One key of the cache: its line on each node, the last minute of each line, and the reasons for the changes.
//
// The words are those of the MESI protocol. A line is one node's copy of the key, main memory is the replicated value, and the home is the
// node that coordinates the copies.

import { call, token } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, bytes, counted, duration, sentence } from "../lib/format.js";
import { live, msSinceAnswer } from "../lib/live.js";
import { may } from "../lib/session.js";
import { badge, button, card, loaded, notice } from "../parts/basics.js";
import { show } from "../parts/data.js";
import { act, ask } from "../parts/dialog.js";
import { icon } from "../parts/icons.js";
import { table } from "../parts/table.js";

const WINDOW_MS = 60_000;
const CHANGES_MAX = 30;
/** @type {Record<string, [name: string, meaning: string]>} */
const STATES = {
  M: ["Modified", "The only copy, newer than main memory"],
  E: ["Exclusive", "The only copy, the same as main memory"],
  S: ["Shared", "One of several equal copies"],
  I: ["Invalid", "No copy"],
};
/**
 * The states of a line that waits for the home. The letters say from where to where, such as IS from Invalid to Shared.
 * @type {Record<string, string>}
 */
const TRANSIENT = { IS: "Fetching", IS_I: "Fetching", IM: "Acquiring", SM: "Upgrading", MI: "Handing over" };
/**
 * The operations and bus messages that a node gives as reasons.
 * @type {Record<string, string>}
 */
const REASONS = {
  Get: "a client reads",
  GetOrFill: "a client reads or fills",
  "a write": "a client writes",
  WriteBack: "a client asks for a write-back",
  Filled: "the home sends the value",
  Owned: "the home makes this node the owner",
  Modified: "a majority has the write, and the home grants the line",
  WrittenBack: "main memory has the write",
  Released: "the home takes the line back",
  "time has passed": "a timer runs out",
  Lapsed: "the bus lease has lapsed",
};

/**
 * The value that the user has read last. Reading changes the states, so the page never does so by itself.
 * @type {{ key: string, reader: string | null, atMs: number, entry: Answers["cache/get"]["entry"] } | undefined}
 */
let lastRead;

const tone = (/** @type {string} */ state) => (state in STATES ? `line-${state}` : "line-passing");
const chip = (/** @type {string} */ state) => h("span.chip", { class: tone(state), title: STATES[state]?.[0] ?? TRANSIENT[state] }, state);

/** What the four letters mean. */
export const states = () =>
  h(
    "dl.states",
    Object.entries(STATES).map(([state, [name, meaning]]) => h("div", h("dt", chip(state), name), h("dd", meaning))),
  );

/** @param {string} key */
export function keyActions(key) {
  const node = cluster().data?.node ?? "this node";
  const get = () =>
    act(async () => {
      lastRead = { key, reader: token(), atMs: Date.now(), entry: (await call("cache/get", { key })).entry };
      return `Read the key through ${node}.`;
    });
  const remove = () =>
    ask(
      { title: `Delete ${key}?`, text: "This removes the key from main memory and from every node.", verb: "Delete", destroys: true },
      async () => {
        await call("cache/delete", { key, through: true });
        lastRead = undefined;
        return `Deleted ${key}.`;
      },
    );
  return [
    may("cache:read", key) && button(`Read through ${node}`, "search", get),
    may("cache:write", key) && button("Delete", "remove", remove, "danger"),
  ];
}

/** @param {string} key */
export function keyDetails(key) {
  const state = live("cache/explain", { key }, { everyMs: 1_000 });
  const value = valueCard(key);
  return loaded(
    state,
    ({ nodes, home }) => [
      home?.owner_away &&
        notice("bad", `${home.owner} owns the key and is away. `, "Reads wait until it is back. A plain write replaces its value."),
      card("On each node", h("span.good.alive", h("span.dot"), "live"), h("div.bus", h("ul.lines", nodes.map(line)), memory(home))),
      value,
      card(
        "The last minute",
        null,
        h(
          "div.lanes",
          nodes.map((node) => lane(node, msSinceAnswer(state))),
          h("div.times", h("span", `${duration(WINDOW_MS)} ago`), h("span", "now")),
        ),
      ),
      card("Changes", "newest first", changes(nodes, msSinceAnswer(state))),
    ],
    6,
  );
}

/** @param {string} key */
function valueCard(key) {
  // The value must not outlast its reader's token or permission.
  if (lastRead?.reader !== token() || !may("cache:read", lastRead.key)) lastRead = undefined;
  if (lastRead?.key !== key) return null;
  const when = `read ${age(Date.now() - lastRead.atMs)} ago`;
  if (!lastRead.entry) return card("Value", when, h("p.remark", "The key does not exist."));
  const { kind, block } = show(lastRead.entry.value);
  return card("Value", `${kind}, version ${lastRead.entry.version}, ${when}`, block);
}

/** @param {Line} node */
function line({ node, answers, state = "", version, waiting, lease_ms }) {
  const [name, meaning] = !answers
    ? ["No answer", "The node is down, cut off, or too old to be asked"]
    : (STATES[state] ?? [TRANSIENT[state] ?? state, "It waits for the home"]);
  return h(
    "li",
    { key: node, class: answers ? tone(state) : "bad" },
    h(
      "header",
      h("strong", node),
      lease_ms === 0 ? badge("no lease", "warning") : version && h("code", `v${version}`),
      Boolean(waiting) && badge(`${waiting} waiting`),
    ),
    h("div", h("span.letter", { key: state }, state || "?"), h("div", h("strong", name), h("small", meaning))),
  );
}

/** @param {Home | undefined} home */
function memory(home) {
  if (!home)
    return h("div.memory", icon("cache"), h("div", h("strong", "Main memory"), h("small", "The home of the key does not answer.")));
  const { node, version, owner, in_redis, expires_in_ms, busy, filling } = home;
  const stored = version ? `v${version} · ${bytes(home.bytes)}` : "no value";
  const remarks = [
    `home on ${node}`,
    owner ? `owned by ${owner}` : "no owner",
    expires_in_ms && `expires in ${age(expires_in_ms)}`,
    filling && "a client fills it",
    busy && `${busy}, with ${counted(home.waiting, "request")} behind`,
  ];
  return h(
    "div.memory",
    icon("cache"),
    h("div", h("strong", "Main memory"), h("small", remarks.filter(Boolean).join(" · "))),
    h("code", in_redis ? "in Redis" : stored),
  );
}

/**
 * A bar with the states of one line over time. It is blank before the oldest change that the node remembers.
 * @param {Line} line
 * @param {number} passedMs The age of the answer that has the line.
 */
function lane({ node, state, changes }, passedMs) {
  // In percent of the bar. The last state has no next change, and reaches the end.
  const x = (/** @type {Change | undefined} */ change) =>
    change ? Math.max(0, 100 - ((change.ago_ms + passedMs) / WINDOW_MS) * 100) : 100;
  const spans = changes.map((change, index) => ({ state: change.to, from: x(change), to: x(changes[index + 1]) }));
  const drawn = spans
    .filter((span) => span.to > span.from)
    .map(({ state, from, to }) =>
      h("span", { class: tone(state), title: state, style: { from: `${from}%`, width: `${to - from}%` } }, to - from > 3 && state),
    );
  return h(
    "div.lane",
    { key: node },
    h("span", node),
    h("div", { "aria-hidden": "true" }, state && changes.length === 0 ? h("small", `${state}, and no change is remembered`) : drawn),
  );
}

/**
 * Joins the changes that pass through a transient state, so that I to IS and IS to S make one row. The newest comes first.
 * @param {Line} line
 */
function moves({ node, changes }) {
  /** @type {{ node: string, path: string[], reasons: string[], ago_ms: number }[]} */
  const all = [];
  for (const { from, to, why, ago_ms } of changes) {
    if (!(from in TRANSIENT) || all.length === 0) all.unshift({ node, path: [from], reasons: [], ago_ms });
    all[0].path.push(to);
    all[0].reasons.push(REASONS[why] ?? why.replace(/^Snoop\w+: /, ""));
  }
  return all;
}

/** @param {Line[]} nodes @param {number} passedMs */
function changes(nodes, passedMs) {
  const rows = nodes
    .flatMap(moves)
    .sort((one, other) => one.ago_ms - other.ago_ms)
    .slice(0, CHANGES_MAX);
  if (rows.length === 0) return h("p.remark", "No node remembers a change of this key.");
  return table(
    "Changes",
    [
      { title: "Node", cell: (change) => change.node },
      {
        title: "Change",
        cell: ({ path }) =>
          h(
            "span.change",
            path.map((state, index) => [index > 0 && [icon("right"), h("span.unseen", "to")], chip(state)]),
          ),
      },
      {
        title: "Why",
        class: "main fills wraps",
        cell: ({ reasons }) => [
          sentence(reasons[0]),
          h(
            "span.muted.wide",
            reasons.slice(1).map((why) => ` ${sentence(why)}`),
          ),
        ],
      },
      { title: "Ago", class: "number", cell: (change) => h("span.muted", age(change.ago_ms + passedMs)) },
    ],
    rows,
    (change) => rows.indexOf(change),
  );
}
