// How a program names a job, and how a request does.

import { inspect } from "node:util";
import type { WhichJob } from "./wire.js";

/** What `send` has returned, its id, or a unique key. */
export type JobRef = string | { id: string } | { unique: string };

/** The fields by which a request names a job. */
export function which(job: JobRef): { job: WhichJob; partition?: number } {
  if (typeof job === "object" && !("id" in job)) return { job: { unique: job.unique } };
  const text = typeof job === "object" ? job.id : job;
  const [, id, partition] = /^(\d+)(?:#(\d+))?$/.exec(text) ?? [];
  if (!id) throw new TypeError(`${inspect(job)} names no job; give what send has returned, its id, or { unique: key }`);
  return { job: { id: BigInt(id) }, partition: partition ? Number(partition) : undefined };
}

/** Such as `21`, or `21#1` in a queue with partitions. */
export function idText({ id, partition }: { id: number | bigint; partition?: number }): string {
  return partition === undefined ? `${id}` : `${id}#${partition}`;
}
