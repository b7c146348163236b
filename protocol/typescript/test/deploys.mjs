// Jobs that a worker cannot start, and jobs that may have crashed one.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { testClock } from "./clock.cjs";
import {
  declarePartitions,
  ephemeral,
  fixture,
  internalPath,
  PATIENCE_MS,
  recorder,
  start,
  TESTS_AT_ONCE,
  until,
  url,
  WAIT,
} from "./setup.mjs";

const HOUR_MS = 3_600_000;
const ASK_INTERVAL_MS = 5_000;
const LAST_ATTEMPTS_WAIT_MS = 30_000;
// No option sets the waits of a suspect, so the tests reach into the package, and move its clock.
const require = createRequire(import.meta.url);
const suspects = require(internalPath("suspects.js"));
const { lastAttempts, suspectFlag } = suspects;
const { processClock } = require(internalPath("timers.js"));
const clock = testClock();
Object.assign(processClock, clock);

/** Moves the clock in steps. One jump might come before the wait that it is meant to end has begun. */
function advanceUntil(stepMs, ask) {
  return until(() => {
    clock.advance(stepMs);
    return ask();
  });
}

const BLOCKED_BY_SUSPECT = `const trine = new (require("trine").Trine)();
const queue = process.argv[1];
trine.task("single", { queue: process.argv[2], attempts: 1 }, () => {});
trine.task("risky", { queue }, () => {
  require("node:fs").writeSync(1, "blocks\\n");
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
});
trine.worker({ concurrency: 2 });`;

const FLOODED = `const trine = new (require("trine").Trine)();
trine.task("known", { queue: process.argv[1] }, () => {});
trine.worker();`;

describe("a worker in a deploy", { concurrency: TESTS_AT_ONCE, timeout: 3 * PATIENCE_MS }, () => {
  test("declines an unknown task or field without using an attempt, unless the task ignores unknown fields", async (t) => {
    const [old, next] = [fixture(t), fixture(t)];
    const { queue } = old;
    old.task("strict", assert.fail, { fields: ["label"] });
    old.task("lenient", (job) => job.data, { fields: ["label"], ignoreUnknownFields: true });
    old.task("plain", (job) => job.data);
    const { worker, declined, failed } = old.work();
    const define = (name) => next.task(name, (job) => job.attempt, { queue, attempts: 1 });
    const [added, strict, lenient, plain] = ["added", "strict", "lenient", "plain"].map(define);
    const data = { label: "a", dryRun: true };
    assert.deepEqual(await lenient.result(await lenient.send(data), WAIT), { label: "a" });
    assert.deepEqual(await plain.result(await plain.send(data), WAIT), data);

    const jobs = [await added.send(), await strict.send(data)];
    for (const start of ["unknown task 'added'", "unknown field 'dryRun'"]) {
      await until(() => declined.some(([, reason]) => reason.startsWith(start)));
    }
    await worker.close();
    next.work();
    assert.deepEqual([await added.result(jobs[0], WAIT), await strict.result(jobs[1], WAIT), failed], [1, 1, []]);
  });

  test("refuses to send a field that its own task does not list", async (t) => {
    const { task } = fixture(t);
    await assert.rejects(task("strict", undefined, { fields: ["label"] }).send({ lable: "a" }), /no field 'lable'/);
    assert.throws(() => task("bad", undefined, { fields: "label" }), /give a list of names/);
  });

  test("warns once of a flood of unknown tasks", async (t) => {
    const { trine, queue, task } = fixture(t);
    await task("added").sendMany(Array(30).keys());
    const child = start(process.execPath, ["-e", FLOODED, queue], { TRINE_URLS: url });
    await until(async () => (await trine.request("queue/show", { queue })).delivered >= 30);
    child.kill("SIGTERM");
    await until(() => child.exitCode !== null && child.stderr.readableEnded);
    assert.equal(child.log.match(/warning.*unknown task 'added'/g).length, 1);
  });

  test("uses no attempt of a job whose decline is refused", async (t) => {
    const { queue, task, work } = fixture(t);
    const added = task("added", (job) => job.attempt, { attempts: 1 });
    const job = await added.send();
    const proxy = await recorder(({ route }) => route === "queue/decline" && { code: "InvalidArgument", outcome: "refused", detail: "no" });
    const other = fixture(t, { urls: proxy.url });
    other.task("known", () => {}, { queue });
    const { failed, declined } = other.work({ visibility: 3_600_000 });
    await until(() => proxy.to("queue/decline").length);
    work();
    assert.equal(await added.result(job, WAIT), 1);
    assert.deepEqual([failed, declined], [[], []]);
  });

  test("tells a handler whether its attempt is the last", async (t) => {
    const { queue, task, work } = fixture(t);
    const seen = { own: [], task: [] };
    const failing = task("failing", (job) => assert.fail(`${seen[job.data].push(job.isLastAttempt)}`), { maxAttempts: 2, backoff: 1 });
    const bare = fixture(t).task("failing", undefined, { queue });
    work();
    for (const job of [await failing.send("own", { maxAttempts: 3 }), await bare.send("task")]) {
      await assert.rejects(failing.result(job, WAIT), { state: "dead" });
    }
    assert.deepEqual(seen, { own: [false, false, true], task: [false, true] });
    await assert.rejects(failing.send("own", { attempts: 1, maxAttempts: 2 }), /both mean the same/);
  });
});

// All workers of a process share their suspects, so these tests take turns.
describe("a worker with suspects", { timeout: 3 * PATIENCE_MS }, () => {
  test("keeps suspects of different queues and partitions apart", async (t) => {
    const node = await ephemeral();
    const { trine, task, work } = fixture(t, { urls: node.url });
    await declarePartitions(trine, "split", 2);
    const places = ["whole", "split#0", "split#1"];
    for (const queue of places) {
      await trine.request("queue/send", { queue, body: { json: { task: "risky" } }, max_deliveries: 2 });
      await trine.request("queue/receive", { queue, consumer: "crashed", visibility_ms: 1_000 });
    }
    await trine.request("clock/advance", { by_ms: 2_000 });

    const running = new Set();
    let release;
    const released = new Promise((resolve) => (release = resolve));
    const others = [];
    task("risky", async (job) => {
      others.push(running.size);
      running.add(job);
      await released;
      running.delete(job);
    });
    const { declined, completed } = work({ queues: ["whole", "split"] });
    await until(() => new Set(declined.map(([job]) => job.queue + job.id)).size === 2 || running.size > 1);
    release();
    await until(() => completed.length === places.length);
    assert.deepEqual(others, [0, 0, 0]);
    assert.match(declined[0][1], /^waiting for another job that may have crashed a worker/);
  });

  /** Sends jobs, and lets their first attempts time out. Without `max_deliveries`, the node knows no limit. */
  async function sendTimedOut(trine, queue, count, max_deliveries) {
    for (let i = 0; i < count; i++) await trine.request("queue/send", { queue, body: { json: { task: "risky" } }, max_deliveries });
    await trine.request("queue/receive", { queue, consumer: "crashed", visibility_ms: 100, count_max: count });
    await until(async () => (await trine.queue(queue).counts()).waiting === count);
  }

  test("keeps timed-out jobs of one queue apart if only the worker knows that it is their last attempt", async (t) => {
    for (const attempts of [2, 3]) {
      const { trine, queue, task, work } = fixture(t, { urls: (await ephemeral()).url });
      await sendTimedOut(trine, queue, 2);
      let begun = 0;
      let release;
      const released = new Promise((resolve) => (release = resolve));
      const handler = () => {
        begun++;
        return released;
      };
      task("risky", handler, { attempts });
      const { declined, completed } = work();
      await until(() => begun === 2 || (begun === 1 && declined.length > 0));
      const together = begun;
      release();
      await until(() => completed.length === 2);
      assert.equal(together, attempts === 2 ? 1 : 2);
    }
  });

  test("lets a hanging last attempt that the node has cleared keep only timed-out jobs waiting", async (t) => {
    const { trine, task, work } = fixture(t, { urls: (await ephemeral()).url });
    await sendTimedOut(trine, "hanging", 1, 2);
    await trine.request("queue/send", { queue: "other", body: { json: { task: "risky" } }, max_deliveries: 1 });
    let hanging;
    task("risky", async (job) => {
      if (job.queue !== "hanging") return;
      hanging = job;
      await once(job.signal, "abort");
    });
    work({ queues: ["hanging"], visibility: 600_000 });
    await until(() => hanging);
    const { declined, completed } = work({ queues: ["other"] });
    await until(() => declined.length > 0 || completed.length > 0);
    assert.deepEqual(completed, []);
    await trine.queue("other").pause();
    await until(async () => (await trine.queue("other").counts()).running === 0);
    await trine.request("clock/advance", { by_ms: 61_000 });
    await trine.request("queue/extend", { queue: "hanging", receipt: hanging.receipt, visibility_ms: 600_000 });
    await trine.queue("other").resume();
    await advanceUntil(ASK_INTERVAL_MS, () => completed.length > 0);
    await sendTimedOut(trine, "third", 1, 3);
    const third = work({ queues: ["third"] });
    await until(() => third.declined.length > 0 || third.completed.length > 0);
    assert.deepEqual(third.completed, []);
    assert.deepEqual([completed.length, hanging.signal.aborted], [1, false]);
  });

  /** Runs the next job of a fixture's queue, and resolves to that job and to a function that lets it end. */
  async function runGated({ task, work }, name, attempts) {
    let running;
    const handler = (job) =>
      new Promise((finish) => {
        running = { job, finish };
        job.signal.addEventListener("abort", () => finish());
      });
    task(name, handler, { attempts });
    work({ visibility: HOUR_MS });
    return until(() => running);
  }

  for (const event of ["the suspect ends", "the suspect is cleared", "the worker stops"]) {
    test(`keeps the slot of a declined last attempt until ${event}`, async (t) => {
      const bad = fixture(t, { urls: (await ephemeral()).url });
      await sendTimedOut(bad.trine, bad.queue, 1, 2);
      const suspect = await runGated(bad, "risky", 2);
      const proxy = await recorder();
      const { trine, queue, task, work } = fixture(t, { urls: proxy.url });
      const single = task("single", (job) => job.attempt, { attempts: 1 });
      const [job] = await single.sendMany([1, 2]);
      const { worker, declined } = work({ concurrency: 1, grace: HOUR_MS });
      // A free slot would take the other job at once.
      await until(async () => declined.length > 0 && (await trine.queue(queue).counts()).waiting === 2);
      assert.deepEqual([declined.length, proxy.to("queue/decline")[0].body.waits_for_suspect], [1, true]);

      if (event === "the worker stops") {
        await worker.close();
        return;
      }
      if (event === "the suspect ends") {
        suspect.finish();
      } else {
        await bad.trine.request("clock/advance", { by_ms: 600_000 });
        await bad.trine.request("queue/extend", { queue: bad.queue, receipt: suspect.job.receipt, visibility_ms: HOUR_MS });
        clock.advance(ASK_INTERVAL_MS);
      }
      assert.equal(await single.result(job, WAIT), 1);
    });
  }

  test("declines a last attempt while a suspect blocks the event loop", async (t) => {
    const { trine, queue } = fixture(t);
    await sendTimedOut(trine, queue, 1, 2);
    const singles = fixture(t).queue;
    await trine.request("queue/send", { queue: singles, body: { json: { task: "single" } } });
    // A blocked worker soon stops polling, so the proxy makes it repeat its first poll until the block has begun.
    const isPollOfSingles = ({ route, body }) => route === "queue/receive" && body.queue === singles;
    const proxy = await recorder((noted) => isPollOfSingles(noted) && !child.lines.includes("blocks") && 502);
    const child = start("node", ["-e", BLOCKED_BY_SUSPECT, queue, singles], { TRINE_URLS: proxy.url });
    t.after(() => child.kill("SIGKILL"));
    const decline = await until(() => proxy.to("queue/decline")[0]);
    assert.deepEqual([decline.body.queue, decline.body.waits_for_suspect], [singles, true]);
  });

  test("lets the next suspect wait for the report of the last one", async (t) => {
    let passReport;
    let gate;
    const proxy = await recorder(({ route }) => {
      if (!route.startsWith("queue/ack")) return undefined;
      gate ??= new Promise((resolve) => (passReport = resolve));
      return gate;
    });
    const bad = fixture(t, { urls: proxy.url });
    await sendTimedOut(bad.trine, bad.queue, 1, 2);
    const { job, finish } = await runGated(bad, "risky", 2);
    finish();
    await until(() => passReport);
    const isWaitedFor = lastAttempts.has(job);
    passReport();
    await until(() => !lastAttempts.has(job));
    assert.ok(isWaitedFor);
  });

  /** Starts a last attempt, and then a worker with one slot, which gets a suspect. Resolves when that has begun to wait. */
  async function suspectBehindLastAttempt(t, { stopsTime = false } = {}) {
    // This ends the turn of any earlier test.
    clock.advance(HOUR_MS);
    if (stopsTime) {
      const stoppedAt = clock.now();
      t.mock.method(processClock, "now", () => stoppedAt);
    }
    const [sound, bad] = [fixture(t), fixture(t)];
    await sound.trine.request("queue/send", { queue: sound.queue, body: { json: { task: "single" } } });
    const { finish } = await runGated(sound, "single", 1);
    await sendTimedOut(bad.trine, bad.queue, 1, 2);
    const risky = bad.task("risky", () => {});
    const working = bad.work({ concurrency: 1, grace: HOUR_MS });
    await until(() => suspectFlag[0] === 1 || working.completed.length > 0);
    return { ...bad, ...working, risky, finish };
  }

  test("starts a waiting suspect when the last attempts have ended", async (t) => {
    const { finish, completed } = await suspectBehindLastAttempt(t, { stopsTime: true });
    finish();
    await until(() => completed.length === 1);
  });

  test("lets a long last attempt hold up only one suspect, and not for ever", async (t) => {
    const { completed } = await suspectBehindLastAttempt(t);
    await advanceUntil(LAST_ATTEMPTS_WAIT_MS, () => completed.length === 1);
    assert.equal(lastAttempts.size, 0);
  });

  test("never starts a suspect beside a last attempt of a turn", async (t) => {
    const job = { attempt: 1, beganAsLastAttempt: true };
    t.after(() => suspects.endReport(job));
    await suspects.expectBack({ getsTurn: true }, 0);
    assert.ok(suspects.admitAtOnce(job));
    const { completed, declined } = await suspectBehindLastAttempt(t);
    await advanceUntil(LAST_ATTEMPTS_WAIT_MS, () => completed.length + declined.length > 0);
    assert.equal(completed.length, 0);
    suspects.endReport(job);
    await advanceUntil(LAST_ATTEMPTS_WAIT_MS, () => completed.length === 1);
  });

  test("learns from the background thread when a declined job returns", () => {
    const { packEvents, unpackEvents } = require(internalPath("packing.js"));
    const reported = { type: "reported", id: 1, delayMs: 8_000 };
    assert.deepEqual(unpackEvents(packEvents([reported])), [reported]);
  });

  test("gives a waiting suspect back when it stops", async (t) => {
    const { trine, queue, worker, completed } = await suspectBehindLastAttempt(t, { stopsTime: true });
    await worker.close();
    assert.deepEqual([completed, (await trine.queue(queue).counts()).waiting], [[], 1]);
  });

  test("frees the slot of a waiting suspect that is lost", async (t) => {
    const { trine, queue, risky } = await suspectBehindLastAttempt(t, { stopsTime: true });
    const { messages } = await trine.request("queue/peek", { queue, state: "in_flight" });
    await trine.request("queue/cancel", { queue, job: { id: messages[0].id } });
    await risky.result(await risky.send(), WAIT);
  });
});
