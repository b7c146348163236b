// The picture of who waits for whom. Arrows lead from left to right: a client waits for a lock, which is held by a client,
// which may wait for the next lock. So the clients on the right hold everybody up. On a phone, arrows lead downwards.

import { h } from "../lib/dom.js";
import { age } from "../lib/format.js";
import { href } from "../lib/route.js";
import { empty } from "../parts/basics.js";
import { icon } from "../parts/icons.js";

/** In pixels. */
const [NARROW, WIDE, HEIGHT, ARROW, GAP] = [156, 220, 44, 36, 10];
const CLIENTS_OF_LOCK_MAX = 4;

/** @typedef {{ id: string, name: string, about: string, isLock: boolean, to: Box[], column: number, row: number }} Box */

/** @param {(LockState & { lock: string })[]} locks */
function graph(locks) {
  /** @type {Map<string, Box>} */
  const boxes = new Map();
  /** @param {string} id @param {string} name @param {string} about */
  function box(id, name, about) {
    const found = boxes.get(id) ?? { id, name, about, isLock: id.startsWith("lock"), to: [], column: -1, row: -1 };
    boxes.set(id, found);
    return found;
  }
  /**
   * @template {Claimant} T
   * @param {T[]} clients
   * @param {number} total
   * @param {string} key
   * @param {(client: T) => string} about
   */
  const some = (clients, total, key, about) => [
    ...clients.slice(0, CLIENTS_OF_LOCK_MAX).map((it) => box(JSON.stringify([it.identity, it.client]), it.client, about(it))),
    ...(total > CLIENTS_OF_LOCK_MAX ? [box(key, `${total - CLIENTS_OF_LOCK_MAX} more`, "clients")] : []),
  ];
  const boxOf = (/** @type {typeof locks[0]} */ { lock, waiters_total }) => box(`lock ${lock}`, lock, `${waiters_total} waiting`);
  // Waiters come first, so that a client that holds and waits shows its wait.
  for (const it of locks) {
    for (const waiter of some(it.waiters, it.waiters_total, `waiters ${it.lock}`, (waiter) => `waiting ${age(waiter.waited_ms)}`))
      waiter.to.push(boxOf(it));
  }
  for (const it of locks)
    boxOf(it).to.push(...some(it.holders, it.holders_total, `holders ${it.lock}`, (holder) => `holding ${age(holder.held_ms)}`));
  return [...boxes.values()];
}

/**
 * Counts columns from the right, and puts a box beside the middle of those that lead to it.
 * @param {Box[]} boxes
 */
function layOut(boxes) {
  /** @param {Box} box @returns {number} */
  function column(box) {
    if (box.column < 0) {
      // Holders of permits may wait in a circle, which ends here.
      box.column = 0;
      box.column = Math.max(0, ...box.to.map((next) => column(next) + 1));
    }
    return box.column;
  }
  boxes.forEach(column);
  /**
   * The first free row of each column.
   * @type {number[]}
   */
  const free = [];
  /** @param {Box} box @param {number} top */
  function row(box, top) {
    box.row = top;
    const before = boxes.filter((other) => other.to.includes(box));
    for (const other of before) if (other.row < 0) row(other, top);
    const rows = before.map((other) => other.row);
    box.row = Math.max(free[box.column] ?? 0, rows.length ? (Math.min(...rows) + Math.max(...rows)) / 2 : top);
    free[box.column] = box.row + 1;
  }
  /** @param {Box} box @returns {Box} */
  function end(box) {
    const next = box.to.find((other) => other.column === box.column - 1);
    return next ? end(next) : box;
  }
  // The longest chain comes first, with the other holders of its locks beside it.
  const byLength = [...boxes].sort((one, other) => other.column - one.column);
  for (const box of [...byLength.flatMap((box) => [end(box), ...box.to.filter((next) => next.column === 0)]), ...boxes]) {
    const sharesLock = boxes.some((other) => other.row >= 0 && other.to.includes(box));
    if (box.row < 0) row(box, sharesLock ? 0 : Math.max(0, ...boxes.filter((other) => other.row >= 0).map((other) => other.row + 1.25)));
  }
}

/** @typedef {(x1: number, y1: number, x2: number, y2: number) => [line: string, head: string]} Arrow */
/** @type {Arrow} */
const rightwards = (x1, y1, x2, y2) => [`M${x1} ${y1}C${x1 + ARROW} ${y1} ${x2 - ARROW} ${y2} ${x2} ${y2}`, `M${x2 - 5} ${y2 - 4}l5 4-5 4`];
/** @type {Arrow} */
const downwards = (x1, y1, x2, y2) => [`M${x1} ${y1}C${x1} ${y2 - 10} ${x2} ${y1 + 5} ${x2} ${y2}`, `M${x2 - 4} ${y2 - 5}l4 5 4-5`];

/** @param {(LockState & { lock: string })[]} locks @param {boolean} hasWaits True also while their details are on their way. */
export function waits(locks, hasWaits) {
  const boxes = graph(locks);
  layOut(boxes);
  const columns = Math.max(0, ...boxes.map((box) => box.column));
  const isUpright = matchMedia("(max-width: 760px)").matches;
  const boxWidth = isUpright || columns > 2 ? NARROW : WIDE;
  const x = (/** @type {Box} */ box) => (isUpright ? box.row * (boxWidth + GAP) : (columns - box.column) * (boxWidth + 2 * ARROW));
  const y = (/** @type {Box} */ box) => (isUpright ? (columns - box.column) * (HEIGHT + ARROW) : box.row * (HEIGHT + GAP));
  const [width, height] = [Math.max(0, ...boxes.map(x)) + boxWidth, Math.max(0, ...boxes.map(y)) + HEIGHT];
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
