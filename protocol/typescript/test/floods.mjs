// A client with more sends than the cluster answers.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { fixture, LONG_LEASE, PATIENCE_MS, standIn } from "./setup.mjs";

const NEW_WORK = ["/v1/queue/send", "/v1/cache/put"];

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
    }
    await new Promise(setImmediate);

    await trine.request("lock/renew", { ...holder, token, lease_ms: LONG_LEASE.lease });
    await trine.request("queue/extend", { queue, receipt, visibility_ms: LONG_LEASE.lease });
    await trine.request("queue/ack", { queue, receipt });
    await trine.request("lock/release", { ...holder, token });
  });

  test("ends a send at once if the pause outlasts its deadline", async (t) => {
    const overloaded = { code: "Overloaded", outcome: "not_done", detail: "it has waited in vain", retry_after_ms: 2 * PATIENCE_MS };
    const urls = await standIn((path) => path === "/v1/queue/send" && overloaded);
    const note = fixture(t, { urls, clock: stoppedClock() }).task("note");
    await assert.rejects(note.send(1), { code: "Overloaded", outcome: "not_done" });
  });
});
