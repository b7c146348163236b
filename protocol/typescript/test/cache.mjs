// Conditions, updates and watches of the cache.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { api, BE_PATIENT, fixture, LONG_LEASE, PATIENCE_MS, run, url, WAIT } from "./setup.mjs";

const FAILED = { code: "ConditionFailed", outcome: "refused" };
const increment = (n = 0) => n + 1;

/** Runs statements in a process of their own, and returns the codes of its warnings. */
async function warningsOf(key, statements) {
  const source = `${BE_PATIENT}
    const trine = new (require("trine").Trine)(), { cache } = trine, key = "${key}", value = { text: "1" };
    process.on("warning", ({ code }) => console.log(code));
    (async () => { ${statements} })();`;
  const printed = await run(process.execPath, ["-e", source], { env: { TRINE_URLS: url } });
  return printed.split("\n").filter(Boolean);
}

/** A client whose requests go to a function, which gets the route, the body, and a way to pass them on. It hangs up if that throws. */
async function proxied(serve) {
  const server = createServer(async (asked, answer) => {
    try {
      const body = asked.method === "POST" ? await json(asked) : undefined;
      const pass = async () => (await fetch(url + asked.url, { method: asked.method, body: JSON.stringify(body) })).json();
      const answered = body ? await serve(asked.url.slice("/v1/".length), body, pass) : {};
      answer.writeHead(answered.code ? 400 : 200).end(JSON.stringify(answered));
    } catch {
      answer.destroy();
    }
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return new api.Trine({ urls: `http://127.0.0.1:${server.address().port}`, deadline: PATIENCE_MS });
}

describe("the cache", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("takes a null version for a missing key", async (t) => {
    const { trine, queue: key } = fixture(t);
    for (const winner of ["created", "replaced"]) {
      const ifVersion = (await trine.cache.entry(key))?.version ?? null;
      await trine.cache.set(key, winner, { ifVersion });
      await assert.rejects(trine.cache.set(key, "loser", { ifVersion }), FAILED);
      await assert.rejects(trine.cache.delete(key, { ifVersion }), FAILED);
      assert.equal(await trine.cache.get(key), winner);
    }
  });

  test("refuses conditions that cannot hold together", async (t) => {
    const { trine, queue: key } = fixture(t);
    const refusal = { code: "InvalidArgument", outcome: "refused", message: /ifVersion and ifExists/ };
    for (const options of [
      { ifVersion: null, ifExists: true },
      { ifVersion: "1.0", ifExists: false },
    ]) {
      await assert.rejects(trine.cache.set(key, 1, options), refusal);
      await assert.rejects(trine.cache.delete(key, options), refusal);
    }
    await trine.cache.set(key, 1, { ifVersion: null, ifExists: false });
  });

  test("counts each of many contending updates once", async (t) => {
    const { trine, queue: key } = fixture(t);
    const sums = await Promise.all(Array.from({ length: 64 }, () => trine.cache.update(key, increment)));
    assert.deepEqual([new Set(sums).size, await trine.cache.get(key)], [64, 64]);
  });

  test("starts an update over after a creation, a change and a deletion", async (t) => {
    const { trine, queue: key } = fixture(t);
    const rivals = [() => trine.cache.set(key, null), () => trine.cache.set(key, 10), () => trine.cache.delete(key)];
    const seen = [];
    const value = await trine.cache.update(key, async (current) => {
      seen.push(current);
      await rivals.shift()?.();
      return increment(current);
    });
    assert.deepEqual([seen, value], [[undefined, null, 10, undefined], 1]);
  });

  test("ends an update if its function throws or returns nothing, or its signal aborts", async (t) => {
    const { trine, queue: key } = fixture(t);
    const own = new api.TrineError("ConditionFailed", "refused", "the function's own");
    await assert.rejects(
      trine.cache.update(key, () => Promise.reject(own)),
      own,
    );
    await assert.rejects(
      trine.cache.update(key, () => {}),
      /return the new value/,
    );
    assert.equal(await trine.cache.entry(key), undefined);
    const alwaysLoses = () => trine.cache.add(key);
    await assert.rejects(trine.cache.update(key, alwaysLoses, { signal: AbortSignal.timeout(500) }), { name: "TimeoutError" });
  });

  test("does not repeat an update whose answer is lost", async (t) => {
    const { trine, queue: key } = fixture(t);
    const { cache } = await proxied((route, _, pass) => (route === "cache/put" ? pass().then(assert.fail) : pass()));
    await assert.rejects(cache.update(key, increment), { outcome: "unknown" });
    assert.equal(await trine.cache.get(key), 1);
  });

  test("keeps the lifetime and the content type in an update", async (t) => {
    const { trine, queue } = fixture(t);
    const key = `{${queue}}`;
    const HOUR_MS = 3_600_000;
    const hoursLeft = async () => Math.round((await trine.request("cache/ttl", { key })).ttl_ms / HOUR_MS);
    await trine.cache.update(key, increment, { ttl: HOUR_MS });
    await trine.cache.update(key, increment, { evictable: true });
    await trine.cache.set(key, 7, { keepTtl: true });
    assert.equal(await hoursLeft(), 1);
    await trine.cache.update(key, increment, { ttl: 5 * HOUR_MS });
    assert.equal(await hoursLeft(), 5);

    async function updateEphemeral(token) {
      await trine.request("cache/put-ephemeral", {
        key,
        value: { text: "1" },
        content_type: "text/plain",
        ends_with: { lock: key, token },
      });
      assert.equal(await trine.cache.update(key, increment), 2);
      assert.equal((await trine.request("cache/ttl", { key })).ephemeral, true);
      assert.equal((await trine.request("cache/get", { key })).entry.content_type, "text/plain");
    }
    await trine.withLock(key, updateEphemeral, LONG_LEASE);
  });

  test("guards an update with a job or a lock", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const key = `{${queue}}count`;
    let ifDelivery;
    const twice = task("twice", async (job) => {
      ifDelivery = job;
      await trine.cache.update(key, increment, { ifDelivery });
      return trine.cache.update(key, increment, { ifDelivery });
    });
    work();
    assert.equal(await twice.result(await twice.send(), WAIT), 2);
    const ifToken = await trine.withLock(key, (token) => ({ lock: key, token }), LONG_LEASE);
    for (const ended of [{ ifDelivery }, { ifToken }])
      await assert.rejects(trine.cache.update(key, increment, ended), { outcome: "refused" });
    assert.equal(await trine.cache.get(key), 2);
  });

  test("lets each write ask for write-back", async (t) => {
    const { queue: key } = fixture(t);
    // A write that the node has not done is repeated, so this notes routes and counts no requests.
    const asked = new Map();
    const { cache } = await proxied((route, body, pass) => asked.set(route, body.write_back) && pass());
    await cache.set(key, 1, { writeBack: true });
    assert.equal(await cache.add(key, 1, { writeBack: true }), 2);
    await cache.delete(key, { writeBack: true });
    assert.deepEqual([...asked.values()], [true, true, true]);
    await assert.rejects(cache.set(key, 1, { writeBack: true, through: true }), { code: "InvalidArgument" });
    await assert.rejects(cache.set(key, 1, { keepTtl: true, ttl: 1 }), { code: "InvalidArgument" });
  });

  test("takes a star in a prefix for no wildcard", async (t) => {
    const { trine, queue: prefix } = fixture(t);
    for (const suffix of "ab*") await trine.cache.set(prefix + suffix, 1);
    assert.deepEqual(await warningsOf(`${prefix}*`, "await cache.deletePrefix(key)"), []);
    assert.deepEqual(await warningsOf(`${prefix}*`, "await cache.deletePrefix(key)"), ["TRINE_LITERAL_PREFIX"]);
    assert.equal(await trine.cache.deletePrefix(prefix), 2);
  });

  test("yields only changes of keys, and outlasts a cut", async (t) => {
    const { trine, queue: prefix } = fixture(t);
    const faults = [(state) => ({ changed: false, state }), assert.fail];
    const { cache } = await proxied((_, { seen }, pass) => (seen && faults.length ? faults.shift()(seen) : pass()));
    const stop = new AbortController();
    const watch = cache.watchKeys(prefix, { signal: stop.signal });
    assert.deepEqual((await watch.next()).value, []);
    const [appeared] = await Promise.all([watch.next(), trine.cache.set(`${prefix}a`, 1)]);
    assert.deepEqual(appeared.value, [`${prefix}a`]);
    await trine.cache.set(`${prefix}a`, 2);
    assert.deepEqual((await watch.next()).value, [`${prefix}a`]);
    await trine.cache.delete(`${prefix}a`);
    assert.deepEqual((await watch.next()).value, []);
    const waiting = watch.next();
    stop.abort(new Error("enough"));
    await assert.rejects(waiting, /enough/);
  });
});
