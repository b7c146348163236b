// Timeouts, steps, parameters and traces.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { api, fixture, PATIENCE_MS, project, start, until, url, WAIT } from "./setup.mjs";

const never = () => new Promise(() => {});

const PROGRAM = `const trine = new (require("trine").Trine)();
const queue = process.argv[2];
trine.task("spin", { queue, timeout: 100 }, () => { for (;;); });
trine.task("other", { queue }, () => new Promise(() => console.log("started")));
trine.worker({ concurrency: 3, grace: 3_600_000 });
setInterval(() => {}, 1_000);
`;
writeFileSync(join(project, "program.cjs"), PROGRAM);

describe("a worker", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("fails a job at its timeout, whether the handler throws, returns, hangs or computes, and frees its place", async (t) => {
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

  test("fails a job that blocks the event loop past its timeout, and gives the others back", async (t) => {
    const { trine, queue, task } = fixture(t);
    const worker = start(process.execPath, ["program.cjs", queue], { TRINE_URLS: url });
    t.after(() => worker.kill("SIGKILL"));
    const [spin, other] = [task("spin"), task("other")];
    const innocent = await other.send(undefined, { attempts: 1 });
    await until(() => worker.lines.length);
    await assert.rejects(spin.result(await spin.send(undefined, { attempts: 1 }), WAIT), /TimeoutError/);
    const back = await until(async () => (await trine.request("queue/receive", { queue })).messages[0]);
    assert.deepEqual([`${back.id}`, back.attempt], [innocent.id, 1]);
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

  test("fails an unknown task for a retry, and rejects a result that cannot be stored", async (t) => {
    const { task, work } = fixture(t);
    const [unknown, large, odd] = [task("unknown"), task("large", () => "x".repeat(2 << 20)), task("odd", () => Number.NaN)];
    const events = work();
    await assert.rejects(unknown.result(await unknown.send(undefined, { attempts: 2, backoff: 1 }), WAIT), /no task 'unknown'/);
    await until(() => events.failed.length === 2);
    await assert.rejects(large.result(await large.send(), WAIT), /dead: the result is refused/);
    await assert.rejects(odd.result(await odd.send(), WAIT), /dead: the result cannot be stored/);
    assert.deepEqual(events.completed, []);
  });

  test("suspends past catch and finally, stores the steps that run, and releases the handler's lock", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const seen = [];
    let finish;
    const slow = () => new Promise((resolve) => (finish = () => resolve(seen.push("step"))));
    const flow = task("flow", async (job) => {
      try {
        return await trine.withLock(queue, () => Promise.all([job.step("slow", slow), job.wait("go")]));
      } catch {
        seen.push("catch");
      } finally {
        seen.push("finally");
      }
    });
    work();
    const job = await flow.send(undefined, { attempts: 1 });
    await until(async () => finish && (await trine.request("queue/state", { queue, job: { id: Number(job.id) } })).steps?.length);
    finish();
    await until(async () => (await flow.state(job)).state === "delayed");
    await trine.withLock(queue, () => {}, { wait: PATIENCE_MS });
    await flow.signal(job, "go", "now");
    assert.deepEqual(await flow.result(job, WAIT), [1, "now"]);
    assert.deepEqual(seen, ["step", "finally"]);
  });

  test("counts a step's failure beside a sleep, and rejects a step that cannot be stored", async (t) => {
    const { task, work } = fixture(t);
    const both = task("both", (job) => Promise.all([job.sleep("day", 86_400_000), job.step("bad", () => assert.fail("down"))]));
    const large = task("large", (job) => job.step("large", () => "x".repeat(300_000)).catch(() => "swallowed"));
    const odd = task("odd", (job) => job.step("odd", () => new Map()).catch(() => "swallowed"));
    work();
    await assert.rejects(odd.result(await odd.send(), WAIT), /which JSON does not have/);
    await assert.rejects(both.result(await both.send(undefined, { attempts: 1 }), WAIT), /down/);
    await assert.rejects(large.result(await large.send(), WAIT), /TooLarge/);
  });

  test("snoozes without using an attempt, and shows progress", async (t) => {
    const { task, work } = fixture(t);
    const busy = task("busy", async (job) => {
      await job.updateProgress({ attempt: job.attempt });
      throw new api.Snooze(86_400_000);
    });
    work();
    const job = await busy.send(undefined, { attempts: 1 });
    await until(async () => (await busy.state(job)).state === "delayed");
    assert.deepEqual((await busy.state(job)).progress, { attempt: 1 });
    await assert.rejects(busy.result(job, { timeout: 1 }), api.TimeoutError);
  });

  test("names the arguments of another language by params", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const [named, plain] = [task("named", (job) => job.data, { params: ["name", "times"] }), task("plain", (job) => job.data)];
    await named.send({ name: "Ann" });
    const { messages } = await trine.request("queue/receive", { queue, encoding: "json", visibility_ms: 600_000 });
    assert.deepEqual(messages[0].body.json, { task: "named", args: [], kwargs: { name: "Ann" } });
    work();
    const send = async (task, args = ["Ann"]) => {
      const body = { json: { task, args, kwargs: { times: 2 } } };
      return `${(await trine.request("queue/send", { queue, body, max_deliveries: 1 })).id}`;
    };
    assert.deepEqual(await named.result(await send("named"), WAIT), { name: "Ann", times: 2 });
    assert.deepEqual(await plain.result(await send("plain", []), WAIT), { times: 2 });
    await assert.rejects(plain.result(await send("plain"), WAIT), /list them in its option 'params'/);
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
