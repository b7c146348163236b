// The options of jobs, and their forms on the wire. Times are milliseconds.

import { inspect } from "node:util";
import { checkInteger, checkOptions, ms, unixMs } from "./check.js";
import type * as wire from "./wire.js";

const BACK_OFF_MS_MAX = 600_000;

/** A number is a fixed wait. The others grow from `delay` up to `max`, by default 10 minutes. `jitter` is a share from 0 to 1. */
export type Backoff =
  | number
  | { type: "fixed"; delay: number }
  | { type: "linear"; delay: number; max?: number }
  | { type: "exponential"; delay: number; max?: number; jitter?: number };

export interface Retries {
  /** The job is dead after so many failures. By default the queue's policy applies, else 10. */
  attempts?: number;
  /** Another name for `attempts`. */
  maxAttempts?: number;
  /** The wait after a failure. By default the queue's policy applies, else it doubles from 1 s to 10 minutes. */
  backoff?: Backoff;
}

export interface MessageOptions extends Retries {
  /** From 0 to 31. Higher ones run first. */
  priority?: number;
  /** Jobs with the same key run in order, one at a time. */
  key?: string;
  /** Whose share the job counts for in a fair queue. */
  tenant?: string;
  delay?: number;
  /** The job expires unless it starts within this time. */
  ttl?: number;
  headers?: Record<string, string>;
}

export interface JobOptions extends MessageOptions {
  /** The earliest start. */
  at?: Date;
  /** While a job with this key is unfinished, no second one is stored. */
  unique?: string | { key: string; replace?: boolean; latest?: number; again?: boolean };
}

export const MESSAGE_OPTIONS = ["attempts", "maxAttempts", "backoff", "priority", "key", "tenant", "delay", "ttl", "headers"];
export const JOB_OPTIONS = [...MESSAGE_OPTIONS, "at", "unique"];

function backOff(backoff: Backoff): wire.BackOff {
  const rule = typeof backoff === "number" ? ({ type: "fixed", delay: backoff } as const) : backoff;
  checkOptions(rule, "backoff", ["type", "delay", "max", "jitter"]);
  const { delay, max = Math.max(delay, BACK_OFF_MS_MAX), jitter = 0 } = rule as { delay: number; max?: number; jitter?: number };
  const first_ms = ms(delay);
  const max_ms = ms(max);
  const jitter_percent = Math.round(100 * jitter);
  checkInteger("the delay of backoff", first_ms ?? Number.NaN, 0);
  checkInteger("the max of backoff", max_ms, first_ms);
  checkInteger("the jitter of backoff, in percent,", jitter_percent, 0, rule.type === "exponential" ? 100 : 0);
  if (rule.type === "fixed") return { fixed_ms: first_ms };
  if (rule.type === "linear") return { linear: { step_ms: first_ms, max_ms } };
  if (rule.type === "exponential") return { exponential: { first_ms, max_ms, jitter_percent } };
  throw new TypeError(`backoff is ${inspect(backoff)}; its type is "fixed", "linear" or "exponential"`);
}

export function attemptsOf({ attempts, maxAttempts }: Retries): number | undefined {
  const disagree = attempts !== undefined && maxAttempts !== undefined && attempts !== maxAttempts;
  if (disagree) throw new TypeError(`attempts is ${attempts} and maxAttempts is ${maxAttempts}, but both mean the same: leave one out`);
  return attempts ?? maxAttempts;
}

/** `defaults` are those of a task. */
export function retries(options: Retries, defaults: Retries = {}): { max_deliveries?: number; back_off?: wire.BackOff } {
  const attempts = attemptsOf(options) ?? attemptsOf(defaults);
  const backoff = options.backoff ?? defaults.backoff;
  checkInteger("attempts", attempts, 1, 2 ** 32 - 1);
  return { max_deliveries: attempts, back_off: backoff === undefined ? undefined : backOff(backoff) };
}

export function message(options: JobOptions, defaults?: Retries): Omit<wire.Message, "body"> & { unique?: wire.Unique } {
  const { priority, key, tenant, headers, delay, at, ttl } = options;
  // Spreading these two into the object would take longer than all the rest of a send.
  const { max_deliveries, back_off } = retries(options, defaults);
  return {
    priority,
    key,
    tenant,
    headers,
    delay_ms: ms(delay),
    at_ms: unixMs("at", at),
    ttl_ms: ms(ttl),
    max_deliveries,
    back_off,
    unique: unique(options.unique),
  };
}

function unique(given: JobOptions["unique"]): wire.Unique | undefined {
  if (given === undefined) return undefined;
  if (typeof given !== "object") return { key: given };
  checkOptions(given, "unique", ["key", "replace", "latest", "again"]);
  const { latest, ...rest } = given;
  return { ...rest, latest_ms: ms(latest) };
}
