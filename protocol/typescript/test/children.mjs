// The jobs that a workflow calls or maps: what they inherit, how a map sends them, and how their results come back.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { api, declarePartitions, fixture, PATIENCE_MS, recorder, until, WAIT } from "./setup.mjs";

const ONCE = { attempts: 1 };
const UNKEPT = { keep: undefined };
const MAP = "queue/map";
const FINISH = "queue/finish-items";
const UNKNOWN = { status: 503, body: { code: "OutcomeUnknown", outcome: "unknown", detail: "no answer from the leader" } };
const numbers = (count) => [...Array(count).keys()];
const inShort = (outcomes) => outcomes.map(({ status, value, reason }) => (status === "fulfilled" ? value : reason.message));
const outcomeOf = async (flow, data, options = ONCE) => flow.result(await flow.send(data, options), WAIT);

describe("a map", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  for (const keep of [undefined, 600_000]) {
    test(`keeps each outcome in its place, for a task with a keep of ${keep}`, async (t) => {
      const { trine, queue, task, work } = fixture(t);
      await declarePartitions(trine, queue, 2);
      const results = { text: "a", list: [2n ** 63n], none: undefined };
      const ids = {};
      const handler = ({ id, data }) => {
        ids[data] = id;
        return data in results ? results[data] : assert.fail("down");
      };
      const item = task("item", handler, { keep, ...ONCE });
      const flow = task("flow", async (job) => {
        assert.deepEqual(await job.map("none", item, []), []);
        const outcomes = await job.map("all", item, new Set(["fails", ...Object.keys(results)]));
        assert(outcomes[0].reason instanceof api.JobError);
        return inShort(outcomes);
      });
      const { completed } = work();
      const [failed, text, list, none] = await outcomeOf(flow);
      assert.deepEqual([text, list, none], ["a", [2n ** 63n], null]);
      assert.match(failed, /the job of 'item' has failed: .*down/);
      assert.equal((await item.state(ids.text)).result, keep && "a");
      await until(() => completed.length === 4);
    });

    test(`makes its job dead without a compensation if a result cannot be stored, for a keep of ${keep}`, async (t) => {
      const { task, work } = fixture(t);
      const results = [new Map(), "x".repeat(1 << 20)];
      const item = task("item", ({ data }) => results[data], { keep });
      const flow = task("flow", (job) => job.map("all", item, [job.data]).catch(() => "swallowed"));
      work();
      await Promise.all(results.map((_, index) => assert.rejects(outcomeOf(flow, index), /the jobs of the map have run/)));
    });
  }

  test("sends and ends its jobs in batches, and runs each once although answers are lost", async (t) => {
    const direct = fixture(t).trine;
    const lost = new Set([MAP, FINISH]);
    const proxy = await recorder(({ route, body }) => lost.delete(route) && direct.request(route, body).then(() => UNKNOWN));
    const { task, work } = fixture(t, { urls: proxy.url });
    let [runs, encodings] = [0, 0];
    const item = task("item", ({ data }) => ++runs && -data, UNKEPT);
    const counted = numbers(300).map((n) => ({ toJSON: () => ++encodings && n + 1 }));
    const flow = task("flow", async (job) => inShort(await job.map("all", item, counted)));
    const { completed, error } = work({ concurrency: 100 });
    const expected = numbers(300).map((n) => -n - 1);
    assert.deepEqual(await outcomeOf(flow), expected);
    assert.deepEqual([runs, encodings, lost.size], [300, 300, 0]);
    assert.deepEqual([...new Set(proxy.to(MAP).map(({ body }) => body.from))], [0, 256]);
    assert(proxy.to(FINISH).some(({ body }) => body.items.length > 1));
    await until(() => completed.length === 301);
    assert.deepEqual(
      error.filter(([thrown]) => thrown instanceof api.LostError),
      [],
    );
  });

  test("takes large items and outcomes, whose pages are no steps of the handler", async (t) => {
    const { task, work } = fixture(t);
    const item = task("item", ({ data }) => data, UNKEPT);
    const texts = numbers(6).map((n) => `${n}é`.repeat(150_000));
    const flow = task("flow", async (job) => {
      assert.deepEqual(inShort(await job.map("all", item, texts)), texts);
      return job.patched("later");
    });
    work();
    assert.equal(await outcomeOf(flow), true);
  });

  test("runs no more jobs at once than it may", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const item = task("item", undefined, { queue: `${queue}.items` });
    const flow = task("flow", (job) => job.map("all", item, numbers(5), { atOnce: 2 }));
    work({ queues: [queue] });
    const job = await flow.send();
    await until(async () => (await flow.state(job)).state === "delayed");
    assert.equal((await trine.request("queue/receive", { queue: item.queue, count_max: 5 })).messages.length, 2);
  });

  test("sends nothing if it is wrong", async (t) => {
    const proxy = await recorder();
    const { trine, queue, task, work } = fixture(t, { urls: proxy.url });
    const item = task("item", () => {});
    const mistakes = [
      [/the limit is 100000/, (job) => job.map("all", item, numbers(100_001))],
      [/which JSON does not have/, (job) => job.map("all", item, [...numbers(300), new Map()])],
      [/item 300 of the map 'all' has \d+ bytes/, (job) => job.map("all", item, [...numbers(300), "x".repeat(1 << 20)])],
      [/atOnce is 0/, (job) => job.map("all", item, [1], { atOnce: 0 })],
      [/map has no option 'unique'/, (job) => job.map("all", item, [1], { unique: "key" })],
      [/is inside the step 'outer'/, (job) => job.step("outer", () => job.map("all", item, []))],
      [/would release the lock/, (job) => trine.withLock(queue, () => job.map("all", item, [1]))],
    ];
    const flow = task("flow", (job) => mistakes[job.data][1](job));
    work();
    await Promise.all(mistakes.map(([pattern], index) => assert.rejects(outcomeOf(flow, index), pattern)));
    assert.deepEqual(proxy.to(MAP), []);
  });

  test("fails the attempt if a replay has another number of items", async (t) => {
    const { task, work } = fixture(t);
    const item = task("item", () => 1, UNKEPT);
    let runs = 0;
    const flow = task("flow", (job) => job.map("all", item, numbers(++runs)).catch(() => "swallowed"));
    work();
    await assert.rejects(outcomeOf(flow), /has 2 items, but it had 1 in an earlier run: compute the items in a step/);
  });
});

describe("a child", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

  /** Sends a workflow that calls one job and maps another, and receives both. */
  async function family(t, childOptions, clientOptions) {
    const { trine, queue, task, work } = fixture(t, clientOptions);
    const child = task("child", undefined, { queue: `${queue}.children` });
    const flow = task("flow", (job) =>
      job.all([() => job.call("one", child, 1, childOptions), () => job.map("all", child, [2], childOptions)]),
    );
    work({ queues: [queue] });
    const job = await flow.send(undefined, { priority: 7, tenant: "acme", headers: { traceparent } });
    await until(async () => (await flow.state(job)).state === "delayed");
    const { messages } = await trine.request("queue/receive", { queue: child.queue, count_max: 2 });
    assert.equal(messages.length, 2);
    const states = () => Promise.all(messages.map(async ({ id }) => (await child.state(`${id}`)).state));
    const descendants = async () => (await trine.request("queue/descendants", { queue, id: Number(job.id) })).count;
    return { messages, states, descendants, cancel: () => flow.cancel(job) };
  }

  test("inherits tenant, priority and trace, and is cancelled with its parent", async (t) => {
    const { messages, states, cancel } = await family(t);
    for (const { tenant, priority, headers } of messages)
      assert.deepEqual([tenant, priority, headers.traceparent], ["acme", 7, traceparent]);
    await cancel();
    await until(async () => !(await states()).includes("running"));
  });

  test("may have a priority of 0, and be detached beside a trace that fills its headers", async (t) => {
    const many = Object.fromEntries(numbers(100).map((n) => [`h${n}`, "1"]));
    const tracing = { inject: (headers) => Object.assign(headers, many) };
    const { messages, states, descendants, cancel } = await family(t, { priority: 0, tenant: "other", detached: true }, { tracing });
    for (const { tenant, priority } of messages) assert.deepEqual([tenant, priority], ["other", 0]);
    assert.equal(await descendants(), 0);
    await cancel();
    assert.deepEqual(await states(), ["running", "running"]);
  });
});
