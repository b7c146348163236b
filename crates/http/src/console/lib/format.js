// Writes numbers, times and sizes as people read them.

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
/** @type {[number, string][]} */
const UNITS = [
  [86_400_000, "d"],
  [3_600_000, "h"],
  [60_000, "min"],
  [1_000, "s"],
];

const BEGINS_WITH_NODE = /^\S+ (does not answer|is not ready|is open|is connected|has refused its|cannot use the files|asks for no secret)/;

export const escaped = (/** @type {string} */ character) => `\\u{${character.charCodeAt(0).toString(16)}}`;

/** A name with the white space that a browser would drop, so that "mail " does not pass for "mail". */
export const visible = (/** @type {string} */ name) => name.replace(/[\t\n\r]|^\s|\s$|(?<= ) /g, escaped);

export const count = (/** @type {number} */ number) => WHOLE.format(number);

/**
 * "1 queue", "1,200 queues".
 * @param {number} number
 * @param {string} noun
 */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/**
 * A rate or a tick of an axis: "0.4", "12", "3.21K".
 * @param {number} number
 */
export const short = (number) => SHORT.format(number < 10 ? Math.round(number * 10) / 10 : Math.round(number));

/**
 * The two largest units: "40 ms", "12 s", "3 min 5 s", "2 d".
 * @param {number} ms
 */
export function duration(ms) {
  const [largest, second] = UNITS.filter(([size]) => ms >= size);
  if (!largest) return `${Math.max(0, Math.round(ms))} ms`;
  const [size, unit] = largest;
  const whole = `${Math.floor(ms / size)} ${unit}`;
  if (!second) return whole;
  const [secondSize, secondUnit] = second;
  const rest = Math.floor((ms % size) / secondSize);
  return rest ? `${whole} ${rest} ${secondUnit}` : whole;
}

/**
 * The same for a time that runs on, whose milliseconds would flicker.
 * @param {number} ms
 */
export const age = (ms) => (ms < 1_000 ? "< 1 s" : duration(ms));

/** @param {number} us */
export function latency(us) {
  if (us < 1_000) return us === 0 ? "0" : `${Math.round(us)} µs`;
  return us < 1_000_000 ? `${short(us / 1_000)} ms` : `${short(us / 1_000_000)} s`;
}

/** @param {number} number */
export function bytes(number) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, number)) / 10));
  return `${Number((number / 1_024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/**
 * An instant from now: "in 3 min", "2 h ago".
 * @param {number} ms Negative for the past.
 */
export function relative(ms) {
  if (Math.abs(ms) < 1_000) return "now";
  return ms > 0 ? `in ${duration(ms)}` : `${duration(-ms)} ago`;
}

/**
 * An instant in the browser's time zone.
 * @param {number} atMs
 */
export const instant = (atMs) => new Date(atMs).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });

/**
 * A time of day in the browser's time zone: "03:12".
 * @param {number} atMs
 */
export const clock = (atMs, withSeconds = false) => new Date(atMs).toTimeString().slice(0, withSeconds ? 8 : 5);

/**
 * A node's words as a sentence. The name of a node keeps its case.
 * @param {string} text
 */
export function sentence(text) {
  const capitalized = BEGINS_WITH_NODE.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
  return /[.?!]$/.test(text) ? capitalized : `${capitalized}.`;
}
