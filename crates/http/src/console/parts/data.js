// Shows the body of a message or a cached value: JSON indented, text as it is, and other bytes in hexadecimal.

import { h } from "../lib/dom.js";
import { bytes, count } from "../lib/format.js";

const CHARACTERS_MAX = 100_000;
const BYTES_MAX = 4_096;
const INDENT_MAX = 20;
const PREVIEW_MAX = 200;
/** A string with the colon that makes it a name, an empty list or object, a bracket or comma, or any other word. */
const TOKENS = /("(?:[^"\\]|\\.)*")(\s*:)?|[{[]\s*[}\]]|[{}[\],]|[^\s{}[\],"]+/g;

/** @param {string} text @returns {any} Undefined if the text is no JSON. */
export function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Works on the text, because a parser would round long numbers and reorder names.
 * @param {string} text
 */
function indented(text) {
  let depth = 0;
  const newline = (/** @type {number} */ step) => {
    depth += step;
    return `\n${"  ".repeat(Math.min(INDENT_MAX, depth))}`;
  };
  return [...text.matchAll(TOKENS)].map(([token, string, colon]) => {
    if (string) return colon ? [h("span.name", string), ": "] : h("span.string", string);
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    return token === "," ? token + newline(0) : h("span.literal", token);
  });
}

/** @param {string} binary One character for each byte. */
function dump(binary) {
  return (binary.match(/.{1,16}/gs) ?? []).map((row, number) => {
    const hex = [...row].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
    return [h("span.muted", (16 * number).toString(16).padStart(4, "0")), `  ${hex.padEnd(47)}  ${row.replace(/[^ -~]/g, "·")}\n`];
  });
}

/** @typedef {{ kind: string, block: Tree }} Shown */
/**
 * Keeps what `show` has made, because the page is drawn every second, and a body may be large.
 * @type {WeakMap<Data, Shown>}
 */
const known = new WeakMap();

/**
 * The kind and size of some data, and its block.
 * @param {Data} data
 * @returns {Shown}
 */
export function show(data) {
  const shown = known.get(data) ?? make(data);
  known.set(data, shown);
  return shown;
}

/** @param {Data} data @returns {Shown} */
function make({ text, base64 = "" }) {
  if (text === undefined) {
    const binary = atob(base64);
    const rest = binary.length > BYTES_MAX && `… and ${bytes(binary.length - BYTES_MAX)} more`;
    return { kind: `Binary, ${bytes(binary.length)}`, block: block([dump(binary.slice(0, BYTES_MAX)), rest], "unwrapped") };
  }
  const isJson = parsed(text) !== undefined;
  const excess = text.length - CHARACTERS_MAX;
  /** @type {Child} */
  let content = text;
  if (excess > 0) content = `${text.slice(0, CHARACTERS_MAX)}\n… and ${count(excess)} more characters`;
  else if (isJson) content = indented(text);
  return { kind: `${isJson ? "JSON" : "Text"}, ${bytes(new Blob([text]).size)}`, block: block(content) };
}

/** @param {Child} content @param {string} [kind] */
export const block = (content, kind) => h("pre.block", { tabindex: 0, class: kind }, content);

/**
 * One line of a body. A task reads as its call.
 * @param {Data} data
 */
export function preview({ text, base64 = "" }) {
  if (text === undefined) {
    const digits = base64.replace(/=+$/, "").length;
    return `binary, ${bytes(Math.floor((digits * 3) / 4))}`;
  }
  return (asCall(text) ?? text).slice(0, PREVIEW_MAX) || "(empty)";
}

/**
 * Such as `mail("ann", urgent=true)`. Undefined if the body is long, or no task.
 * @param {string} text
 */
function asCall(text) {
  const isTask = text.length < 10 * PREVIEW_MAX && typeof parsed(text)?.task === "string";
  if (!isTask) return undefined;
  // A parser would round long numbers, so each becomes a string that begins with a NUL, and `written` turns that back.
  const quoteNumber = (/** @type {string} */ token) => (/^-?\d/.test(token) ? `"\\u0000${token}"` : token);
  const written = (/** @type {unknown} */ value) => JSON.stringify(value).replace(/"\\u0000(-?\d[\d.eE+-]*)"/g, "$1");
  const { task, args, kwargs } = parsed(text.replace(TOKENS, quoteNumber)) ?? {};
  if (!Array.isArray(args ?? []) || typeof (kwargs ?? {}) !== "object") return undefined;
  const positional = (args ?? []).map(written);
  const named = Object.entries(kwargs ?? {}).map(([name, value]) => `${name}=${written(value)}`);
  return `${task}(${[...positional, ...named].join(", ")})`;
}
