// JSON whose integers stay exact beyond 2^53, as bigints. Node.js 20 shows a reviver no source text, so such a number travels
// through `JSON` as a string with a mark that no data has.

import { randomUUID } from "node:crypto";
import type { ShownData } from "./wire.js";

const MARK = `number:${randomUUID()}:`;
const MARKED = new RegExp(`"${MARK}([^"]+)"`, "g");
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

export function parse(text: string): unknown {
  const plain = JSON.parse(text);
  if (!/(?:^|[\s:,[])-?\d{16}/.test(text)) return plain;
  const mark = (token: string) => (/^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${MARK}${token}"` : token);
  return JSON.parse(text.replace(STRING_OR_NUMBER, mark), (_, value) =>
    typeof value === "string" && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value,
  );
}

/** Refuses the values that `JSON.stringify` would silently turn into others. */
export function stringify(data: unknown): string {
  let marked = false;
  const text = JSON.stringify(data ?? null, function (name, value) {
    // A Buffer has turned itself into a list of numbers by now.
    if (typeof value === "object" && (ArrayBuffer.isView(this[name]) || value instanceof ArrayBuffer)) {
      throw new TypeError(`${name ? `'${name}'` : "the value"} is bytes, which JSON does not have: use toString("base64")`);
    }
    const isNumber = typeof value === "number";
    if (isNumber ? !Number.isFinite(value) : value instanceof Map || value instanceof Set || value instanceof Promise) {
      throw new TypeError(`${name ? `'${name}'` : "the value"} is ${value}, which JSON does not have`);
    }
    if (typeof value !== "bigint" && !(isNumber && Math.abs(value) > Number.MAX_SAFE_INTEGER)) return value;
    marked = true;
    // With an exponent, a large double does not come back as a bigint.
    return MARK + (isNumber ? value.toExponential() : value);
  });
  if (text === undefined) throw new TypeError(`the value is a ${typeof data}, which JSON does not have`);
  return marked ? text.replace(MARKED, "$1") : text;
}

export function encode(data: unknown): { text: string } {
  return { text: stringify(data) };
}

export function decode<T>(data: ShownData | undefined): T {
  if (data && data.text === undefined) throw new SyntaxError("the value is not JSON, nor even UTF-8");
  return (data?.text === undefined ? undefined : parse(data.text)) as T;
}
