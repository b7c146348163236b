// The command `load`: many concurrent callers, which record what they do for protocol/conformance/load.py.

import { openSync, writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { LostError, TimeoutError, TrineError } from "trine";

/** A reader that keeps finding the same version records it only this often. */
const SAME_READ_US = 100_000;

/** The clock that all processes of the machine share. */
const nowUs = () => Number(process.hrtime.bigint() / 1000n);

/** Throws an error that is not one of a call. */
function outcomeOf(error) {
  if (error instanceof TrineError) return error.outcome === "unknown" ? "unknown" : "rejected";
  if (error instanceof LostError || error instanceof TimeoutError) return "unknown";
  throw error;
}

class Load {
  #count = 0;
  /** By key: the last read, and when one was last recorded. */
  #reads = new Map();

  constructor(trine, plan) {
    this.trine = trine;
    this.plan = plan;
    this.history = openSync(plan.history, "wx");
    const run = (job) => this.note("ran", { tag: JSON.parse(job.data), id: Number(job.id) });
    this.task = trine.task("tagged", { queue: plan.queue }, run);
  }

  note(event, fields) {
    writeSync(this.history, `${JSON.stringify({ at: nowUs(), event, ...fields })}\n`);
  }

  nextTag() {
    return [this.plan.number, this.#count++];
  }

  async send() {
    const tag = this.nextTag();
    try {
      const { id } = await this.task.send(JSON.stringify(tag));
      this.note("sent", { tag, outcome: "done", id: Number(id) });
    } catch (error) {
      this.note("sent", { tag, outcome: outcomeOf(error) });
    }
  }

  async write(key) {
    const tag = this.nextTag();
    this.note("writing", { key, tag });
    try {
      this.note("wrote", { key, tag, outcome: "done", version: await this.trine.cache.set(`load-${key}`, tag) });
    } catch (error) {
      this.note("wrote", { key, tag, outcome: outcomeOf(error) });
    }
  }

  /** Of the reads that find one version, the first proves most about later reads, and the last is the likeliest to be stale. */
  async read(key) {
    const asked = nowUs();
    const entry = await this.trine.near.entry(`load-${key}`);
    const read = { at: nowUs(), key, tag: entry?.value ?? null, version: entry?.version, asked };
    const { last, notedAt = 0 } = this.#reads.get(key) ?? {};
    const hasChanged = last?.version !== read.version;
    const isDue = hasChanged || read.at - notedAt > SAME_READ_US;
    if (last && hasChanged) this.note("read", last);
    if (isDue) this.note("read", read);
    this.#reads.set(key, { last: read, notedAt: isDue ? read.at : notedAt });
  }

  /** The process may be frozen while it holds the lock, so a hold counts at most until the lease can have ended. */
  hold(lock) {
    const { number, lease_ms } = this.plan;
    const asked = nowUs();
    const holder = async (token) => {
      const at = nowUs();
      await sleep(2);
      const until = Math.min(nowUs(), asked + lease_ms * 1000);
      this.note("held", { at, lock, worker: number, token: Number(token), asked, until });
    };
    return this.trine.withLock(`load-${lock}`, holder, { lease: lease_ms, wait: lease_ms });
  }
}

/** Ends after `stopped`, when each call has its outcome. The worker goes on. */
export async function load(trine, plan, stopped) {
  const load = new Load(trine, plan);
  trine.worker({ concurrency: plan.senders });
  let isStopped = false;
  stopped.then(() => {
    isStopped = true;
  });
  async function repeat(pauseMs, call) {
    for (; !isStopped; await sleep(pauseMs)) await call().catch(outcomeOf);
  }
  const numbers = (count) => [...Array(count).keys()];
  await Promise.all([
    ...numbers(plan.senders).map(() => repeat(plan.pause_ms, () => load.send())),
    ...plan.written_keys.map((key) => repeat(plan.pause_ms, () => load.write(key))),
    ...numbers(plan.keys).map((key) => repeat(plan.read_pause_ms, () => load.read(key))),
    ...numbers(plan.locks).map((lock) => repeat(plan.pause_ms, () => load.hold(lock))),
  ]);
  return trine.near.stats.hits;
}
