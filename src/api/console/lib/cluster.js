// The state of the cluster, and the rates and latencies that follow from its counts. Every page asks for it, so the charts
// reach back to the opening of the console.

import { live } from "./live.js";
import { may } from "./session.js";

/** The commands of applications, without those by which the console itself looks. */
const SERVICES = {
  queue: /^(Enqueue|Submit|Dequeue|Ack|Nack|Extend|HandOff|Transact|Snooze|GiveBack)/,
  lock: /^(Acquire|Renew|Release|Fence)/,
  cache: /^(Get|Put$|PutEphemeral|SetTtl|Delete$|Add|Multi|WriteKeys)/,
};
/** Those that go through the log and wait for nothing else. */
const WRITES = /^(Enqueue|Submit|Ack|Nack|HandOff|Transact|Renew|Release)/;

export const cluster = () => live("cluster/show", { activity: may("node:metrics") }, { slot: "all", sample });

/** @param {Cluster} now @param {Cluster} before @param {number} seconds @returns {Figures} */
function sample(now, before, seconds) {
  const writes = answered(now, before, WRITES);
  const rate = (/** @type {RegExp} */ commands) => sum(answered(now, before, commands)) / seconds;
  const [found, missing] = [reads(now, before, "found"), reads(now, before, "missing")];
  return {
    found: found / seconds,
    missing: missing / seconds,
    hit_ratio: found + missing > 0 ? found / (found + missing) : undefined,
    sent: messages(now, before, "sent"),
    acknowledged: messages(now, before, "acknowledged"),
    failed: messages(now, before, "failed"),
    queue: rate(SERVICES.queue),
    lock: rate(SERVICES.lock),
    cache: rate(SERVICES.cache),
    median: quantile(writes, now.buckets_us, 0.5),
    slowest: quantile(writes, now.buckets_us, 0.99),
  };
}

const sum = (/** @type {number[]} */ numbers) => numbers.reduce((all, one) => all + one, 0);

/**
 * Messages a second. A group that has changed its leader is left out.
 * @param {Cluster} now
 * @param {Cluster} before
 * @param {"sent" | "acknowledged" | "failed"} name
 */
function messages(now, before, name) {
  return sum(
    now.groups.map(({ counts, term }, group) => {
      const old = before.groups[group];
      if (!counts || !old?.counts || old.term !== term || counts.at_ms <= old.counts.at_ms) return 0;
      return (Math.max(0, counts[name] - old.counts[name]) * 1_000) / (counts.at_ms - old.counts.at_ms);
    }),
  );
}

/**
 * The new reads of the cache. A node that has restarted is left out.
 * @param {Cluster} now
 * @param {Cluster} before
 * @param {"found" | "missing"} name
 */
function reads(now, before, name) {
  return sum(
    now.nodes.map(({ node, cache_reads, uptime_ms = 0 }) => {
      const old = before.nodes.find((it) => it.node === node);
      return cache_reads && old?.cache_reads && (old.uptime_ms ?? 0) <= uptime_ms ? cache_reads[name] - old.cache_reads[name] : 0;
    }),
  );
}

/**
 * The new answers in each bucket of latency. A node that has restarted is left out.
 * @param {Cluster} now
 * @param {Cluster} before
 * @param {RegExp} commands
 */
function answered(now, before, commands) {
  const all = [...now.buckets_us, 0].fill(0);
  for (const node of now.nodes) {
    const old = before.nodes.find((it) => it.node === node.node);
    if (!old?.requests.length || (old.uptime_ms ?? 0) > (node.uptime_ms ?? 0)) continue;
    for (const { command, buckets } of node.requests.filter((it) => commands.test(it.command))) {
      const had = old.requests.find((it) => it.command === command)?.buckets;
      for (const [at, count] of buckets.entries()) all[at] += Math.max(0, count - (had?.[at] ?? 0));
    }
  }
  return all;
}

/**
 * Interpolates within a bucket, as Prometheus does.
 * @param {number[]} buckets
 * @param {number[]} bounds
 * @param {number} share
 */
function quantile(buckets, bounds, share) {
  let left = sum(buckets) * share;
  if (left === 0) return undefined;
  for (const [at, bound] of bounds.entries()) {
    const lower = bounds[at - 1] ?? 0;
    if (left <= buckets[at]) return lower + ((bound - lower) * left) / buckets[at];
    left -= buckets[at];
  }
  return bounds[bounds.length - 1];
}
