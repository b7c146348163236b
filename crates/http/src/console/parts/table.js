// Tables with their filter, order and pages. All three are a part of the address.

import { h } from "../lib/dom.js";
import { here, replace, withQuery } from "../lib/route.js";
import { icon } from "./icons.js";

const TYPING_MS = 200;

/**
 * @template T
 * @typedef {object} Column
 * @property {Child} title
 * @property {(row: T) => Child} cell
 * @property {string} [class] `number`, `main` (is cut to its share of the width), `fills` (takes all spare width), `wide` (not on a phone), `buttons`, `choice`.
 * @property {string} [sort] The value of `sort` that orders by this column.
 */

/**
 * @template T
 * @param {string} label
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {(row: T) => string | number} key
 */
export function table(label, columns, rows, key) {
  return h(
    "div.scrolls",
    { role: "group", "aria-label": label, tabindex: 0 },
    h(
      "table",
      h("thead", h("tr", columns.map(head))),
      h(
        "tbody",
        rows.map((row) =>
          h(
            "tr",
            { key: key(row) },
            columns.map((column) => h("td", { class: column.class }, column.cell(row))),
          ),
        ),
      ),
    ),
  );
}

/** The order in the address. Names begin with the first, and numbers with the highest. */
export function order() {
  const { sort = "name", reverse } = here().query;
  const isNumeric = sort !== "name";
  return { sort, descending: reverse ? !isNumeric : isNumeric };
}

/** @param {Column<any>} column */
function head({ title, sort, class: name }) {
  const props = { scope: "col", class: name };
  if (!sort) return h("th", props, name?.includes("buttons") ? h("span.unseen", title) : title);
  const now = order();
  const isUsed = now.sort === sort;
  const href = withQuery({ sort, reverse: isUsed && !here().query.reverse ? "1" : undefined });
  return h(
    "th",
    { ...props, "aria-sort": isUsed && (now.descending ? "descending" : "ascending") },
    h("a", { href }, title, isUsed && icon(now.descending ? "down" : "up")),
  );
}

let typingTimer = 0;

/**
 * A field that sets one option of the address.
 * @param {string} option
 * @param {string} label
 * @param {import("../lib/route.js").Query} [more] Other options that change with it.
 */
export function filter(option, label, more) {
  const oninput = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    clearTimeout(typingTimer);
    // The user may leave the view before the timer fires, and the text must not end up in the address of the next one.
    typingTimer = setTimeout(() => target.isConnected && replace(withQuery({ ...more, [option]: target.value })), TYPING_MS);
  };
  const value = here().query[option] ?? "";
  return h(
    "label.filter",
    icon("search"),
    h("input", { type: "search", value, placeholder: label, "aria-label": label, spellcheck: "false", autocapitalize: "off", oninput }),
    h("kbd", { "aria-hidden": "true" }, "/"),
  );
}

/**
 * For the address of a page, that of the page before it. The node pages only forwards.
 * @type {Map<string, string>}
 */
const previousPages = new Map();

/** @param {Child} summary @param {string | undefined} next The cursor of the next page. */
export function pager(summary, next) {
  const { after } = here().query;
  const own = withQuery({ after });
  const following = next && withQuery({ after: next });
  const pageLink = (/** @type {string | undefined} */ href, /** @type {Child} */ text, /** @type {unknown} */ onclick = null) =>
    h("a.button.small", href ? { href, onclick } : { role: "link", "aria-disabled": "true" }, text);
  return h(
    "footer.pager",
    h("span.muted", summary),
    (after || next) &&
      h(
        "nav",
        { "aria-label": "Pages" },
        pageLink(after && withQuery({}), "First"),
        pageLink(after && previousPages.get(own), [icon("left"), "Previous"]),
        pageLink(following, ["Next", icon("right")], () => void previousPages.set(following ?? "", own)),
      ),
  );
}
