// Many sends and many waits, the outbox, queues, dates, and the node for tests.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { api, declarePartitions, fixture, PATIENCE_MS, program, project, recorder, until, WAIT } from "./setup.mjs";

function readId(id) {
  const [, stream, number, floor] = /^trine:seq:([0-9a-f]{16}):([0-9a-f]{12}):([0-9a-f]{12}):[0-9a-f]{8}$/.exec(id) ?? assert.fail(id);
  return { stream, number: Number.parseInt(number, 16), floor: Number.parseInt(floor, 16) };
}

describe("jobs", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("get made-up ids whose floor is the oldest open send, and keep them in a repetition", async (t) => {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    const proxy = await recorder(({ body }) => body.body?.text.includes("held") && released.then(() => undefined));
    const note = fixture(t, { urls: proxy.url, deadline: PATIENCE_MS }).task("note");
    const idsOf = (word) => proxy.to("queue/send").filter(({ body }) => body.body.text.includes(word));
    const held = note.send("held");
    await until(() => idsOf("held").length > 1);
    await note.send("beside");
    await note.send("own", { dedupId: "mine" });
    release();
    await held;
    assert.equal(new Set(idsOf("held").map(({ body }) => body.dedup_id)).size, 1);
    const [first, second] = ["held", "beside"].map((word) => readId(idsOf(word)[0].body.dedup_id));
    assert.deepEqual([first.number, second], [0, { stream: first.stream, number: 1, floor: 0 }]);
    assert.equal(idsOf("own")[0].body.dedup_id, "mine");
  });

  test("get their ids only when they are sent, so that the node can forget the earlier ones", async (t) => {
    const proxy = await recorder();
    const note = fixture(t, { urls: proxy.url, deadline: PATIENCE_MS }).task("note");
    await note.sendMany(Array(600).keys());
    for (const { body } of proxy.to("queue/send-batch")) {
      const { number, floor } = readId(body.dedup_id);
      assert.equal(floor, number);
    }
    // The sends that are aborted before they are sent must use up no number.
    const stop = new AbortController();
    const sends = Array.from({ length: 300 }, (_, n) => note.send(n, { signal: n < 128 ? undefined : stop.signal }));
    const last = note.send("last");
    stop.abort();
    await Promise.allSettled([...sends, last]);
    const lastBatches = proxy.to("queue/send-batch").filter(({ body }) => [128, 1].includes(body.messages.length));
    const numbers = lastBatches.map(({ body }) => readId(body.dedup_id).number);
    assert.equal(Math.max(...numbers) - Math.min(...numbers), 128);
  });

  test("are awaited on few connections, and no wait starves", async (t) => {
    const [proxy, clock] = [await recorder(), stoppedClock()];
    const { trine, queue, task, work } = fixture(t, { urls: proxy.url, clock });
    await declarePartitions(trine, queue, 12);
    const echo = task("echo", (job) => (job.data === "bad" ? assert.fail("broken") : job.data), { attempts: 1 });
    const stop = new AbortController();
    const late = await echo.sendMany(Array(300).keys(), { delay: 3_600_000 });
    const waits = Promise.allSettled(late.map((job) => echo.result(job, { timeout: Infinity, signal: stop.signal })));
    const [good, bad] = await echo.sendMany(["good", "bad"]);
    await echo.send("keyed", { unique: "u", delay: 3_600_000 });
    const keyed = echo.result({ unique: "u" }, WAIT);
    const brief = echo.result(good, { timeout: 50 });
    clock.advance(50);
    await assert.rejects(brief, api.TimeoutError);
    await until(() => proxy.to("queue/result").some(({ body, isAnswered }) => body.job.unique && isAnswered));
    const results = [echo.result(good, WAIT), keyed, echo.result(bad, WAIT).catch((error) => error.state)];
    work();
    await echo.runNow({ unique: "u" });
    assert.deepEqual(await Promise.all(results), ["good", "keyed", "dead"]);
    // There are 16 waits and 8 pollers. The rest is for the worker, and for the results that are fetched.
    assert(proxy.mostOpen < 50, `${proxy.mostOpen} requests at a time`);
    stop.abort();
    for (const { reason } of await waits) assert.equal(reason, stop.signal.reason);
  });

  test("become rows of the outbox, whose options are those of a send", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const statements = [];
    const connection = { query: async (text, values) => statements.push({ text, values }) };
    const echo = task("echo", (job) => [job.data, job.key, job.maxAttempts], { attempts: 3 });
    await echo.sendTx(connection, 7, { key: "k", unique: "u" });
    const [{ text, values }] = statements;
    assert.equal(text, "INSERT INTO trine_outbox (queue, body, options) VALUES ($1, $2, $3::text::jsonb)");
    const options = JSON.parse(values[2]);
    assert.deepEqual([values[0], options], [queue, { key: "k", max_deliveries: 3, unique: { key: "u" }, keep_ms: 600_000 }]);
    const { id } = await trine.request("queue/send", { queue, body: { text: values[1] }, ...options });
    work();
    assert.deepEqual(await echo.result(`${id}`, WAIT), [7, "k", 3]);

    await echo.sendManyTx(connection, Array(1_001).keys(), { dedupId: "import" });
    assert.equal(JSON.parse(statements[2].values[2]).dedup_id, "import:1000");
    await assert.rejects(echo.sendManyTx(connection, [1, "x".repeat(1 << 20)]), { code: "TooLarge" });
    await assert.rejects(echo.sendTx(connection, 1, { ifToken: { lock: "a", token: 1n } }), /no option 'ifToken'/);
    await assert.rejects(echo.sendTx({}, 1), /query\(text, values\)/);
    const tooLong = "é".repeat(129);
    for (const name of ["key", "tenant", "unique", "dedupId"]) {
      await assert.rejects(echo.sendTx(connection, 1, { [name]: tooLong }), { code: "TooLarge" });
      await assert.rejects(echo.sendTx(connection, 1, { [name]: 7 }), TypeError);
      await assert.rejects(echo.sendTx(connection, 1, { [name]: "a\0" }), /zero byte/);
    }
    await assert.rejects(echo.sendTx(connection, 1, { headers: { a: "x".repeat(5_000) } }), { code: "TooLarge" });
    await assert.rejects(echo.sendTx(connection, 1, { headers: { a: 7 } }), TypeError);
    await assert.rejects(echo.sendTx({ ...connection, idleCount: 0, totalCount: 0 }, 1), /pool/);
    assert.equal(statements.length, 3);
  });

  test("get signals through rows of the outbox", async (t) => {
    const { queue, task } = fixture(t);
    const rows = [];
    const connection = { query: async (_, values) => rows.push(values) };
    const order = task("order", (job) => job.wait("paid"));
    await order.signalTx(connection, { unique: "u" }, "paid", { cents: 5 });
    await order.signalTx(connection, { unique: "u" }, "paid");
    await assert.rejects(order.signalTx(connection, "21", "paid"), /unique: key/);
    await assert.rejects(order.signalTx(connection, { unique: "u" }, ""), /needs a name/);
    await assert.rejects(order.signalTx(connection, { unique: "u" }, "a\0"), /zero byte/);
    await order.signalTx({ query: async () => {} }, { unique: "u" }, "paid", "x".repeat((1 << 20) - 2));
    await assert.rejects(order.signalTx(connection, { unique: "u" }, "paid", "x".repeat(1 << 20)), { code: "TooLarge" });
    const options = '{"signal":{"unique":"u","name":"paid"}}';
    assert.deepEqual(rows, [
      [queue, '{"cents":5}', options],
      [queue, "null", options],
    ]);
  });

  test("are counted, paused, listed when dead, and retried", async (t) => {
    const { trine, queue: name, task, work } = fixture(t);
    await declarePartitions(trine, name, 2);
    const queue = trine.queue(name);
    const [fails, other] = ["fails", "other"].map((name) => task(name, () => assert.fail("no luck"), { attempts: 1 }));
    await queue.pause();
    work();
    const sent = await fails.sendMany(Array(120).keys());
    await other.send({ n: 1 });
    assert.deepEqual(await queue.counts(), { waiting: 121, delayed: 0, retrying: 0, running: 0, dead: 0, paused: true });
    await queue.resume();
    await until(async () => (await queue.counts()).dead === 121);
    await queue.pause();

    const failed = [];
    for await (const job of queue.failed({ task: "fails" })) failed.push(job);
    assert.deepEqual(
      failed.sort((a, b) => a.data - b.data).map(({ id, name }) => [id, name]),
      sent.map(({ id }) => [id, "fails"]),
    );
    assert.match(failed[0].reason, /no luck/);
    assert.deepEqual([await queue.retry(failed[0]), await queue.retry(failed[0])], [true, false]);
    await assert.rejects(queue.retry({}), /names no job/);
    assert.deepEqual([await queue.retryFailed({ task: "fails" }), await queue.retryFailed()], [119, 1]);
  });

  test("have dates that toDate reads, also from Python", () => {
    const texts = ["2026-02-03T11:00:00.000Z", "2026-02-03T12:00:00+01:00[Europe/Berlin]", "2026-02-03T11:00:00.000001+00:00[UTC]"];
    for (const value of [...texts, { $trine: "datetime", value: texts[1] }]) assert.equal(api.toDate(value).toISOString(), texts[0]);
    assert.throws(() => api.toDate("soon"), /is no date/);
  });

  test("run on a node for tests, whose clock moves", async () => {
    const { startNode } = createRequire(join(project, "index.js"))("trine/testing");
    await assert.rejects(startNode({ program: join(project, "missing") }), /does not start.*TRINE_BIN/);
    await assert.rejects(startNode({ program: "false" }), /has ended with 1/);
    const node = await startNode({ program });
    const note = node.client().task("note");
    const job = await note.send(undefined, { delay: 86_400_000 });
    await node.advance(86_400_000);
    assert.equal((await note.state(job)).state, "waiting");
    await node.stop();
    await assert.rejects(fetch(node.url));
  });
});
