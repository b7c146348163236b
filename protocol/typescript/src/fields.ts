// The fields that a task knows. TypeScript has no types at run time, so a task lists them in its option `fields`.

import { inspect } from "node:util";

/** The names of a type's fields, in any member of a union. */
export type FieldOf<Data> = unknown extends Data ? string : Data extends object ? keyof Data & string : never;

export function checkFields(fields: unknown): void {
  const isValid = fields === undefined || (Array.isArray(fields) && fields.every((name) => typeof name === "string"));
  if (!isValid) throw new TypeError(`fields is ${inspect(fields)}; give a list of names`);
}

/** The fields of the data that are not among the known ones. JSON drops those that are `undefined`. */
export function unknownFields(data: unknown, known: readonly string[]): string[] {
  if (typeof data !== "object" || data === null || Array.isArray(data)) return [];
  const unknown = Object.entries(data).filter(([name, value]) => value !== undefined && !known.includes(name));
  return unknown.map(([name]) => name);
}
