// Calls on streams, and the ordinary requests that take their place.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { gate, KIND, relay } from "./relay.mjs";
import { BE_PATIENT, fixture, LONG_LEASE, PATIENCE_MS, run, until } from "./setup.mjs";

const HOUR_MS = LONG_LEASE.lease;

async function relayed(t, hooks) {
  const proxy = await relay(hooks);
  const clock = stoppedClock();
  return { proxy, clock, ...fixture(t, { urls: proxy.url, clock }) };
}

describe("a stream", { concurrency: true, timeout: PATIENCE_MS }, () => {
  test("carries concurrent calls, with their payloads as bytes", async (t) => {
    const { proxy, trine, queue } = await relayed(t);
    const values = ["", '"{"raw":[0,1]}"', { raw: [0, 1], body: { text: "é😀\ufffd" } }, "x".repeat(300_000)];
    for (const [index, value] of values.entries()) await trine.cache.set(`${queue}${index}`, value);
    assert.deepEqual(await Promise.all(values.map((_, index) => trine.cache.get(`${queue}${index}`))), values);
    assert.equal(proxy.to("cache/put")[2].data, JSON.stringify(values[2]));
    assert.equal(new Set(proxy.to("cache/get").map(({ stream }) => stream)).size, 1);
    assert.deepEqual(proxy.requests, []);
  });

  test("keeps bytes that are no text, and the forms of the program's own requests", async (t) => {
    const { trine, queue: key } = fixture(t);
    await trine.request("cache/put", { key, value: { base64: "Iv8i" } });
    await assert.rejects(trine.cache.get(key), /nor even UTF-8/);
    await trine.request("cache/put", { key, value: { json: { value: { text: "a" } } } });
    assert.deepEqual((await trine.request("cache/get", { key, encoding: "json" })).entry.value, { json: { value: { text: "a" } } });
  });

  for (const fault of [400, 404, 200]) {
    test(`is not asked for at each call after the status ${fault}`, async (t) => {
      const { proxy, trine, queue } = await relayed(t, { onUpgrade: () => fault });
      for (const sum of [1, 2, 3]) assert.equal(await trine.cache.add(queue), sum);
      assert.deepEqual([proxy.upgrades, proxy.requests.length], [1, 3]);
    });
  }

  for (const fault of [502, "hang up"]) {
    test(`is opened soon after the fault '${fault}'`, async (t) => {
      const faults = [fault];
      const { proxy, trine, queue } = await relayed(t, { onUpgrade: () => faults.shift() });
      assert.equal(await trine.cache.add(queue), 1);
      await until(async () => (await trine.cache.get(queue)) && proxy.calls.length > 0);
    });
  }

  test("takes no call during an upgrade that keeps no process alive", async (t) => {
    const faults = [502, gate()];
    const { proxy, trine, queue } = await relayed(t, { onUpgrade: () => faults.shift() });
    await trine.cache.set(queue, 1);
    await until(async () => (await trine.cache.get(queue)) && proxy.upgrades > 1);
    await until(async () => (await trine.cache.set(queue, 1)) && proxy.calls.length > 0);
    assert.equal(await trine.cache.get(queue), 1);
  });

  test("stays in use while its node has no room for another", async (t) => {
    const faults = [undefined, 503];
    const { proxy, trine, queue } = await relayed(t, { onUpgrade: () => faults.shift() });
    await trine.cache.add(queue);
    await trine.cache.get(queue);
    await trine.cache.add(queue);
    assert.deepEqual(proxy.requests, ["/v1/cache/get"]);
  });

  test("does not send a call that is aborted during the upgrade, and calls one that expires there not done", async (t) => {
    const upgraded = gate();
    const { proxy, clock, trine, queue } = await relayed(t, { onUpgrade: () => upgraded });
    const expired = assert.rejects(trine.cache.add(queue, 100), { outcome: "not_done" });
    await until(() => proxy.upgrades === 1);
    clock.advance(PATIENCE_MS);
    await expired;

    const stop = new AbortController();
    const aborted = assert.rejects(trine.cache.add(queue, 10, { signal: stop.signal }), /enough/);
    const sum = trine.cache.add(queue, 1);
    await until(() => proxy.upgrades === 2);
    stop.abort(new Error("enough"));
    upgraded.open();
    await aborted;
    assert.equal(await sum, 1);
    assert.equal(proxy.calls.length, 1);
  });

  test("leaves a write unknown when it is cut, and a read to another stream", async (t) => {
    let cuts = 2;
    const toNode = ({ kind, stream }) => kind === KIND.call && cuts-- > 0 && stream.client.destroy() && "drop";
    const { trine, queue } = await relayed(t, { toNode });
    await assert.rejects(trine.cache.add(queue), { code: "NoAnswer", outcome: "unknown" });
    assert.equal(await trine.cache.get(queue), undefined);
  });

  test("gets the answers that follow `closing`, and no further call", async (t) => {
    const answered = gate();
    const { proxy, trine, queue } = await relayed(t, {
      toNode: ({ body, stream }) => (body.by === 1 ? stream.send(KIND.closing) && answered : undefined),
    });
    const first = trine.cache.add(queue, 1);
    await until(async () => (await trine.cache.add(`${queue}other`, 2)) && proxy.streams.length === 2);
    answered.open();
    assert.equal(await first, 1);
    await until(() => proxy.streams[0].client.destroyed);
  });

  test("is left for a retry behind a balancer, while its other calls go on", async (t) => {
    const answered = gate();
    const noLeader = { code: "NoLeader", outcome: "not_done", detail: "ask another" };
    const { proxy, trine, queue } = await relayed(t, {
      toNode: ({ kind, body, stream }) => kind === KIND.call && stream === proxy.streams[0] && (body.by === 1 ? answered : noLeader),
    });
    const slow = trine.cache.add(queue, 1);
    assert.equal(await trine.cache.add(queue, 2), 2);
    answered.open();
    assert.equal(await slow, 3);
  });

  test("is left when it falls silent, although its address answers probes", async (t) => {
    let hasPinged = false;
    const { proxy, trine, queue } = await relayed(t, {
      toNode({ kind, stream }) {
        hasPinged ||= kind === KIND.ping;
        return stream === proxy.streams[0] && "drop";
      },
    });
    const stop = new AbortController();
    t.after(() => stop.abort());
    let isServed = false;
    await until(() => {
      trine.cache.get(queue, { signal: stop.signal }).then(() => (isServed = true), Boolean);
      return isServed;
    });
    assert(hasPinged);
  });

  test("keeps leases apart from uploads, and bounds what it has not written", async (t) => {
    const { proxy, trine, queue } = await relayed(t);
    await trine.cache.set(queue, 0);
    const [uploads] = proxy.streams;
    uploads.client.pause();
    const stop = new AbortController();
    const large = "x".repeat(600_000);
    const puts = Promise.allSettled(Array.from({ length: 64 }, () => trine.cache.set(queue, large, { signal: stop.signal })));
    assert.equal(await trine.withLock(queue, () => "granted", LONG_LEASE), "granted");
    stop.abort();
    await puts;
    uploads.client.resume();
    await trine.cache.delete(queue);
    const written = proxy.to("cache/put").length;
    assert(written < 40, `${written} puts were written`);
  });

  test("has company for more waits than it takes", async (t) => {
    const { proxy, trine, queue: key } = await relayed(t);
    const waits = Array.from({ length: 1_100 }, () => trine.request("cache/watch", { key, wait_ms: 30_000 }));
    await until(() => proxy.calls.length >= waits.length);
    assert.equal(proxy.streams.length, 2);
    await trine.cache.set(key, 1);
    for (const { changed } of await Promise.all(waits)) assert(changed);
  });

  const winners = {
    "lock/acquire": [(name) => ({ lock: name, client: "me", lease_ms: HOUR_MS }), (trine, name) => trine.withLock(name, () => 7)],
    "cache/fill": [(name) => ({ key: name, lease_ms: 300_000 }), (trine, name) => trine.cache.getOrFill(name, () => 7)],
    "queue/receive": [
      (name) => ({ queue: name, visibility_ms: HOUR_MS }),
      async (trine, name) => (await trine.request("queue/receive", { queue: name, wait_ms: 30_000 })).messages[0].attempt === 1 && 7,
    ],
  };
  for (const [route, [requestFor, winAgain]] of Object.entries(winners)) {
    test(`gives back what ${route} has won after its call had ended`, async (t) => {
      const [won, ended] = [gate(), gate()];
      const toClient = (frame) => (frame.kind === KIND.answer && frame.route === route ? (won.open() ?? ended) : undefined);
      const { clock, trine, queue, task } = await relayed(t, { toClient });
      await task("note").send();
      const call = assert.rejects(trine.request(route, requestFor(queue)), { outcome: "unknown" });
      await won;
      clock.advance(PATIENCE_MS);
      await call;
      ended.open();
      assert.equal(await winAgain(fixture(t).trine, queue), 7);
    });
  }

  test("does not keep the process alive for a call that was given up", async (t) => {
    const proxy = await relay({ toNode: ({ body }) => body.key !== "open" && "drop" });
    const code = `${BE_PATIENT} const { cache } = new (require("trine").Trine)();
      cache.get("open").then(() => cache.get("lost", { signal: AbortSignal.timeout(50) })).catch((error) => console.log(error.name));`;
    assert.equal(await run(process.execPath, ["-e", code], { env: { TRINE_URLS: proxy.url }, signal: t.signal }), "TimeoutError\n");
  });
});
