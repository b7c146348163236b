// What a worker tells people: its place in the list of workers, the tracebacks of its attempts, and spans.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { declarePartitions, fixture, PATIENCE_MS, recorder, source, until, url, WAIT } from "./setup.mjs";

const ANNOUNCE = "job/announce-worker";
const OWN_NAME = new RegExp(`-${process.pid}-`);

describe("the history", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("lists a worker with its oldest jobs until it stops", async (t) => {
    const proxy = await recorder();
    const { trine, queue, task, work } = fixture(t, { urls: proxy.url });
    const list = async () => (await trine.request("job/workers", { queue })).workers;
    await declarePartitions(trine, queue, 3);
    const finishes = [];
    const slow = task("slow", () => new Promise((resolve) => finishes.push(resolve)), { keep: undefined });
    const { worker } = work({ concurrency: 120, queues: [queue, `${queue}.idle`] });
    const [id, partition] = (await slow.send()).id.split("#");
    await until(() => finishes.length);
    await slow.sendMany(Array(110).keys());
    await until(() => finishes.length === 111);

    const listed = await until(async () => (await list()).find(({ running }) => running.length === 100));
    const { version } = JSON.parse(readFileSync(`${source}/package.json`));
    assert.match(listed.name, OWN_NAME);
    assert.deepEqual([listed.version, listed.queues, listed.concurrency], [`typescript ${version}`, [queue, `${queue}.idle`], 240]);
    const [oldest] = listed.running;
    assert.deepEqual([oldest.queue, String(oldest.id), oldest.task], [`${queue}#${partition}`, id, "slow"]);
    for (const finish of finishes) finish();
    await worker.close();
    await until(() => proxy.to(ANNOUNCE).some(({ body, isAnswered }) => body.stopped && isAnswered));
    assert.deepEqual(await list(), []);
  });

  test("lists a worker through the next node if the first fails", async (t) => {
    const failing = await recorder(({ route }) => route === ANNOUNCE && 502);
    const { trine, queue, task, work } = fixture(t, { urls: [failing.url, url] });
    task("idle", () => {});
    work();
    await until(async () => (await trine.request("job/workers", { queue })).workers.length);
  });

  for (const [what, fault] of Object.entries({ refused: 404, "never answered": new Promise(() => {}) })) {
    test(`lets a worker run and stop quietly if its announcements are ${what}`, async (t) => {
      const proxy = await recorder(({ route }) => route === ANNOUNCE && fault);
      const { task, work } = fixture(t, { urls: proxy.url });
      const double = task("double", ({ data }) => 2 * data);
      const { worker, error } = work({ grace: 10 * PATIENCE_MS });
      assert.equal(await double.result(await double.send(2), WAIT), 4);
      await until(() => proxy.to(ANNOUNCE).length);
      await worker.close();
      assert.deepEqual(error, []);
    });
  }

  for (const [what, result, last] of [
    ["has no JSON", { toJSON: () => assert.fail("unwritable") }, /unwritable.*history\.mjs/s],
    ["the node refuses", "x".repeat(1 << 20), /the result cannot be stored/],
  ]) {
    test(`has the worker and the traceback of a failed handler, a failed step, and a result that ${what}`, async (t) => {
      const { trine, queue, task, work } = fixture(t);
      let runs = 0;
      const handler = async (job) => {
        assert(++runs > 1, "down");
        await job.step("charge", () => assert(runs > 2, "declined"));
        return result;
      };
      const { id } = await task("order", handler, { backoff: 1 }).send();
      work();
      const attempts = await until(async () => {
        const { job } = await trine.request("job/show", { queue, id: Number(id) });
        return job?.attempts[2]?.traceback && job.attempts;
      });
      for (const [index, pattern] of [/down.*history\.mjs/s, /declined.*history\.mjs/s, last].entries()) {
        assert.match(attempts[index].traceback, pattern);
        assert.match(attempts[index].worker, OWN_NAME);
      }
    });
  }
});

describe("a tracer", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("gets spans for sends and steps, but none for a replay", async (t) => {
    const [current, begun, errors] = [new AsyncLocalStorage(), [], []];
    const tracing = {
      inject: (headers) => Object.assign(headers, { traceparent: current.getStore() }),
      aroundSpan({ name }, run) {
        begun.push(name);
        return current.run(name, run).catch((error) => errors.push(error.message));
      },
    };
    const { trine, queue, task, work } = fixture(t, { tracing });
    const handler = async (job) => {
      await job.step("reserve", () => 1);
      return job.step("charge", () => (errors.length ? [job.headers.traceparent, current.getStore()] : assert.fail("declined")));
    };
    const order = task("order", handler, { backoff: 1 });
    work();
    assert.deepEqual(await order.result(await order.send(), WAIT), ["send order", "step charge"]);
    assert.deepEqual([begun.splice(0), errors], [["send order", "step reserve", "step charge", "step charge"], ["declined"]]);
    await order.sendMany([1, 2], { delay: 600_000 });
    await assert.rejects(trine.topic(`${queue}.missing`).publishTask(order), { code: "NoSuchQueue" });
    assert.deepEqual(begun, ["send order", "send order"]);
  });

  test("neither fails nor repeats the work if it is faulty", async (t) => {
    const throwing = () => assert.fail("the tracer is down");
    for (const aroundSpan of [throwing, (_, run) => run().then(run).then(throwing)]) {
      const { task, work } = fixture(t, { tracing: { aroundSpan } });
      let charges = 0;
      const order = task("order", (job) => job.step("charge", () => ++charges), { attempts: 1 });
      work();
      assert.deepEqual([await order.result(await order.send(), WAIT), charges], [1, 1]);
    }
  });
});
