// Keeps the answers that the page shows up to date.
//
// A view calls `live` each time it is drawn, and at once gets the newest answer to its request, if there is one yet. Each such request
// becomes a source, which is polled, and each answer draws the page again. A source that a drawing has not used is dropped. A hidden tab
// asks for nothing.
//
// Once a view is drawn with all its answers, the body's `data-settled` has the address of that view. The browser tests
// wait for it, because nothing else tells a complete view from the previous one, or from one that still lacks a part.

import { call, nodeNowMs, sizeOf } from "./api.js";

const EVERY_MS = 2_000;
/** Large answers, such as a page of large bodies, are asked for so rarely that they take 100 kB a second. */
const CHARACTERS_PER_MS = 100;
/** Samples of one answer: a minute at the usual pace. */
const SAMPLES_MAX = 30;

/**
 * @typedef {object} Source
 * @property {Live<any>} state
 * @property {string} request The newest request as JSON.
 * @property {Options<any>} options
 * @property {(before: any, isAfterAction: boolean, signal: AbortSignal) => Promise<any>} load
 * @property {AbortController} [round] Belongs to the newest request. An answer to one that is aborted is ignored.
 * @property {number} dueMs When to ask again; infinite while a request is under way.
 * @property {boolean} [isAwaited] The request is new or follows an action, so the view is incomplete without its answer.
 */
/**
 * @template T
 * @typedef {object} Options
 * @property {string} [slot] Requests with the same slot replace each other, and the old answer shows until the new one comes.
 * @property {number | ((data: T) => number)} [everyMs]
 * @property {number} [retryMs] The shortest pause after an error.
 * @property {(now: T, before: T, seconds: number) => Figures} [sample] Makes a sample of two answers in a row.
 * @property {(before: T | undefined, isAfterAction: boolean, signal: AbortSignal) => Promise<T>} [load] Takes the place of the route's
 *   request. A long poll has to end with `signal`, because a browser opens only six connections to a node.
 * @property {boolean} [isHeld] Stops the polling, so that the answer changes only at `refresh`.
 */

/** @type {Map<string, Source>} */
const sources = new Map();
/** @type {Set<string>} */
const used = new Set();
let draw = () => {};
let isDrawingDue = false;

/**
 * The newest answer of a route.
 * @template {keyof Answers} R
 * @param {R} route
 * @param {object} request
 * @param {Options<Kept<R>>} [options]
 * @returns {Live<Kept<R>>}
 */
export function live(route, request, options = {}) {
  const json = JSON.stringify(request);
  const id = `${route} ${options.slot ?? json}`;
  const load = options.load ?? (() => call(route, request));
  /** @type {Source} */
  const source = sources.get(id) ?? { state: { atMs: 0, samples: [], isStale: false }, request: "", options, load, dueMs: 0 };
  sources.set(id, Object.assign(source, { options, load }));
  used.add(id);
  if (source.request !== json) {
    source.request = json;
    source.state.isStale = source.state.data !== undefined;
    source.isAwaited = true;
    ask(source);
  }
  return source.state;
}

/** @param {Source} source */
async function ask(source, isAfterAction = false) {
  const { state } = source;
  source.round?.abort();
  source.round = new AbortController();
  const { signal } = source.round;
  source.dueMs = Infinity;
  const result = await source.load(state.isStale ? undefined : state.data, isAfterAction, signal).then(
    (data) => ({ data, error: undefined }),
    (error) => ({ data: undefined, error }),
  );
  // The user may have changed a filter, or acted, while this request was under way. The newer request may have been answered first, and
  // this answer must not replace that one.
  if (signal.aborted) return;
  source.isAwaited = false;
  if (source.options.isHeld && !isAfterAction) {
    // The user has chosen rows meanwhile, which must not move. The source is asked again as soon as `isHeld` ends.
    source.dueMs = 0;
    return;
  }
  if (result.error) keepError(state, result.error);
  else keepAnswer(source, result.data);
  const pauseMsMin = result.error ? (source.options.retryMs ?? EVERY_MS) : sizeOf(result.data) / CHARACTERS_PER_MS;
  source.dueMs = Date.now() + Math.max(intervalMs(source), pauseMsMin);
  redraw();
}

/**
 * The last answer stays beside an error, unless it belongs to another request.
 * @param {Live<any>} state
 * @param {Live<any>["error"]} error
 */
function keepError(state, error) {
  if (state.isStale) state.data = undefined;
  state.error = error;
  state.isStale = false;
}

/** @param {Source} source @param {any} data */
function keepAnswer({ state, options: { sample } }, data) {
  const atMs = Date.now();
  const seconds = (atMs - state.atMs) / 1_000;
  // The request after an action follows too soon for a rate.
  if (sample && state.data && seconds >= 0.9) {
    const newest = { atMs, figures: sample(data, state.data, seconds) };
    state.samples = [...state.samples, newest].slice(-SAMPLES_MAX);
  }
  Object.assign(state, { data, error: undefined, atMs, isStale: false });
}

/** @param {Source} source */
function intervalMs({ state, options: { everyMs = EVERY_MS } }) {
  if (typeof everyMs === "number") return everyMs;
  return state.data ? everyMs(state.data) : EVERY_MS;
}

/**
 * Runs a drawing, and drops the answers that it has not used.
 * @param {() => void} drawing
 */
export function drawAndDropUnused(drawing) {
  used.clear();
  drawing();
  for (const id of sources.keys()) if (!used.has(id)) drop(id);
  if ([...sources.values()].some((source) => source.isAwaited)) unsettle();
  else document.body.dataset.settled = location.hash;
}

/** @param {string} id */
function drop(id) {
  sources.get(id)?.round?.abort();
  sources.delete(id);
}

function unsettle() {
  delete document.body.dataset.settled;
}

/** Asks for everything now. Call it after an action, which is any change that the user makes to the cluster. */
export function refresh() {
  unsettle();
  for (const source of sources.values()) {
    source.isAwaited = true;
    ask(source, true);
  }
}

/** Forgets all answers, after a change of identity. */
export function forget() {
  unsettle();
  for (const id of sources.keys()) drop(id);
  redraw();
}

export function redraw() {
  if (isDrawingDue) return;
  isDrawingDue = true;
  requestAnimationFrame(() => {
    isDrawingDue = false;
    draw();
  });
}

/**
 * Milliseconds since an answer came, by which its ages grow and its countdowns run.
 * @param {Live<unknown>} state
 */
export const msSinceAnswer = (state) => (state.error ? 0 : Date.now() - state.atMs);

/**
 * The time at which something began, on the node's clock.
 * @param {Live<unknown>} state
 * @param {number} forMs For how long it had lasted in that answer.
 */
export const startedAtMs = (state, forMs) => nodeNowMs() - (Date.now() - state.atMs) - forMs;

/**
 * Starts to poll, and to draw: after each answer, and each second, so that ages run on.
 * @param {() => void} drawing
 */
export function onChange(drawing) {
  draw = drawing;
  setInterval(redraw, 1_000);
  setInterval(() => {
    for (const source of sources.values()) if (!document.hidden && !source.options.isHeld && source.dueMs <= Date.now()) ask(source);
  }, 200);
}
