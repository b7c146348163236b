// Calls the routes of /v1 on the node that has served the page. Also keeps the user's token, and estimates the node's clock from
// its answers, so that ages are right in a browser whose own clock is wrong.

/** Longer than a node's own deadline, so that its error arrives. */
const ANSWER_MS_MAX = 15_000;
/** A node sends up to 10,000 jobs again in one request, one after the other. */
const RERUN_ALL_MS_MAX = 600_000;
const TOKEN = "trine-token";

export class ApiError extends Error {
  /** @param {string} code The node's, or `NoAnswer`. @param {string} detail */
  constructor(code, detail, hint = "") {
    super(detail);
    this.code = code;
    this.hint = hint;
  }
}

/** A proxy has kept the request from the node, as when a single sign-on has expired. */
export class TurnedAway extends ApiError {
  constructor() {
    super("NoAnswer", "A proxy does not let the request through. Reload the page to sign in there again.");
  }
}

/** @type {WeakMap<object, number>} */
const sizes = new WeakMap();

/** The characters of JSON in which an answer came. */
export const sizeOf = (/** @type {object} */ answer) => sizes.get(answer) ?? 0;

/** Whether an answer that is not the node's is a refusal, a page to sign in, or the way to one. */
function turnsAway(/** @type {Response} */ { type, status, ok, headers }) {
  const isRedirect = type === "opaqueredirect";
  const isSignInPage = ok && !headers.get("content-type")?.includes("json");
  return isRedirect || status === 401 || status === 403 || isSignInPage;
}

/** How far the node's clock is ahead of the browser's. */
let aheadMs = 0;

/** The time on the node's clock, which has made the times in its answers. */
export const nodeNowMs = () => Date.now() + aheadMs;

/**
 * Corrects the clock as little as an answer allows: its `Date` has whole seconds, and is from some time during the request.
 * @param {Response} response
 * @param {number} askedMs
 */
function setClock(response, askedMs) {
  const dateMs = Date.parse(response.headers.get("date") ?? "");
  if (!dateMs) return;
  const aheadMsMin = dateMs - Date.now();
  const aheadMsMax = dateMs + 1_000 - askedMs;
  aheadMs = Math.min(Math.max(aheadMs, aheadMsMin), aheadMsMax);
}

/** The token of this tab. It ends with the tab. */
export const token = () => sessionStorage.getItem(TOKEN);

/** @param {string | null} text */
export function setToken(text) {
  if (text) sessionStorage.setItem(TOKEN, text);
  else sessionStorage.removeItem(TOKEN);
}

/**
 * @template {keyof Answers} R
 * @param {R} route
 * @param {object} request Members that are undefined are left out.
 * @param {AbortSignal} [signal] Cancels the request.
 * @returns {Promise<Answers[R]>}
 */
export async function call(route, request, bearer = token(), signal) {
  const timeLimit = new AbortController();
  setTimeout(() => timeLimit.abort(), route === "job/rerun-all" ? RERUN_ALL_MS_MAX : ANSWER_MS_MAX);
  const askedMs = Date.now();
  let response, answer;
  try {
    response = await fetch(`../v1/${route}`, {
      method: "POST",
      headers: { "content-type": "application/json", ...(bearer ? { authorization: `Bearer ${bearer}` } : {}) },
      body: JSON.stringify(request),
      redirect: "manual",
      signal: signal ? AbortSignal.any([timeLimit.signal, signal]) : timeLimit.signal,
    });
    setClock(response, askedMs);
    const text = await response.text();
    answer = JSON.parse(text);
    sizes.set(answer, text.length);
  } catch {
    // Only a proxy answers without JSON.
    if (response && turnsAway(response)) throw new TurnedAway();
    throw new ApiError("NoAnswer", `The node does not answer${response ? `: its proxy says ${response.status}` : ""}.`);
  }
  if (response.ok) return answer;
  if (!answer.code && !answer.detail && turnsAway(response)) throw new TurnedAway();
  const doubt = answer.outcome === "unknown" ? " (it may have been done all the same)" : "";
  throw new ApiError(answer.code ?? "NoAnswer", `${answer.detail ?? `status ${response.status}`}${doubt}`, answer.hint);
}
