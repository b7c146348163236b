// Writes jobs into the table `trine_outbox`, as a part of the caller's SQL transaction. A relay sends the committed rows.

import { checkInteger } from "./check.js";
import { TrineError } from "./errors.js";
import { stringifyRequest } from "./json.js";
import type { Prepared } from "./send.js";

/** Postgres takes 65,535 parameters in a statement. */
const ROWS_MAX = 1_000;
/** The relay would park a row with a larger body, long after the commit. */
const BODY_BYTES_MAX = 1 << 20;

/** A connection to Postgres, such as a `Client` or `PoolClient` of the package `pg`. The parameters of `text` are `$1`, `$2` and so on. */
export interface SqlConnection {
  query(text: string, values: string[]): PromiseLike<unknown>;
}

function row({ text, settings, dedupId }: Prepared, keepMs?: number): [body: string, options: string] {
  const bytes = Buffer.byteLength(text);
  if (bytes > BODY_BYTES_MAX) throw new TrineError("TooLarge", "refused", `the job has ${bytes} bytes, and the limit is ${BODY_BYTES_MAX}`);
  const { fields } = settings;
  checkInteger("priority", fields.priority, 0, 31);
  checkInteger("delay", fields.delay_ms, 0);
  checkInteger("ttl", fields.ttl_ms, 0);
  return [text, stringifyRequest({ ...fields, dedup_id: dedupId, keep_ms: keepMs })];
}

export async function insertJobs(connection: SqlConnection, queue: string, jobs: Prepared[], keepMs?: number): Promise<void> {
  if (typeof connection?.query !== "function") throw new TypeError("give the connection of your transaction, with query(text, values)");
  const rows = jobs.map((job) => row(job, keepMs));
  for (let start = 0; start < rows.length; start += ROWS_MAX) {
    const part = rows.slice(start, start + ROWS_MAX);
    // A driver that sees a parameter of the type jsonb may encode the text once more.
    const tuples = part.map((_, index) => `($1, $${2 * index + 2}, $${2 * index + 3}::text::jsonb)`);
    await connection.query(`INSERT INTO trine_outbox (queue, body, options) VALUES ${tuples.join(", ")}`, [queue, ...part.flat()]);
  }
}
