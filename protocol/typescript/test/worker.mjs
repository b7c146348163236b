// Timeouts, signals, parameters and traces.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import {
  api,
  declarePartitions,
  fixture,
  PATIENCE_MS,
  project,
  recorder,
  standIn,
  start,
  TESTS_AT_ONCE,
  until,
  url,
  WAIT,
} from "./setup.mjs";

const internal = (name) => createRequire(import.meta.url)(join(project, `node_modules/trine/dist/cjs/${name}.js`));
const never = () => new Promise(() => {});

const PROGRAM = `const trine = new (require("trine").Trine)();
const queue = process.argv[2];
trine.task("spin", { queue, timeout: 100 }, async () => { for (await null; ; ); });
trine.task("native", { queue, timeout: 100 }, () => require("node:fs").readFileSync(0));
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const outsideJobs = new (require("node:async_hooks").AsyncResource)("program");
let endBrief;
trine.task("brief", { queue, keep: 600_000, timeout: 3_000 }, () => new Promise((end) => (endBrief = end)));
trine.task("hung", { queue, timeout: 3_000 }, () => new Promise(() => {}));
trine.task("compute", { queue, keep: 600_000 }, async () => {
  console.log("started");
  await new Promise(setImmediate);
  // Long enough for both threads to find the timeout of "brief" expired.
  block(10_500);
  // Other code gets the loop before the background thread hears that the block has ended.
  outsideJobs.runInAsyncScope(() => block(600));
  setTimeout(endBrief, 1);
});
trine.task("other", { queue }, () => new Promise(() => console.log("started")));
const { readSync, writeSync } = require("node:fs");
function blockUntilInput(job) {
  writeSync(1, "blocks " + job.id + "\\n");
  readSync(0, Buffer.alloc(1));
}
trine.task("block", { queue, keep: 600_000 }, blockUntilInput);
trine.task("blockLater", { queue, keep: 600_000 }, (job) => new Promise(setImmediate).then(() => blockUntilInput(job)));
trine.task("overrun", { queue, timeout: 100 }, blockUntilInput);
const finishers = [];
trine.task("long", { queue, keep: 600_000 }, () => new Promise((finish) => finishers.push(finish) && console.log("started")));
trine.task("finish", { queue, keep: 600_000 }, () => finishers.forEach((finish) => finish()));
trine.worker({ concurrency: 3, grace: 3_600_000, ...JSON.parse(process.argv[3] ?? "{}") });
setInterval(() => {}, 1_000);
`;
writeFileSync(join(project, "program.cjs"), PROGRAM);

/** Sends a job with one attempt to an empty queue, as if blocked event loops had restarted it so often. */
async function sendRestarted(trine, task, restarts) {
  const { queue } = task;
  const job = await task.send(undefined, { attempts: 1 });
  const { receipt } = await until(async () => (await trine.request("queue/receive", { queue, visibility_ms: 600_000 })).messages[0]);
  const storeRestart = (_, i) => trine.request("queue/step", { queue, receipt, name: `trine:restart:${i + 1}`, result: { json: 0 } });
  await Promise.all(Array.from({ length: restarts }, storeRestart));
  await trine.request("queue/snooze", { queue, receipt, delay_ms: 0 });
  return job;
}

describe("a worker", { concurrency: TESTS_AT_ONCE, timeout: 3 * PATIENCE_MS }, () => {
  test("fails a job at its timeout, whether the handler throws, returns, hangs or computes, and frees its slot", async (t) => {
    const { task, work } = fixture(t);
    const ends = { throws: (signal) => signal.throwIfAborted(), returns: () => {}, hangs: never };
    function handler({ data, signal }) {
      while (data === "computes") signal.throwIfAborted();
      return once(signal, "abort").then(() => ends[data](signal));
    }
    const slow = task("slow", handler, { timeout: 50, attempts: 1 });
    const events = work({ concurrency: 1 });
    for (const job of await slow.sendMany(["hangs", "throws", "returns", "computes"])) {
      await assert.rejects(slow.result(job, WAIT), /dead: TimeoutError: the task took longer than 50 ms/);
    }
    await until(() => events.failed.length === 4);
    assert(events.failed.every(([, error]) => error instanceof api.TimeoutError));
  });

  test("fails a job that blocks the event loop past its timeout, and restarts no other", async (t) => {
    const { queue, task } = fixture(t);
    const worker = start(process.execPath, ["program.cjs", queue], { TRINE_URLS: url });
    t.after(() => worker.kill("SIGKILL"));
    const [overrun, long] = [task("overrun"), task("long")];
    const healthy = await long.send(undefined, { attempts: 1 });
    await until(() => worker.lines.length);
    const blocker = await overrun.send(undefined, { attempts: 1 });
    await assert.rejects(overrun.result(blocker, WAIT), /TimeoutError/);
    await until(() => /has timed out and still blocks the event loop/.test(worker.log));
    worker.stdin.write("x");
    await task("finish").send();
    await until(async () => worker.lines.length > 2 || (await long.state(healthy)).state === "done");
    assert.deepEqual(worker.lines, ["started", `blocks ${blocker.id}`]);
  });

  test("gives its running jobs back before a blocked event loop ends it, but not the same job for ever", async (t) => {
    const { trine, queue, task } = fixture(t);
    const receive = async () => (await trine.request("queue/receive", { queue, visibility_ms: 600_000 })).messages[0];
    const other = task("other");
    const restarted = await sendRestarted(trine, other, 20);
    const fresh = await other.send(undefined, { attempts: 1 });
    const worker = start(process.execPath, ["program.cjs", queue, '{"exitIfBlocked": 1000}'], { TRINE_URLS: url });
    t.after(() => worker.kill("SIGKILL"));
    await until(() => worker.lines.length === 2);
    await task("spin").send(undefined, { attempts: 1 });
    await until(() => worker.exitCode ?? worker.signalCode);
    await until(async () => (await trine.queue(queue).counts()).running === 0);
    assert.match(`${(await other.state(restarted)).reason}`, /^WorkerLost: .* blocks the event loop/);
    const back = await until(receive);
    const { steps } = await trine.request("queue/steps", { queue, receipt: back.receipt });
    assert.deepEqual([`${back.id}`, back.attempt, steps.map(({ name }) => name)], [fresh.id, 1, ["trine:restart:1"]]);
  });

  test("gives back the jobs that a blocked event loop cannot start, and runs each once when it turns again", async (t) => {
    const { trine, queue, task } = fixture(t);
    const block = task("block");
    const jobs = await block.sendMany([1, 2, 3], { attempts: 1 });
    const proxy = await recorder();
    const worker = start(process.execPath, ["program.cjs", queue, '{"concurrency": 8}'], { TRINE_URLS: proxy.url });
    t.after(() => worker.kill("SIGKILL"));
    await until(() => worker.lines.length);
    // The worker has free slots, so this holds only once it has stopped asking for jobs.
    await until(async () => proxy.open.size === 0 && (await trine.queue(queue).counts()).waiting === 2);
    worker.stdin.end();
    for (const job of jobs) await block.result(job, WAIT);
    worker.kill("SIGKILL");
    await until(() => worker.stdout.readableEnded);
    assert.deepEqual(worker.lines.sort(), jobs.map(({ id }) => `blocks ${id}`).sort());
  });

  test("starts a job although the event loop turns only between long blocks", async (t) => {
    const { queue, task } = fixture(t);
    const finish = task("finish");
    const job = await finish.send();
    // The next block begins right after the messages to the background thread have left, so each delivery arrives during one.
    const busy = `const { Outbox } = require("./node_modules/trine/dist/cjs/messages.js");
      const { flush } = Outbox.prototype;
      Outbox.prototype.flush = function () {
        flush.call(this);
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_800);
      };
      require("./program.cjs");`;
    const worker = start(process.execPath, ["-e", busy, "busy", queue], { TRINE_URLS: url });
    t.after(() => worker.kill("SIGKILL"));
    await finish.result(job, WAIT);
  });

  for (const [name, end] of [
    ["spin", { exitCode: 1, signalCode: null }],
    ["native", { exitCode: null, signalCode: "SIGKILL" }],
  ]) {
    test(`ends the process if a job that has timed out goes on blocking the event loop: ${name}`, async (t) => {
      const { queue, task } = fixture(t);
      const worker = start(process.execPath, ["program.cjs", queue, '{"exitIfBlocked": 1000}'], { TRINE_URLS: url });
      t.after(() => worker.kill("SIGKILL"));
      await task(name).send(undefined, { attempts: 1 });
      await until(() => worker.exitCode ?? worker.signalCode);
      assert.deepEqual({ exitCode: worker.exitCode, signalCode: worker.signalCode }, end);
      await until(() => /so the process ends/.test(worker.log));
    });
  }

  test("stops the timeouts of other jobs while one blocks the event loop", async (t) => {
    const { queue, task } = fixture(t);
    const [brief, hung, compute] = [task("brief"), task("hung"), task("compute")];
    const sound = await brief.send(undefined, { attempts: 1 });
    const late = await hung.send(undefined, { attempts: 1 });
    const long = await compute.send();
    const worker = start(process.execPath, ["program.cjs", queue], { TRINE_URLS: url });
    t.after(() => worker.kill("SIGKILL"));
    await brief.result(sound, WAIT);
    await compute.result(long, WAIT);
    await assert.rejects(hung.result(late, WAIT), /TimeoutError/);
    assert.deepEqual(worker.lines, ["started"]);
  });

  test("gives back the neighbours of a job that blocks without a timeout, later after many restarts", async (t) => {
    const { trine, queue, task } = fixture(t);
    const [other, block] = [task("other"), task("blockLater")];
    await sendRestarted(trine, other, 19);
    const blocker = await block.send(undefined, { attempts: 1 });
    await other.send(undefined, { attempts: 1 });
    const impatient = `const thread = require("./node_modules/trine/dist/cjs/thread-source.js");
      thread.source = thread.source.replace("STUCK_TICKS = 3600", "STUCK_TICKS = 20");
      require("./program.cjs");`;
    const proxy = await recorder();
    const worker = start(process.execPath, ["-e", impatient, "impatient", queue], { TRINE_URLS: proxy.url });
    t.after(() => worker.kill("SIGKILL"));
    await until(async () => worker.lines.length === 3 && (await trine.queue(queue).counts()).running === 1);
    assert.deepEqual(new Set(proxy.to("queue/snooze").map(({ body }) => body.delay_ms)), new Set([0, 3_600_000]));
    worker.stdin.end();
    await block.result(blocker, WAIT);
    assert.equal(worker.lines.filter((line) => line.startsWith("blocks")).length, 1);
  });

  test("restarts no job for a block that is as long as one that has ended", (t) => {
    const { Watchdog, TICK_MS } = internal("watchdog");
    const evictJobs = t.mock.fn();
    const watchdog = new Watchdog({ ping() {}, withdrawJobs: () => false, evictJobs });
    const evictions = [10, 10, 21, 21, 43].map((minutes, job) => {
      for (let ms = 0; ms < minutes * 60_000; ms += TICK_MS) watchdog.tick(job);
      return evictJobs.mock.callCount();
    });
    assert.deepEqual(evictions, [0, 0, 1, 1, 2]);
  });

  test("shows a handler the key, the tenant and the headers of its job", async (t) => {
    const { task, work } = fixture(t);
    const show = task("show", ({ key, tenant, headers }) => ({ key, tenant, headers }));
    work();
    for (const options of [{ headers: {} }, { key: "k", tenant: "t", headers: { h: "1" } }]) {
      assert.deepEqual(await show.result(await show.send(undefined, options), WAIT), options);
    }
  });

  test("tells a handler that outlives its attempt of its lock's end, and lets the lease run out", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const held = [];
    const deaf = (lock, lease) => trine.withLock(lock, (_, signal) => new Promise((leave) => held.push({ signal, leave })), { lease });
    let late;
    const slow = task("slow", async () => {
      await Promise.allSettled([deaf(queue, 600_000), deaf(`${queue}brief`, 4_000)]);
      late = await trine.withLock(`${queue}late`, () => "held").catch((error) => error);
    });
    work();
    const job = await slow.send();
    await until(() => held.length === 2);
    await slow.cancel(job);
    await until(() => held.every(({ signal }) => signal.aborted));
    await trine.withLock(`${queue}brief`, () => {}, { wait: PATIENCE_MS });
    await assert.rejects(trine.withLock(queue, assert.fail, { wait: 0 }), { code: "LockHeld" });
    for (const { leave } of held) leave();
    await trine.withLock(queue, () => {}, { wait: PATIENCE_MS });
    assert((await until(() => late)) instanceof api.LostError);
  });

  test("runs a unique job once more for the sends that come while it runs", async (t) => {
    const { queue, task, work } = fixture(t);
    const [unique, runs] = [{ key: queue, again: true }, []];
    const sync = task("sync", (job) => new Promise((end) => runs.push(() => end(job.data))));
    work();
    const first = await sync.send(1, { unique });
    await until(() => runs.length);
    const rerun = await sync.send(2, { unique });
    assert.deepEqual([rerun.duplicate, await sync.send(3, { unique })], [false, { id: rerun.id, duplicate: true }]);
    assert.equal((await sync.state(rerun)).state, "delayed");
    runs[0]();
    (await until(() => runs[1]))();
    assert.deepEqual([await sync.result(first, WAIT), await sync.result(rerun, WAIT)], [1, 2]);
    await assert.rejects(sync.send(4, { unique: { key: queue, agian: true } }), /agian/);
  });

  test("gives its jobs back at a second signal, and ends a process that would stay", async (t) => {
    const { queue, task } = fixture(t);
    const worker = start(process.execPath, ["program.cjs", queue], { TRINE_URLS: url });
    const other = task("other");
    const job = await other.send(undefined, { attempts: 1 });
    await until(() => worker.lines.length);
    for (const signal of ["SIGTERM", "SIGINT"]) worker.kill(signal);
    await until(() => worker.exitCode !== null);
    assert.deepEqual([worker.exitCode, (await other.state(job)).state], [0, "waiting"]);
  });

  test("rejects a result that cannot be stored", async (t) => {
    const { task, work } = fixture(t);
    const [large, odd] = [task("large", () => "x".repeat(2 << 20)), task("odd", () => Number.NaN)];
    const events = work();
    await assert.rejects(large.result(await large.send(), WAIT), /dead: the result cannot be stored/);
    await assert.rejects(odd.result(await odd.send(), WAIT), /dead: the result cannot be stored/);
    assert.deepEqual(events.completed, []);
  });

  test("flags such a result, so that its caller compensates nothing", async (t) => {
    const proxy = await recorder();
    const { task, work } = fixture(t, { urls: proxy.url });
    const odd = task("odd", () => Number.NaN);
    work();
    await assert.rejects(odd.result(await odd.send(), WAIT), /dead: the result cannot be stored/);
    const flags = proxy.to("queue/nack").map(({ body }) => body.result_not_stored);
    // A slow try is joined by another, so each report may come more than once.
    assert.deepEqual([...new Set(flags)], [true]);
  });

  test("rejects a result on which a node would hang up", async (t) => {
    const { task, work } = fixture(t, { urls: await standIn((_, { headers }) => headers["content-length"] > 4 << 20 && "hang up") });
    const huge = task("huge", () => "x".repeat(4 << 20));
    work();
    await assert.rejects(huge.result(await huge.send(), WAIT), /dead: the result cannot be stored: TooLarge/);
  });

  test("names each job whose end no node has taken before the worker closes", async (t) => {
    const { task, work } = fixture(t, { urls: await standIn((path) => path.startsWith("/v1/queue/ack") && "hang up") });
    let hasRun;
    const job = await task("note", () => (hasRun = true)).send();
    const { worker, error } = work({ grace: 0, visibility: 600_000 });
    await until(() => hasRun);
    await worker.close();
    assert.match(error.join("\n"), new RegExp(`job ${job.id} of .* may run again`));
  });

  test("works in a queue that no task names, and lets a job of any partition guard a send to that queue", async (t) => {
    const { trine, queue, task } = fixture(t);
    await declarePartitions(trine, queue, 8);
    const [split, other] = [task("split", undefined, { attempts: 1 }), fixture(t)];
    other.task("split", async (job) => (job.data ? (await split.send(false, { ifDelivery: job })).id : "child"));
    other.work({ queues: [queue] });
    for (const job of await split.sendMany(Array(24).fill(true)))
      assert.equal(await split.result(await split.result(job, WAIT), WAIT), "child");
  });

  test("snoozes without using an attempt, and shows progress", async (t) => {
    const clock = stoppedClock();
    const { task, work } = fixture(t, { clock });
    const busy = task("busy", async (job) => {
      await job.updateProgress({ attempt: job.attempt });
      throw new api.Snooze(86_400_000);
    });
    work();
    const job = await busy.send(undefined, { attempts: 1 });
    await until(async () => (await busy.state(job)).state === "delayed");
    assert.deepEqual((await busy.state(job)).progress, { attempt: 1 });
    const waiting = busy.result(job, { timeout: 1 });
    clock.advance(1);
    await assert.rejects(waiting, api.TimeoutError);
  });

  test("names the arguments of another language by params", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const [named, plain] = [task("named", (job) => job.data, { params: ["name", "times"] }), task("plain", (job) => job.data)];
    await named.send({ name: "Ann" });
    const { messages } = await trine.request("queue/receive", { queue, encoding: "json", visibility_ms: 600_000 });
    assert.deepEqual(messages[0].body.json, { task: "named", args: [], kwargs: { name: "Ann" } });
    const { declined } = work();
    const send = async (task, args = ["Ann"]) => {
      const body = { json: { task, args, kwargs: { times: 2 } } };
      return `${(await trine.request("queue/send", { queue, body, max_deliveries: 1 })).id}`;
    };
    assert.deepEqual(await named.result(await send("named"), WAIT), { name: "Ann", times: 2 });
    assert.deepEqual(await plain.result(await send("plain", []), WAIT), { times: 2 });
    await send("plain");
    const [, reason] = await until(() => declined[0]);
    assert.match(reason, /^unknown field 'times' in a job of task 'plain': .* params/);
  });

  test("runs a schedule, and runs each attempt inside the tracer's span", async (t) => {
    const [span, ends] = [new AsyncLocalStorage(), []];
    const tracing = {
      inject: (headers) => span.getStore() && Object.assign(headers, { traceparent: span.getStore() }),
      around: (job, run) => span.run(`${job.headers.traceparent ?? "root"}/${job.name}`, run).catch((error) => ends.push(error.message)),
    };
    const { trine, queue, task, work } = fixture(t, { tracing });
    const child = task("child", () => assert.fail(span.getStore()), { attempts: 1 });
    await task("parent", () => child.send()).schedule(queue, { cron: "@yearly" });
    work();
    await trine.request("schedule/run", { schedule: queue });
    await until(() => ends.length);
    assert.deepEqual(ends, ["root/parent/child"]);
  });
});

test("a worker that cannot store results stops taking jobs", async (t) => {
  let mayStore = false;
  const proxy = await recorder(async ({ route, body }) => {
    // Each job then sends its result alone.
    if (body.with_results?.length) return { code: "InvalidArgument", outcome: "refused", detail: "no" };
    if (route === "queue/ack") await until(() => mayStore);
    return undefined;
  });
  const { task, work } = fixture(t, { urls: proxy.url });
  const echo = task("echo", ({ data }) => data);
  const jobs = [];
  for (let count = 0; count < 5; count++) jobs.push(await echo.send(count));
  work({ concurrency: 1, visibility: 600_000 });
  await until(() => new Set(proxy.to("queue/ack").map(({ body }) => body.receipt)).size >= 2);
  assert.equal((await echo.state(jobs[4])).state, "waiting");
  mayStore = true;
  assert.deepEqual(await Promise.all(jobs.map((job) => echo.result(job, WAIT))), [0, 1, 2, 3, 4]);
});

test("names a stall at doubling intervals", () => {
  /** Looks at a queue with two slots for 20 minutes. `running` gives the id and the start of each job at a second. */
  function warningsOf(running) {
    const warnings = new Map();
    let second = 10;
    const stalls = new (internal("stalls").Stalls)(5_000, (text) => warnings.set(second, text));
    const toJob = ([id, began]) => ({ key: id, queue: "mail", ageMs: (second - began) * 1_000, name: () => ({ task: "send", id }) });
    for (; second <= 1_200; second += 5) stalls.look(Object.entries(running(second)).map(toJob), ["mail"], 2);
    return warnings;
  }
  const ofHungJobs = warningsOf(() => ({ 7: 0, 8: 10 }));
  assert.deepEqual([...ofHungJobs.keys()], [75, 140, 270, 530, 1_050]);
  assert.match(ofHungJobs.get(75), /send \(job 7, 75 s\), send \(job 8, 65 s\).*timeout/);
  assert.equal(warningsOf(() => ({ 7: 0 })).size, 0);
  const afterLongJob = warningsOf((second) => (second < 50 ? { 7: 0, 8: 0 } : { 7: 0, 9: 50 }));
  assert.deepEqual([...afterLongJob.keys()], [555, 1_060]);
});
