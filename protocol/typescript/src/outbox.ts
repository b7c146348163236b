// Writes jobs and signals into the table `trine_outbox`, as a part of the caller's SQL transaction. A relay sends the committed rows.

import { inspect } from "node:util";
import { checkInteger } from "./check.js";
import { TrineError } from "./errors.js";
import { stringify, stringifyRequest } from "./json.js";
import type { Prepared } from "./send.js";
import { HEADERS_BYTES_MAX, HEADERS_MAX } from "./trace.js";

/** Postgres takes 65,535 parameters in a statement. */
const ROWS_MAX = 1_000;
// The limits of a node. The relay would park a row beyond them, long after its sender has committed.
const BYTES_MAX = { "the job": 1 << 20, queue: 512, key: 128, tenant: 64, unique: 256, dedupId: 128, name: 128, value: 1 << 20 };

/** A connection to Postgres, such as a `Client` or `PoolClient` of the package `pg`. The parameters of `text` are `$1`, `$2` and so on. */
export interface SqlConnection {
  query(text: string, values: string[]): PromiseLike<unknown>;
}

/** Returns the size of a text that Postgres can store. For any other, it would abort the transaction. */
function textBytes(name: string, text: unknown): number {
  if (typeof text !== "string") throw new TypeError(`${name} is ${inspect(text)}; give a text`);
  if (text.includes("\0")) throw new TypeError(`${name} has a zero byte, which Postgres cannot store`);
  return Buffer.byteLength(text);
}

function checkLimit(name: string, amount: number, unit: string, max: number): void {
  if (amount > max) throw new TrineError("TooLarge", "refused", `${name} has ${amount} ${unit}, and the limit is ${max}`);
}

function checkText(name: keyof typeof BYTES_MAX, text: unknown): void {
  if (text !== undefined && text !== null) checkLimit(name, textBytes(name, text), "bytes", BYTES_MAX[name]);
}

function checkHeaders(headers: Record<string, string>): void {
  // JSON drops those that are `undefined`.
  const entries = Object.entries(headers).filter(([, value]) => value !== undefined);
  let bytes = 0;
  for (const [name, value] of entries) bytes += textBytes("the name of a header", name) + textBytes(`the header '${name}'`, value);
  checkLimit("the job", entries.length, "headers", HEADERS_MAX);
  checkLimit("the job", bytes, "bytes of headers", HEADERS_BYTES_MAX);
}

type Row = [body: string, options: string];

function row({ text, settings, dedupId }: Prepared, keepMs?: number): Row {
  const { fields } = settings;
  checkText("the job", text);
  checkText("key", fields.key);
  checkText("tenant", fields.tenant);
  checkText("unique", fields.unique?.key);
  checkText("dedupId", dedupId);
  checkHeaders(fields.headers ?? {});
  checkInteger("priority", fields.priority, 0, 31);
  checkInteger("delay", fields.delay_ms, 0);
  checkInteger("ttl", fields.ttl_ms, 0);
  return [text, stringifyRequest({ ...fields, dedup_id: dedupId, keep_ms: keepMs })];
}

export async function insertJobs(connection: SqlConnection, queue: string, jobs: Prepared[], keepMs?: number): Promise<void> {
  const rows = jobs.map((job) => row(job, keepMs));
  await insertRows(connection, queue, rows);
}

export async function insertSignal(connection: SqlConnection, queue: string, unique: string, name: string, value: unknown): Promise<void> {
  if (!unique || !name) throw new TypeError("a signal in a transaction needs a name, and its job as { unique: key }");
  const body = stringify(value);
  checkText("unique", unique);
  checkText("name", name);
  checkText("value", body);
  await insertRows(connection, queue, [[body, stringifyRequest({ signal: { unique, name } })]]);
}

async function insertRows(connection: SqlConnection, queue: string, rows: Row[]): Promise<void> {
  if (typeof connection?.query !== "function") throw new TypeError("give the connection of your transaction, with query(text, values)");
  // This is how a `Pool` of the package `pg` differs from its clients.
  if ("idleCount" in connection) throw new TypeError("a pool would write outside your transaction; give the client that has begun it");
  checkText("queue", queue);
  for (let start = 0; start < rows.length; start += ROWS_MAX) {
    const part = rows.slice(start, start + ROWS_MAX);
    // A driver that sees a parameter of the type jsonb may encode the text once more.
    const tuples = part.map((_, index) => `($1, $${2 * index + 2}, $${2 * index + 3}::text::jsonb)`);
    await connection.query(`INSERT INTO trine_outbox (queue, body, options) VALUES ${tuples.join(", ")}`, [queue, ...part.flat()]);
  }
}
