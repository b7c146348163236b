// The picture of who waits for whom. Arrows lead from left to right: a client waits for a lock, which is held by a client,
// which may wait for the next lock. So the clients on the right hold everybody up. On a phone, arrows lead downwards.
//
// `graph` makes a box of each lock and client, `assignColumns` and `assignRows` put the boxes on a grid, and `waits` draws them.

import { h } from "../lib/dom.js";
import { age } from "../lib/format.js";
import { href } from "../lib/route.js";
import { empty } from "../parts/basics.js";
import { icon } from "../parts/icons.js";

// In pixels: the two widths of a box, its height, the room for an arrow, and the gap between two rows.
const NARROW = 156;
const WIDE = 220;
const HEIGHT = 44;
const ARROW = 36;
const GAP = 10;
/** In rows, from the last box of one chain of waits to the first of the next. */
const CHAIN_DISTANCE = 1.25;
const UNASSIGNED = -1;
const CLIENTS_OF_LOCK_MAX = 4;

/**
 * `to` has the boxes that its arrows lead to.
 * @typedef {{ id: string, name: string, about: string, isLock: boolean, to: Box[], column: number, row: number }} Box
 */

/** @param {(LockState & { lock: string })[]} locks */
function graph(locks) {
  /** @type {Map<string, Box>} */
  const boxes = new Map();
  /** @param {string} id @param {string} name @param {string} about */
  function box(id, name, about) {
    const found = boxes.get(id) ?? { id, name, about, isLock: id.startsWith("lock"), to: [], column: UNASSIGNED, row: UNASSIGNED };
    boxes.set(id, found);
    return found;
  }
  /**
   * A box for each of the first clients, and one with this key for all others.
   * @template {Claimant} T
   * @param {T[]} clients
   * @param {number} total
   * @param {string} key
   * @param {(client: T) => string} about
   */
  function clientBoxes(clients, total, key, about) {
    const first = clients.slice(0, CLIENTS_OF_LOCK_MAX);
    const shown = first.map((claimant) => box(JSON.stringify([claimant.identity, claimant.client]), claimant.client, about(claimant)));
    if (total > CLIENTS_OF_LOCK_MAX) shown.push(box(key, `${total - CLIENTS_OF_LOCK_MAX} more`, "clients"));
    return shown;
  }
  /** @param {string} lock @param {number} waiters */
  const lockBox = (lock, waiters) => box(`lock ${lock}`, lock, `${waiters} waiting`);
  // A box keeps its first text. Waiters come first, so that a client that holds and waits shows its wait.
  for (const { lock, waiters, waiters_total } of locks) {
    const waiting = clientBoxes(waiters, waiters_total, `waiters ${lock}`, ({ waited_ms }) => `waiting ${age(waited_ms)}`);
    for (const waiter of waiting) waiter.to.push(lockBox(lock, waiters_total));
  }
  for (const { lock, holders, holders_total, waiters_total } of locks) {
    const { to } = lockBox(lock, waiters_total);
    to.push(...clientBoxes(holders, holders_total, `holders ${lock}`, ({ held_ms }) => `holding ${age(held_ms)}`));
  }
  return [...boxes.values()];
}

/**
 * Columns count from the right: that of a box is the length of the longest chain of arrows from it.
 * @param {Box[]} boxes
 */
function assignColumns(boxes) {
  /** @param {Box} box @returns {number} */
  function columnOf(box) {
    if (box.column === UNASSIGNED) {
      // Holders of permits may wait in a circle. This ends the recursion when it comes back to the box.
      box.column = 0;
      box.column = Math.max(0, ...box.to.map((next) => columnOf(next) + 1));
    }
    return box.column;
  }
  boxes.forEach(columnOf);
}

/** @param {Box} box @returns {Box} */
function endOfChain(box) {
  const next = box.to.find((other) => other.column === box.column - 1);
  return next ? endOfChain(next) : box;
}

/**
 * Puts each box beside the middle of those that lead to it, or lower if that row of its column is taken.
 * @param {Box[]} boxes
 */
function assignRows(boxes) {
  /** @type {number[]} */
  const firstFreeRowByColumn = [];
  /** @param {Box} box @param {number} top The first row of its chain. */
  function assign(box, top) {
    // A provisional row ends the recursion if a circle of waits leads back to this box.
    box.row = top;
    const sources = boxes.filter((other) => other.to.includes(box));
    for (const source of sources) {
      if (source.row === UNASSIGNED) assign(source, top);
    }
    const rows = sources.map((source) => source.row);
    const middle = rows.length ? (Math.min(...rows) + Math.max(...rows)) / 2 : top;
    box.row = Math.max(firstFreeRowByColumn[box.column] ?? 0, middle);
    firstFreeRowByColumn[box.column] = box.row + 1;
  }

  // Each chain is laid out from its end. The longest comes first, with the other holders of its locks beside it.
  const byLength = [...boxes].sort((one, other) => other.column - one.column);
  const ends = byLength.flatMap((box) => [endOfChain(box), ...box.to.filter((next) => next.column === 0)]);
  for (const box of [...ends, ...boxes]) {
    if (box.row !== UNASSIGNED) continue;
    const assigned = boxes.filter((other) => other.row !== UNASSIGNED);
    const joinsChain = assigned.some((other) => other.to.includes(box));
    const belowAll = Math.max(0, ...assigned.map((other) => other.row + CHAIN_DISTANCE));
    assign(box, joinsChain ? 0 : belowAll);
  }
}

// The SVG paths of a curved arrow from one point to another.
/** @typedef {(x1: number, y1: number, x2: number, y2: number) => [line: string, head: string]} Arrow */
/** @type {Arrow} */
const rightwards = (x1, y1, x2, y2) => [`M${x1} ${y1}C${x1 + ARROW} ${y1} ${x2 - ARROW} ${y2} ${x2} ${y2}`, `M${x2 - 5} ${y2 - 4}l5 4-5 4`];
/** @type {Arrow} */
const downwards = (x1, y1, x2, y2) => [`M${x1} ${y1}C${x1} ${y2 - 10} ${x2} ${y1 + 5} ${x2} ${y2}`, `M${x2 - 4} ${y2 - 5}l4 5 4-5`];

/** @param {(LockState & { lock: string })[]} locks @param {boolean} hasWaits True also while their details are on their way. */
export function waits(locks, hasWaits) {
  const boxes = graph(locks);
  assignColumns(boxes);
  assignRows(boxes);
  const columns = Math.max(0, ...boxes.map((box) => box.column));
  const isUpright = matchMedia("(max-width: 760px)").matches;
  const boxWidth = isUpright || columns > 2 ? NARROW : WIDE;
  const x = (/** @type {Box} */ box) => (isUpright ? box.row * (boxWidth + GAP) : (columns - box.column) * (boxWidth + 2 * ARROW));
  const y = (/** @type {Box} */ box) => (isUpright ? (columns - box.column) * (HEIGHT + ARROW) : box.row * (HEIGHT + GAP));
  const width = Math.max(0, ...boxes.map(x)) + boxWidth;
  const height = Math.max(0, ...boxes.map(y)) + HEIGHT;
  const arrows = boxes.flatMap((from) =>
    from.to.map((to) => {
      const [line, head] = isUpright
        ? downwards(x(from) + boxWidth / 2, y(from) + HEIGHT, x(to) + boxWidth / 2, y(to) - 3)
        : rightwards(x(from) + boxWidth, y(from) + HEIGHT / 2, x(to) - 3, y(to) + HEIGHT / 2);
      return h(
        "g",
        { class: from.isLock ? "accent" : "delayed" },
        h("path", { class: !from.isLock && "dashed", d: line }),
        h("path", { d: head }),
      );
    }),
  );
  const drawn = boxes.map((box) =>
    h(
      box.isLock ? "a.box.lock" : "div.box",
      {
        key: box.id,
        class: box.to.length === 0 && "last",
        href: box.isLock && href(["locks", box.name]),
        title: box.name,
        style: { x: `${x(box)}px`, y: `${y(box)}px`, width: `${boxWidth}px`, height: `${HEIGHT}px` },
      },
      icon(box.isLock ? "locks" : "person"),
      h("div", h("strong", box.name), h("small", box.about)),
      box.to.length > 0 && h("span.unseen", `${box.isLock ? "is held by" : "waits for"} ${box.to.map((next) => next.name).join(", ")}`),
    ),
  );
  return [
    h(
      "div.scrolls.canvas",
      { tabindex: 0, role: "group", "aria-label": "Who waits for whom" },
      !hasWaits
        ? empty("good", "Nobody waits", "Waits for these locks show here.")
        : h(
            "div.waits",
            { style: { width: `${width}px`, height: `${height}px` } },
            h("svg", { width, height, "aria-hidden": "true" }, arrows),
            drawn,
          ),
    ),
    h("p.key", h("span.delayed", h("span.stroke.dashed"), "waits for"), h("span.accent", h("span.stroke"), "is held by")),
  ];
}
