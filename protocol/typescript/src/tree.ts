// Clones and measures values that were parsed from JSON. A clone takes a fraction of the time of a parse, because it shares the strings.

/** A deeper value could overflow the stack. */
const DEPTH_MAX = 500;
/** What V8 needs, roughly: for the head of an object, a string or a number, and for a member beside its name and value. */
const HEAD_BYTES = 24;
const MEMBER_BYTES = 8;

type Members = Record<string, unknown>;

/** Only for a value whose `bytesOf` is finite. */
export function clone<T>(value: T): T {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(clone) as T;
  const copy = { ...value } as Members;
  for (const name in copy) {
    const member = copy[name];
    if (typeof member === "object" && member !== null && Object.hasOwn(copy, name)) copy[name] = clone(member);
  }
  return copy as T;
}

/** Estimates the memory of a value, which for `[{}, {}]` is many times its text. It is infinite for one that is too deep to clone. */
export function bytesOf(value: unknown, depth = 0): number {
  if (typeof value === "string") return HEAD_BYTES + Buffer.byteLength(value);
  if (typeof value === "bigint") return HEAD_BYTES + value.toString(16).length;
  if (typeof value !== "object" || value === null) return HEAD_BYTES;
  if (depth === DEPTH_MAX) return Infinity;
  let bytes = 2 * HEAD_BYTES;
  if (Array.isArray(value)) {
    for (const item of value) bytes += MEMBER_BYTES + bytesOf(item, depth + 1);
  } else {
    for (const name of Object.keys(value)) bytes += MEMBER_BYTES + name.length + bytesOf((value as Members)[name], depth + 1);
  }
  return bytes;
}
