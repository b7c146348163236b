// The address of a view: `#/queues/mail?state=dead`. It is all behind the `#`, so a name may have any character, and a
// reload or a proxy changes nothing.

import { redraw } from "./live.js";

/** @typedef {Record<string, string | undefined>} Query */

/** @returns {{ path: string[], query: Query }} */
export function here() {
  const [path, ...query] = location.hash.slice(1).split("?");
  return { path: path.split("/").filter(Boolean).map(decode), query: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

/** @param {string} part */
function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    // Somebody has typed a lone `%`.
    return part;
  }
}

/** @param {(string | number)[]} path @param {Query} query Empty values are left out. */
export function href(path, query = {}) {
  const given = /** @type {string[][]} */ (Object.entries(query).filter(([, value]) => value));
  const address = `#/${path.map(encodeURIComponent).join("/")}`;
  return given.length > 0 ? `${address}?${new URLSearchParams(given)}` : address;
}

/**
 * The address of this view with other options, from its first page.
 * @param {Query} changes
 */
export function withQuery(changes) {
  const { path, query } = here();
  return href(path, { ...query, after: undefined, ...changes });
}

/**
 * Goes to an address without a step in the history.
 * @param {string} address
 */
export function replace(address) {
  history.replaceState(null, "", address);
  redraw();
}
