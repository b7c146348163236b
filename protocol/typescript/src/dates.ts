// A date travels through JSON as text.

import { inspect, types } from "node:util";

/** The methods of `Date`, each of which refuses to be called. Those that a string has too work on the text. */
type UncallableMethods = {
  [Name in keyof Date]: Name extends keyof string | "toLocaleString"
    ? Date[Name]
    : (this: "a date from JSON is a string: pass it to toDate", ...values: unknown[]) => never;
};

/**
 * A `Date` that has come back from JSON, and is now a string: pass it to `toDate`. Calling a method of `Date` on it does not compile,
 * because that would throw. The type still fits where the declared one does, so that a handler can pass its data on.
 */
export type DateText = string & UncallableMethods;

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

/** The type with a `DateText` for each `Date`. Parts without dates stay as they are. */
type WithDateTexts<T> = [HasDate<T>] extends [never]
  ? T
  : T extends Date
    ? DateText
    : T extends readonly unknown[]
      ? ListWithDateTexts<T>
      : T extends object
        ? { [Name in keyof T]: WithDateTexts<T[Name]> }
        : T;

/**
 * Its `push` takes a real date too. The mark keeps a list of real dates from fitting it, so that assigning one narrows `Stored`. In a
 * union of lists, a generic method with overloads can be called only if both have the same one.
 */
type ListWithDateTexts<T extends readonly unknown[]> = Pick<T, "reduce" | "reduceRight" | "filter" | "find" | "every"> & {
  [Index in keyof T]: T[Index] | WithDateTexts<T[Index]>;
} & { readonly __fromJson: true };

/**
 * A value as JSON gives it back: each `Date` in it may be a `DateText`. A type without dates stays as it is. As a union with the declared
 * type, it lets a program assign a real date and then use it.
 *
 * Ask for it, as in `trine.task<Stored<Meeting>>`. The package does not apply it by itself, because the compiler would then refuse a
 * correct program that converts its dates in another function.
 * `Stored` works for results, steps and cache values too, as in `job.step<Stored<Date>>(...)` or `cache.get<Stored<Meeting>>(key)`.
 */
export type Stored<T> = T | (WithDateTexts<T> extends infer Texts extends T ? Texts : never);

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
