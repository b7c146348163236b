// A client with more sends than the cluster answers.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { fixture, LONG_LEASE, PATIENCE_MS, recorder, standIn, until } from "./setup.mjs";

const NEW_WORK = ["/v1/queue/send", "/v1/queue/send-batch", "/v1/cache/put", "/v1/cache/put-batch", "/v1/lock/acquire"];
/** The calls of one kind that a client runs at a time. */
const SLOTS = 128;

/** A client whose node holds each request until the test calls its function in `answers`. Its `start` makes a call without awaiting it. */
async function heldClient(t) {
  const answers = [];
  const node = await recorder(() => new Promise((resolve) => answers.push(() => resolve({ id: 1 }))));
  const { trine } = fixture(t, { urls: node.url, clock: stoppedClock() });
  const stop = new AbortController();
  t.after(() => stop.abort());
  const start = (route, request, signal = stop.signal) => void trine.request(route, request, { signal }).catch(() => {});
  return { node, answers, start };
}

describe("a flood", { concurrency: true, timeout: PATIENCE_MS }, () => {
  test("delays no renewal, extension, acknowledgement or release", async (t) => {
    let isBusy = false;
    const urls = await standIn((path) => isBusy && NEW_WORK.includes(path) && "silence");
    const { trine, queue, task } = fixture(t, { urls, clock: stoppedClock() });
    const note = task("note");
    await note.send(0);
    const [{ receipt }] = (await trine.request("queue/receive", { queue, visibility_ms: LONG_LEASE.lease })).messages;
    const holder = { lock: queue, client: "me" };
    const { token } = await trine.request("lock/acquire", { ...holder, lease_ms: LONG_LEASE.lease });

    isBusy = true;
    const stop = new AbortController();
    t.after(() => stop.abort());
    for (let n = 0; n < 150; n++) {
      note.send(n, { signal: stop.signal }).catch(() => {});
      trine.cache.set(queue, n, { signal: stop.signal }).catch(() => {});
      trine.request("lock/acquire", { lock: `${queue}${n}`, client: "me" }, { signal: stop.signal }).catch(() => {});
    }
    await new Promise(setImmediate);

    await trine.request("lock/renew", { ...holder, token, lease_ms: LONG_LEASE.lease });
    await trine.request("queue/extend", { queue, receipt, visibility_ms: LONG_LEASE.lease });
    await trine.request("queue/ack", { queue, receipt });
    await trine.request("lock/release", { ...holder, token });
  });

  test("of one kind delays no other kind", async (t) => {
    const { node, start } = await heldClient(t);
    for (const route of ["queue/send", "cache/put", "lock/acquire"]) {
      for (let n = 0; n <= SLOTS; n++) start(route, {});
      await until(() => node.to(route).length === SLOTS);
    }
  });

  test("takes turns with the sends to other queues and topics", async (t) => {
    const { node, answers, start } = await heldClient(t);
    for (let n = 0; n < SLOTS; n++) start("queue/send", { queue: "a" });
    for (const key of ["a1", "a2", "a3", "a4"]) start("queue/send", { queue: "a", key });
    const stop = new AbortController();
    start("queue/send", { queue: "aborted" }, stop.signal);
    for (const key of ["b1", "b2"]) start("queue/send", { queue: "b", key });
    for (const topic of ["c", "d"]) start("topic/publish-batch", { topic, key: `${topic}1` });
    await until(() => answers.length === SLOTS);
    stop.abort();

    const expected = ["a1", "b1", "c1", "d1", "a2", "b2", "a3", "a4"];
    for (const index of expected.keys()) {
      answers[index]();
      await until(() => answers.length > SLOTS + index);
    }
    const keys = node.seen.slice(SLOTS).map(({ body }) => body.key);
    assert.deepEqual(keys, expected);
  });

  test("ends a send at once if the pause outlasts its deadline", async (t) => {
    const overloaded = { code: "Overloaded", outcome: "not_done", detail: "it has waited in vain", retry_after_ms: 2 * PATIENCE_MS };
    const urls = await standIn((path) => path === "/v1/queue/send" && overloaded);
    const note = fixture(t, { urls, clock: stoppedClock() }).task("note");
    await assert.rejects(note.send(1), { code: "Overloaded", outcome: "not_done" });
  });
});
