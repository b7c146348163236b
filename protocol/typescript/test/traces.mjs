// No trace can fail a send.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { fixture, PATIENCE_MS, WAIT } from "./setup.mjs";

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const TRACE = { traceparent, tracestate: "a=b" };
const injecting = (trace) => ({ tracing: { inject: (headers) => Object.assign(headers, trace) } });
const numbered = (count) => Object.fromEntries(Array.from({ length: count }, (_, index) => [`h${index}`, "1"]));

async function headersSent(t, options, own) {
  const { trine, queue, task } = fixture(t, options);
  await task("note").send(1, { headers: own });
  const { messages } = await trine.request("queue/receive", { queue });
  return messages[0].headers;
}

describe("a trace", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("loses its baggage first, and the sender's own headers stay", async (t) => {
    const trace = { baggage: "x".repeat(3_000), vendor: "1", ...TRACE };
    const sent = (own) => headersSent(t, injecting(trace), own);
    assert.deepEqual(await sent(), trace);
    const large = { own: "x".repeat(2_000) };
    assert.deepEqual(await sent(large), { ...TRACE, vendor: "1", ...large });
    assert.deepEqual(await sent(numbered(63)), { traceparent, ...numbered(63) });
    const full = { a: "x".repeat(4_095) };
    assert.deepEqual(await sent(full), full);
  });

  test("loses the headers that a job cannot have", async (t) => {
    const odd = { "": "1", number: 1, missing: null, zero: "\0", half: "\ud83d", "trine:again": "1", "trine-caller": "1@q" };
    assert.deepEqual(await headersSent(t, injecting({ ...odd, ...TRACE })), TRACE);
    assert.equal((await headersSent(t, injecting({ ...numbered(100), ...TRACE }))).traceparent, traceparent);
  });

  test("is left out if its hook fails", async (t) => {
    for (const inject of [() => assert.fail("down"), async () => assert.fail("down")]) {
      assert.deepEqual(await headersSent(t, { tracing: { inject } }, { a: "b" }), { a: "b" });
    }
  });

  test("leaves room for the headers that a node adds", async (t) => {
    const baggage = "x".repeat(4_096 - "baggage".length - "traceparent".length - traceparent.length);
    const { trine, queue, task, work } = fixture(t, injecting({ traceparent, baggage }));
    const child = task("child", (job) => job.headers.traceparent);
    const parent = task("parent", (job) => job.call("child", child), { attempts: 1 });
    work();
    assert.equal(await parent.result(await parent.send(1, { unique: { key: "k", again: true } }), WAIT), traceparent);
    const topic = trine.topic(`${queue}.topic`);
    await topic.declare();
    assert.equal((await topic.publish(1, { routingKey: "k".repeat(255) })).duplicate, false);
  });

  test("fits a full batch, and a row of the outbox", async (t) => {
    const { trine, queue, task } = fixture(t, injecting({ ...TRACE, baggage: "x".repeat(3_500) }));
    const topic = trine.topic(queue);
    await topic.declare();
    assert.equal((await topic.publishMany(Array(256).fill({ data: "x".repeat(4_000) }))).length, 256);
    const own = { own: "x".repeat(1_000) };
    const rows = [];
    await task("note").sendTx({ query: async (_, values) => rows.push(values) }, 1, { headers: own });
    assert.deepEqual(JSON.parse(rows[0][2]).headers, { ...TRACE, ...own });
  });
});
