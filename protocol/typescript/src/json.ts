// JSON whose integers stay exact beyond 2^53, as bigints. Node.js 20 shows a reviver no source text, so such a number travels
// through `JSON` as a string with a mark that no data has.
//
// A replacer or a reviver makes `JSON` several times slower. So a walk of our own comes before `JSON.stringify`, and after `JSON.parse`.

import { randomUUID } from "node:crypto";
import type { ShownData } from "./wire.js";

const MARK = `number:${randomUUID()}:`;
const MARKED = new RegExp(`"${MARK}([^"]+)"`, "g");
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
/** Any unsafe integer has at least 16 digits. V8 skips quickly through a text only if the first eight are spelled out. */
const LONG_DIGITS = /\d\d\d\d\d\d\d\d\d{8,}/g;
/** Only beyond this depth does a walk look for cycles, which would otherwise overflow the stack. */
const UNCHECKED_DEPTH_MAX = 32;

type Members = Record<string, unknown>;
/** Is offered each object of a request. It returns another value to take the place of that object, or else `undefined`. */
export type Substitute = (name: string | number, object: Members) => unknown;

export function parse(text: string): unknown {
  const marked = markLikelyIntegers(text);
  if (marked === text) return JSON.parse(text);
  let value: unknown;
  try {
    value = JSON.parse(marked);
  } catch {
    // Either a mark has landed inside a string, which always breaks the JSON, or the text was invalid before. The next line refuses
    // the latter, on which the search for tokens could go wrong.
    JSON.parse(text);
    value = JSON.parse(text.replace(STRING_OR_NUMBER, markIfUnsafe));
  }
  return revive(value);
}

/** Marks the unsafe integers that stand where a value can. It cannot tell whether that is inside a string. */
function markLikelyIntegers(text: string): string {
  let marked = "";
  let copied = 0;
  LONG_DIGITS.lastIndex = 0;
  for (let match = LONG_DIGITS.exec(text); match; match = LONG_DIGITS.exec(text)) {
    if (Number.isSafeInteger(Number(match[0]))) continue;
    const start = text[match.index - 1] === "-" ? match.index - 1 : match.index;
    const end = LONG_DIGITS.lastIndex;
    if (!isWholeValue(text, start, end)) continue;
    marked += text.slice(copied, start) + markIfUnsafe(text.slice(start, end));
    copied = end;
  }
  return copied === 0 ? text : marked + text.slice(copied);
}

/** Digits may also be a part of a fraction, or stand in place of a member's name, where a mark would hide the mistake. */
function isWholeValue(text: string, start: number, end: number): boolean {
  const valueEnd = /\s*(?:[,\]}]|$)/y;
  valueEnd.lastIndex = end;
  return /[\s:,[]/.test(text[start - 1] ?? " ") && valueEnd.test(text);
}

function markIfUnsafe(token: string): string {
  const isUnsafe = /^-?[1-9]\d*$/.test(token) && !Number.isSafeInteger(Number(token));
  return isUnsafe ? `"${MARK}${token}"` : token;
}

/** Turns the marked strings into bigints, in place. */
function revive(value: unknown): unknown {
  if (typeof value === "string") return value.length > MARK.length && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value;
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) value[index] = revive(value[index]);
  } else if (typeof value === "object" && value !== null) {
    const members = value as Members;
    for (const name in members) {
      const member = members[name];
      const revived = revive(member);
      if (revived !== member) members[name] = revived;
    }
  }
  return value;
}

/** One walk through a value that is about to be written. It copies only the objects that have to change. */
class Writer {
  #hasMarks = false;
  #depth = 0;
  #deepAncestors?: Set<object>;

  constructor(
    private readonly ignoresBigIntToJson: boolean,
    private readonly substitute?: Substitute,
  ) {}

  write(data: unknown): string {
    const text = JSON.stringify(this.#prepare("", data ?? null));
    if (text === undefined) throw new TypeError(`the value is a ${typeof data}, which JSON does not have`);
    return this.#hasMarks ? text.replace(MARKED, "$1") : text;
  }

  #prepare(name: string | number, given: unknown): unknown {
    if (typeof given === "string" || typeof given === "boolean" || given === undefined || given === null) return given;
    if (typeof given === "number") return this.#number(name, given);
    const toJson = typeof given === "bigint" && this.ignoresBigIntToJson ? undefined : (given as Members).toJSON;
    const value = typeof toJson === "function" ? toJson.call(given, String(name)) : given;
    if (typeof value === "bigint") return this.#mark(value);
    if (typeof value === "number") return this.#number(name, value);
    if (typeof value !== "object" || value === null) return typeof value === "function" ? undefined : value;
    // A Buffer has turned itself into a list of numbers by now.
    if (ArrayBuffer.isView(given)) throw bytesError(name);
    const prepared = this.substitute?.(name, value) ?? this.#descend(name, value);
    // JSON calls one `toJSON` for each value, and not that of its result too.
    const hasSecondToJson = typeof toJson === "function" && typeof (prepared as Members).toJSON === "function";
    if (!hasSecondToJson) return prepared;
    return Array.isArray(prepared) ? [...prepared] : { ...prepared, toJSON: undefined };
  }

  #number(name: string | number, value: number): number | string {
    if (Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
    if (!Number.isFinite(value)) throw lacksJsonError(name, value);
    // With an exponent, a large double does not come back as a bigint.
    return this.#mark(value.toExponential());
  }

  #mark(number: bigint | string): string {
    this.#hasMarks = true;
    return MARK + number;
  }

  #descend(name: string | number, value: object): object {
    const isDeep = ++this.#depth > UNCHECKED_DEPTH_MAX;
    if (isDeep) {
      this.#deepAncestors ??= new Set();
      if (this.#deepAncestors.has(value))
        throw new TypeError(`${subject(name)} is a part of a circular structure, which JSON does not have`);
      this.#deepAncestors.add(value);
    }
    const prepared = Array.isArray(value) ? this.#list(value) : this.#object(name, value as Members);
    if (isDeep) this.#deepAncestors?.delete(value);
    this.#depth--;
    return prepared;
  }

  #list(list: unknown[]): unknown[] {
    let copy: unknown[] | undefined;
    for (let index = 0; index < list.length; index++) {
      const item = list[index];
      const prepared = this.#prepare(index, item);
      if (prepared === item) continue;
      copy ??= [...list];
      copy[index] = prepared;
    }
    return copy ?? list;
  }

  #object(ownName: string | number, object: Members): Members {
    if (object.constructor !== Object) {
      if (object instanceof ArrayBuffer) throw bytesError(ownName);
      if (object instanceof Map || object instanceof Set || object instanceof Promise) throw lacksJsonError(ownName, object);
    }
    let copy: Members | undefined;
    for (const name in object) {
      // biome-ignore lint/suspicious/noPrototypeBuiltins: in a loop over the same object, V8 makes this form free, but not `Object.hasOwn`
      if (!Object.prototype.hasOwnProperty.call(object, name)) continue;
      const member = object[name];
      const prepared = this.#prepare(name, member);
      if (prepared === member) continue;
      copy ??= { ...object };
      copy[name] = prepared;
    }
    return copy ?? object;
  }
}

function bytesError(name: string | number): TypeError {
  return new TypeError(`${subject(name)} is bytes, which JSON does not have: use toString("base64")`);
}

function lacksJsonError(name: string | number, value: unknown): TypeError {
  return new TypeError(`${subject(name)} is ${value}, which JSON does not have`);
}

/** Names a member in an error. The whole value has an empty name. */
function subject(name: string | number): string {
  return name === "" ? "the value" : `'${name}'`;
}

/** A program may give `BigInt` a `toJSON`. That applies to its own data, but the ids and tokens of a request have to stay numbers. */
export function stringifyRequest(request: object | string, substitute?: Substitute): string {
  return new Writer(true, substitute).write(request);
}

/** Refuses the values that `JSON.stringify` would silently turn into others. */
export function stringify(data: unknown): string {
  return new Writer(false).write(data);
}

export function encode(data: unknown): { text: string } {
  return { text: stringify(data) };
}

export function decode<T>(data: ShownData | undefined): T {
  if (!data) return undefined as T;
  if (data.text === undefined) throw new SyntaxError("the value is not JSON, nor even UTF-8");
  return parse(data.text) as T;
}
