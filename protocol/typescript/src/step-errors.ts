// The stored form of a step's failure, from which every replay makes the same error.
//
// A handler has to decide on the copy as it did on the original. So `encodeError` keeps the names of the error's classes, its plain
// properties, its causes and the top of its stack, as far as they fit into 4 KiB. `restoreError` builds the copy.

import { inspect, types } from "node:util";
import { JobError, LostError, TimeoutError, TrineError, UnrecoverableError } from "./errors.js";
import { parse, stringify } from "./json.js";
import { canRegainClass, classNames, regainClassOnDemand } from "./step-classes.js";

export type ErrorClass = abstract new (...values: never[]) => Error;

/** Node.js has this class, but not all versions of its types do. */
declare const DOMException: new (message: string, name: string) => Error;

const STORED_BYTES_MAX = 4_096;
/** The share of the stored bytes that `Details` may take. The message is cut to fit into the rest. */
const DETAILS_SHARE = 0.73;
const NAME_CHARS_MAX = 100;
const CAUSES_MAX = 3;
const FRAMES_MAX = 5;
const BUILT_IN = [Error, AggregateError, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError, DOMException];
const KNOWN: readonly ErrorClass[] = [...BUILT_IN, JobError, LostError, TimeoutError, TrineError, UnrecoverableError];

/** Workers of all languages read this. Only `data` is particular to one. */
export interface StoredError {
  type: string;
  message: string;
  reject?: boolean;
  /** The function has worked, but its result cannot be stored. */
  fatal?: boolean;
  data?: Details;
}

interface Details {
  /** The error's class and its ancestors. */
  classes?: string[];
  properties?: Record<string, unknown>;
  cause?: StoredError;
  frames?: string;
  /** What was thrown in place of an error. */
  thrown?: unknown;
}

const isError = (value: unknown): value is Error => value instanceof Error || types.isNativeError(value);

/** Infinite for a value that JSON does not have. */
function jsonBytes(value: unknown): number {
  try {
    return Buffer.byteLength(stringify(value));
  } catch {
    return Infinity;
  }
}

/** A cut may split a pair of surrogates, which the JSON parsers of other languages refuse. */
function cut(text: string, length: number): string {
  return Buffer.from(text.slice(0, length)).toString();
}

/** The smallest come first, so that a large response does not push out a code. */
function propertiesThatFit(error: Error, bytesMax: number): Record<string, unknown> {
  const isPlain = ([name, value]: [string, unknown]) => !["name", "message", "stack", "cause"].includes(name) && value !== undefined;
  const properties = Object.entries(error).filter(isPlain);
  const measured = properties.map((property) => ({ property, bytes: jsonBytes(property) })).filter(({ bytes }) => bytes <= bytesMax);
  const kept: [string, unknown][] = [];
  let room = bytesMax;
  for (const { property, bytes } of measured.sort((one, other) => one.bytes - other.bytes)) {
    room -= bytes;
    if (room >= 0) kept.push(property);
  }
  return Object.fromEntries(kept);
}

function toStored(thrown: unknown, bytesMax: number, depth = 0): StoredError {
  if (!isError(thrown)) {
    const message = typeof thrown === "string" ? thrown : inspect(thrown);
    return { type: "Error", message, data: jsonBytes(thrown) <= bytesMax ? { thrown } : undefined };
  }
  const data: Details = { classes: classNames(Object.getPrototypeOf(thrown)), properties: propertiesThatFit(thrown, bytesMax / 2) };
  const addIfItFits = (more: Details) => {
    if (jsonBytes({ ...data, ...more }) <= bytesMax) Object.assign(data, more);
  };
  if (thrown.cause !== undefined && depth < CAUSES_MAX) addIfItFits({ cause: toStored(thrown.cause, bytesMax, depth + 1) });
  // Dead jobs are grouped by the source location of their error, which has to be the same after a replay.
  const frames = String(thrown.stack).match(/^ +at .*$/gm) ?? [];
  if (depth === 0) addIfItFits({ frames: frames.slice(0, FRAMES_MAX).join("\n") });
  return { type: cut(String(thrown.name), NAME_CHARS_MAX), message: String(thrown.message), data };
}

export function encodeError(thrown: unknown, flags: Pick<StoredError, "reject" | "fatal">, bytesMax = STORED_BYTES_MAX): string {
  let stored: StoredError;
  try {
    stored = { ...toStored(thrown, bytesMax * DETAILS_SHARE), ...flags };
  } catch {
    stored = { type: "Error", message: "the step has thrown a value that cannot be shown", ...flags };
  }
  stored.message = cut(stored.message, bytesMax);
  while (stored.message && jsonBytes(stored) > bytesMax) {
    stored.message = cut(stored.message, Math.floor(stored.message.length * 0.9));
  }
  return stringify(stored);
}

export function decodeError(text: string): StoredError {
  try {
    const stored = parse(text) as StoredError;
    if (typeof stored.type === "string" && typeof stored.message === "string") return stored;
  } catch {
    // A worker that uses the routes directly may store any text.
  }
  return { type: "Error", message: text };
}

/** Runs no constructor of the program, because the arguments are unknown. */
export function restoreError({ type, message, reject, data }: StoredError, ownClasses: readonly ErrorClass[]): unknown {
  if (data?.thrown !== undefined) return data.thrown;
  const names = Array.isArray(data?.classes) ? data.classes : [];
  const candidates = [...ownClasses, ...KNOWN];
  const classes = names.map((name) => candidates.find((candidate) => candidate.name === name));
  const nearest = classes.find(Boolean) ?? (reject ? UnrecoverableError : Error);
  if (nearest === DOMException) return new DOMException(message, type);

  const error = new Error(message, data?.cause ? { cause: restoreError(data.cause, ownClasses) } : undefined);
  Object.setPrototypeOf(error, nearest.prototype);
  Object.defineProperties(error, Object.getOwnPropertyDescriptors(data?.properties ?? {}));
  Object.defineProperty(error, "name", { value: type, writable: true, configurable: true });
  error.stack = `${type}: ${message}\n${data?.frames ?? ""}`;
  const isOwnClassUnknown = names.length > 0 && !classes[0];
  if (isOwnClassUnknown) regainClassOnDemand(error, names);
  return error;
}

/** The name of the error's class if `instanceof` would not recognize its copy. */
export function lostClass(thrown: unknown, ownClasses: readonly ErrorClass[]): string | undefined {
  if (!isError(thrown) || canRegainClass(thrown)) return undefined;
  const name = thrown.constructor?.name;
  return [...ownClasses, ...KNOWN].some((candidate) => candidate.name === name) ? undefined : name;
}

/** Whether an error is another one, or has it among its causes. */
export function wraps(outer: unknown, inner: unknown): boolean {
  return causesOf(outer).has(inner);
}

/** An error, and all that have led to it. */
export function causesOf(outer: unknown): Set<unknown> {
  const chain = new Set([outer]);
  // The loop also visits what it adds, and a set ends any cycle.
  for (const error of chain) {
    if (isError(error) && error.cause !== undefined) chain.add(error.cause);
    if (error instanceof AggregateError) for (const member of error.errors ?? []) chain.add(member);
  }
  return chain;
}

/** Whether an error repeats the message of another one. */
export function quotes(outer: unknown, inner: unknown): boolean {
  return isError(outer) && isError(inner) && inner.message !== "" && String(outer.message).includes(inner.message);
}
