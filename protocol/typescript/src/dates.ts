// A date travels through JSON as text, and comes back as a string, although its declared type still says `Date`.
//
// `toDate` converts such a string. All else here is for the compiler: `Stored<T>` changes each `Date` in a type so that calling its methods
// without `toDate` is an error.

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

/** Only `any` can absorb the 1, so that 0 fits the intersection. */
type IsAny<T> = 0 extends 1 & T ? true : false;

/** `true` if a type has a `Date`, and otherwise `never`. A type may contain itself, so the length of `Depth` counts the levels, up to 6. */
type HasDate<T, Depth extends unknown[] = []> =
  IsAny<T> extends true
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
 * The same for a list. `Stored` makes a union of this and the declared list, which explains its three parts:
 * - It has the declared list's overloaded methods, because a union can call those only if both members have the same ones.
 * - An item may also be a real date, so that `push` takes one.
 * - No real list has `__fromJson`. So after a program assigns one, the compiler narrows the union to the declared type.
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
