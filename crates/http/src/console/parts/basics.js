// The small parts of every view: headings, cards, buttons, notices, and the states without data.

import { nodeNowMs } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, clock, count, instant, relative, sentence, visible } from "../lib/format.js";
import { here, href } from "../lib/route.js";
import { access } from "../lib/session.js";
import { icon } from "./icons.js";

/** @typedef {import("./icons.js").Icon} Icon */

/**
 * @param {string} title
 * @param {{ trail?: [string, string][], badges?: Child, about?: Child, actions?: Child }} parts `trail` has the names and addresses of the views above.
 */
export function heading(title, { trail, badges, about, actions } = {}) {
  return h(
    "header.heading",
    h(
      "div.titles",
      trail &&
        h(
          "nav.trail",
          { "aria-label": "Breadcrumbs" },
          trail.map(([name, address]) => [h("a", { href: address }, visible(name)), icon("right")]),
        ),
      h("div.title", h("h1", { tabindex: -1 }, visible(title)), badges),
      about && h("p.muted", about),
    ),
    h("div.actions", actions),
  );
}

/** @param {Child} title @param {Child} aside @param {Child[]} body */
export const card = (title, aside, ...body) => h("section.card", h("header", h("h2", title), h("div.aside", aside)), body);

/** @param {string} text @param {string} tone A class that sets a colour. */
export const badge = (text, tone = "") => h("span.badge", { class: tone }, text);

/**
 * @param {string} text
 * @param {Icon} symbol
 * @param {() => void} onclick
 * @param {string} [kind] Any of the classes `primary`, `danger`, `small`, and `bare`, which shows only the icon.
 * @param {string} [label] For screen readers.
 */
export const button = (text, symbol, onclick, kind, label) =>
  h(
    "button.button",
    { type: "button", class: kind, onclick, "aria-label": label, title: kind?.includes("bare") && text },
    icon(symbol),
    h("span", text),
  );

/** @param {"good" | "warning" | "bad" | "info"} tone @param {Child} title @param {Child[]} body */
export const notice = (tone, title, ...body) => h("div.notice", { class: tone }, icon(tone), h("div", h("strong", title), body));

/** @param {Icon} symbol @param {string} title @param {Child} text @param {string} [command] */
export const empty = (symbol, title, text, command) =>
  h("div.empty", h("span.emblem", icon(symbol)), h("strong", title), h("p", text), command && h("code", command));

/** @param {string} permission @param {string} what */
export const forbidden = (permission, what) =>
  empty("locks", `${access().data?.identity} may not see ${what}`, [
    "This needs the permission ",
    h("code", permission),
    " in the access file.",
  ]);

/**
 * Names and values. A row without a value is left out.
 * @param {[string, Child][]} rows
 */
export const facts = (rows) =>
  h(
    "dl.facts",
    rows.filter(([, value]) => value || value === 0).map(([name, value]) => h("div", { key: name }, h("dt", name), h("dd", value))),
  );

/**
 * A count, pale if it is 0.
 * @param {number} number
 * @param {string} [tone]
 */
export const figure = (number, tone) => h("span", { class: number === 0 ? "zero" : tone && `toned ${tone}` }, count(number));

/** @param {number} atMs */
export const moment = (atMs) => h("time", { title: instant(atMs), datetime: new Date(atMs).toISOString() }, relative(atMs - nodeNowMs()));

/**
 * "since 03:12 (20 min)", with the date if that is a day ago.
 * @param {number} atMs
 */
export function sinceWhen(atMs) {
  const ms = nodeNowMs() - atMs;
  const time = h("time", { title: instant(atMs), datetime: new Date(atMs).toISOString() }, ms < 86_400_000 ? clock(atMs) : instant(atMs));
  return ["since ", time, ` (${age(ms)})`];
}

/** @param {string} label @param {number} [share] Absent if the end is unknown. */
export const progress = (label, share) =>
  h("progress", { "aria-label": label, value: share !== undefined && Number.isFinite(share) ? share.toFixed(3) : null });

/** @param {{ code: string, message: string, hint?: string }} error */
function failed({ code, message, hint }) {
  if (hint === "needs_level")
    return empty("warning", "The cluster needs an upgrade", "Upgrade the nodes first, then run this command.", "trine cluster upgrade");
  if (code !== "InvalidArgument")
    return empty("warning", code === "Forbidden" ? "Not allowed" : "This cannot be shown now", sentence(message));
  const { path, query } = here();
  const back = Object.keys(query).length > 0 && h("a", { href: href(path) }, "Leave out its options");
  return empty("search", "The address has a mistake", [sentence(message), " ", back]);
}

/**
 * Draws an answer, or its wait or its error. An answer that could not be refreshed stays below the error.
 * @template T
 * @param {Live<T>} state
 * @param {(data: T) => Child} draw
 * @param {number} lines How many grey lines stand in for the answer until it comes.
 */
export function loaded({ data, error, isStale }, draw, lines = 3) {
  if (data === undefined) {
    if (error) return failed(error);
    return h(
      "div.skeleton",
      { key: "wait", role: "img", "aria-label": "Loading" },
      Array.from({ length: lines }, () => h("span")),
    );
  }
  // The shell says that the node is gone.
  const complaint = error && error.code !== "NoAnswer" && notice("warning", "This is not up to date. ", sentence(error.message));
  return h("div.loaded", { "aria-busy": isStale ? "true" : null }, complaint, draw(data));
}
