// Who uses the page, and what they may do. The node decides; this only keeps the page from offering what it would refuse.

import { call, setToken, token } from "./api.js";
import { forget, live, redraw } from "./live.js";

let wantsToSignIn = false;

export const access = () => live("access/show", {}, { everyMs: 5_000 });

/** Whether the token is wrong or revoked, or there is none and the node allows nothing without one. */
export function mustSignIn() {
  const { data, error } = access();
  const mayDoNothing = !!data?.restricted && data.granted.length === 0;
  return wantsToSignIn || error?.code === "Unauthenticated" || (!token() && mayDoNothing);
}

/** @param {string} action Such as `queue:manage`. @param {string} [name] Without it, any name counts. */
export function may(action, name) {
  const { data } = access();
  if (!data) return false;
  if (!data.restricted) return true;
  const permissions = data.granted.filter((permission) => permission.action === action);
  if (name === undefined) return permissions.length > 0;
  // A queue's permission covers its partitions.
  const wholeName = action.startsWith("queue:") ? name.replace(/#\d+$/, "") : name;
  return permissions.some((permission) => covers(permission, name) || covers(permission, wholeName));
}

/** @param {Granted} permission @param {string} name */
const covers = (permission, name) => (permission.prefix === undefined ? name === permission.name : name.startsWith(permission.prefix));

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
