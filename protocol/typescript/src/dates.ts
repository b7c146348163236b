// A date travels through JSON as text.

import { inspect, types } from "node:util";

/**
 * A `Date` that has come back from JSON, and is now a string: pass it to `toDate`. Calling a method of `Date` on it does not compile,
 * because that would throw. The type still fits where the declared one does, so that a handler can pass its data on.
 */
export type DateText = string & Date & { [Method in Exclude<keyof Date, keyof string | "toLocaleString">]: never };

/** `true` if a type has a `Date`, and otherwise `never`. The depth is limited, because a type may contain itself. */
type HasDate<T, Depth extends unknown[] = []> = 0 extends 1 & T
  ? never
  : Depth["length"] extends 6
    ? never
    : T extends Date
      ? true
      : T extends readonly (infer Item)[]
        ? HasDate<Item, [...Depth, 0]>
        : T extends object
          ? { [Name in keyof T]-?: HasDate<T[Name], [...Depth, 0]> }[keyof T]
          : never;

type WithDateTexts<T> = T extends Date ? DateText : T extends object ? { [Name in keyof T]: Stored<T[Name]> } : T;

/** A value as JSON gives it back: each `Date` in it is a `DateText`. A type without dates stays as it is. */
export type Stored<T> = ([HasDate<T>] extends [never] ? unknown : WithDateTexts<T>) & T;

/** Python adds the name of a `ZoneInfo`, as in `12:00:00+01:00[Europe/Berlin]`. The offset before it already fixes the instant. */
const ZONE_SUFFIX = /(?<=Z|[+-]\d\d:\d\d)\[[^\]]+\]$/;

/** Reads a date that any of Trine's clients has written, including Python's `datetime` with a zone's name or a type tag. */
export function toDate(value: string | Date | { $trine: string; value: string }): Date {
  const isTagged = typeof value === "object" && value !== null && "$trine" in value;
  const untagged = isTagged ? value.value : value;
  const date = typeof untagged === "string" ? new Date(untagged.replace(ZONE_SUFFIX, "")) : untagged;
  if (types.isDate(date) && !Number.isNaN(date.getTime())) return date;
  throw new TypeError(`${inspect(value)} is no date; give a text such as 2026-02-03T12:00:00Z`);
}
