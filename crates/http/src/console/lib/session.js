// Who uses the page, and what they may do. The node decides; this only keeps the page from offering what it would refuse.

import { call, setToken, token } from "./api.js";
import { forget, live, redraw } from "./live.js";

let wantsToSignIn = false;

export const access = () => live("access/show", {}, { everyMs: 5_000 });

/** Whether the token is wrong or revoked, or there is none and the node allows nothing without one. */
export function mustSignIn() {
  const { data, error } = access();
  return wantsToSignIn || error?.code === "Unauthenticated" || (!token() && !!data?.restricted && data.granted.length === 0);
}

/** @param {string} action Such as `queue:manage`. @param {string} [name] Without it, any name counts. */
export function may(action, name) {
  const { data } = access();
  if (!data?.restricted) return data !== undefined;
  // A queue's permission covers its partitions.
  const names = name === undefined ? [] : [name, action.startsWith("queue:") ? name.replace(/#\d+$/, "") : name];
  const covers = (/** @type {Granted} */ permission) =>
    name === undefined || names.some((it) => (permission.prefix === undefined ? it === permission.name : it.startsWith(permission.prefix)));
  return data.granted.some((permission) => permission.action === action && covers(permission));
}

/** @param {boolean} wants */
export function showSignIn(wants) {
  wantsToSignIn = wants;
  redraw();
}

/**
 * Keeps a token if the node accepts it.
 * @param {string} text
 */
export async function signIn(text) {
  await call("access/show", {}, text);
  setToken(text);
  wantsToSignIn = false;
  forget();
}

export function signOut() {
  setToken(null);
  forget();
}
