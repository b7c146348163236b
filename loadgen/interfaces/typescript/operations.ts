// What the operations on Trine and on Redis share.

/** A `Side` of rows.py, and a name for its queues and keys. */
export interface Spec {
  op: string;
  shape: string;
  size: number;
  callers: number;
  units: number;
  name: string;
}

/** The callers either repeat `call`, or `run` does all of a run at once. */
export type Operation = ({ call(caller: number): unknown } | { run(count: number): Promise<unknown> }) & {
  prepare?(count: number): Promise<unknown>;
  close?(): Promise<unknown>;
};

export type Operations = Record<string, (spec: Spec, data: unknown) => Operation | Promise<Operation>>;

/** The build lacks an interface, or a peer is not installed. */
export class Missing extends Error {}

// About so many bytes of JSON are in a line of an order, and in a small number with its comma.
const LINE_BYTES = 72;
const NUMBER_BYTES = 4;

export function times<T>(count: number, make: (index: number) => T): T[] {
  return Array.from({ length: count }, (_, index) => make(index));
}

export function payload({ shape, size }: Spec): unknown {
  if (shape === "text") return "x".repeat(size);
  if (shape === "numbers") return times(size / NUMBER_BYTES, (index) => index % 1000);
  const line = (index: number) => ({ sku: `sku-${100_000 + index}`, count: 1 + (index % 9), price: 19.25, note: "leave at the door" });
  return { id: 17, customer: "ann@example.org", lines: times(Math.floor(size / LINE_BYTES), line) };
}
