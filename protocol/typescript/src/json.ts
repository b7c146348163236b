// JSON whose integers stay exact beyond 2^53, as bigints. Node.js 20 shows a reviver no source text, so such a number travels
// through `JSON` as a string with a mark that no data has.

import { randomUUID } from "node:crypto";
import type { ShownData } from "./wire.js";

const MARK = `number:${randomUUID()}:`;
const MARKED = new RegExp(`"${MARK}([^"]+)"`, "g");
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
/** Any unsafe integer has at least 16 digits. */
const LONG_NUMBER = /(?:^|[\s:,[])-?\d{16}/;

export function parse(text: string): unknown {
  // This also refuses invalid JSON, on which the search for tokens could go wrong.
  const plain = JSON.parse(text);
  if (!LONG_NUMBER.test(text)) return plain;
  const marked = text.replace(STRING_OR_NUMBER, markUnsafeInteger);
  return JSON.parse(marked, reviveMarked);
}

function markUnsafeInteger(token: string): string {
  const isUnsafe = /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  return isUnsafe ? `"${MARK}${token}"` : token;
}

function reviveMarked(_name: string, value: unknown): unknown {
  const isMarked = typeof value === "string" && value.startsWith(MARK);
  return isMarked ? BigInt(value.slice(MARK.length)) : value;
}

/** A program may give `BigInt` a `toJSON`. That applies to its own data, but the ids and tokens of a request have to stay numbers. */
export function stringifyRequest(request: object): string {
  return stringify(request, { ignoresBigIntToJson: "toJSON" in BigInt.prototype });
}

/** Refuses the values that `JSON.stringify` would silently turn into others. */
export function stringify(data: unknown, { ignoresBigIntToJson = false } = {}): string {
  let hasMarks = false;
  const text = JSON.stringify(data ?? null, function (name, converted) {
    const value = ignoresBigIntToJson && typeof this[name] === "bigint" ? this[name] : converted;
    // A Buffer has turned itself into a list of numbers by now, so only its holder shows what it was.
    const isBytes = typeof value === "object" && (ArrayBuffer.isView(this[name]) || value instanceof ArrayBuffer);
    if (isBytes) throw new TypeError(`${subject(name)} is bytes, which JSON does not have: use toString("base64")`);
    if (lacksJson(value)) throw new TypeError(`${subject(name)} is ${value}, which JSON does not have`);
    if (typeof value === "bigint") {
      hasMarks = true;
      return MARK + value;
    }
    if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) {
      hasMarks = true;
      // With an exponent, a large double does not come back as a bigint.
      return MARK + value.toExponential();
    }
    return value;
  });
  if (text === undefined) throw new TypeError(`the value is a ${typeof data}, which JSON does not have`);
  return hasMarks ? text.replace(MARKED, "$1") : text;
}

function lacksJson(value: unknown): boolean {
  if (typeof value === "number") return !Number.isFinite(value);
  return value instanceof Map || value instanceof Set || value instanceof Promise;
}

/** Names a member in an error. The whole value has an empty name. */
function subject(name: string): string {
  return name ? `'${name}'` : "the value";
}

export function encode(data: unknown): { text: string } {
  return { text: stringify(data) };
}

export function decode<T>(data: ShownData | undefined): T {
  if (!data) return undefined as T;
  if (data.text === undefined) throw new SyntaxError("the value is not JSON, nor even UTF-8");
  return parse(data.text) as T;
}
