// Checks of settings, for callers without a type checker and for values from the environment.

import { inspect, types } from "node:util";

/** A longer timer of Node.js fires at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** Refuses an option that is not among the names. */
export function checkOptions(options: object, what: string, names: readonly string[]): void {
  if (typeof options !== "object" || options === null) throw new TypeError(`the options of ${what} are an object, not ${inspect(options)}`);
  for (const name of Object.keys(options)) {
    if (!names.includes(name)) throw new TypeError(`${what} has no option '${name}'; there are ${names.join(", ")}`);
  }
}

const warned = new Set<string>();

/** Emits a warning, unless this process has had one with that key. */
export function warnOnce(code: string, message: string, key = code): void {
  if (warned.has(key)) return;
  warned.add(key);
  process.emitWarning(message, { code });
}

/** Accepts undefined, or an integer within the bounds. */
export function checkInteger(name: string, value: number | undefined, min: number, max = Number.MAX_SAFE_INTEGER): void {
  if (value === undefined) return;
  if (Number.isInteger(value) && value >= min && value <= max) return;
  throw new RangeError(`${name} is ${inspect(value)}; give a whole number from ${min} to ${max}`);
}

/** Accepts undefined, true or false. The text "false" of an environment variable would otherwise count as true. */
export function checkBoolean(name: string, value: boolean | undefined): void {
  if (value !== undefined && typeof value !== "boolean") throw new TypeError(`${name} is ${inspect(value)}; give true or false`);
}

export function unixMs(name: string, value: Date | undefined): number | undefined {
  if (value === undefined) return undefined;
  if (types.isDate(value) && !Number.isNaN(value.getTime())) return value.getTime();
  throw new TypeError(`${name} is ${inspect(value)}; give a valid Date`);
}

/** Rounds a computed time, such as one with jitter. The node refuses what is no number. */
export function ms<T extends number | undefined>(time: T): T {
  return (typeof time === "number" ? Math.ceil(time) : time) as T;
}
