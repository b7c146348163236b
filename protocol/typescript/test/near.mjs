// The client-side cache. The scenarios of all clients have its pauses, cuts and failovers.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { gate, KIND, relay } from "./relay.mjs";
import { api, BE_PATIENT, fixture, internalPath, PATIENCE_MS, recorder, run, until, url } from "./setup.mjs";

const { Copies } = createRequire(import.meta.url)(internalPath("copies.js"));
const HOUR_MS = 3_600_000;

/** Reads until a copy has answered. On a loaded machine, a lease may be over by the time that it arrives. */
async function hit(near, key) {
  const found = await until(async () => {
    const { hits } = near.stats;
    const value = await near.get(key);
    return near.stats.hits > hits && { value };
  });
  return found.value;
}

async function relayed(t, hooks) {
  const proxy = await relay(hooks);
  const { trine, queue: key } = fixture(t, { urls: proxy.url, clock: stoppedClock() });
  return { proxy, near: trine.near, key, cache: fixture(t).trine.cache };
}

describe("the client-side cache", { concurrency: true, timeout: PATIENCE_MS }, () => {
  test("keeps values and absences, and sees each write", async (t) => {
    const { trine, queue: key } = fixture(t);
    assert.equal(await hit(trine.near, key), undefined);
    for (const value of [1, { big: 2n ** 60n }, null]) {
      const version = await fixture(t).trine.cache.set(key, value);
      assert.deepEqual(await trine.near.entry(key), { value, version });
      assert.deepEqual(await hit(trine.near, key), value);
    }
    assert.equal(trine.near.stats.copies, 1);
    await assert.rejects(trine.near.get(""), { code: "InvalidArgument" });
    await assert.rejects(trine.near.get(key, { signal: AbortSignal.abort(new Error("enough")) }), /enough/);
    await trine.request("cache/put", { key, value: { text: "no JSON" } });
    await assert.rejects(trine.near.get(key), SyntaxError);
  });

  test("gives each reader a value of its own", async (t) => {
    const { trine, queue: key } = fixture(t);
    const text = '{"list":[{"n":1}],"__proto__":{"n":1}}';
    await trine.cache.set(key, JSON.parse(text));
    const values = await Promise.all([key, key].map(trine.near.get, trine.near));
    values.push(await hit(trine.near, key));
    for (const value of values) {
      assert.deepEqual(value, JSON.parse(text));
      for (const part of [value.list[0], Object.values(value)[1]]) part.n++;
    }
    assert.deepEqual(await hit(trine.near, key), JSON.parse(text));
  });

  test("sees the writes of a key that is given as an object with `toJSON`", async (t) => {
    const { trine, queue } = fixture(t);
    const key = new URL(`trine:${queue}`);
    for (const value of [1, 2, 3]) {
      await trine.cache.set(key, value);
      assert.equal(await trine.near.get(key), value);
    }
  });

  test("lets a write through a loop of reads", async (t) => {
    const { trine, queue: key } = fixture(t);
    await hit(trine.near, key);
    const written = trine.cache.set(key, 1);
    while ((await trine.near.get(key)) !== 1);
    await written;
  });

  test("shares a request among the misses of a key", async (t) => {
    const { proxy, near, key } = await relayed(t);
    await Promise.all(Array.from({ length: 50 }, () => near.get(key)));
    assert(proxy.to("cache/get-copy").length <= 2);
  });

  test("gives no read an answer that was requested before a write that it has to see", async (t) => {
    const [read, written] = [gate(), gate()];
    const toClient = ({ kind, route }) => (kind === KIND.answer && route === "cache/get-copy" ? (read.open() ?? written) : undefined);
    const { near, key, cache } = await relayed(t, { toClient });
    const early = near.get(key);
    await read;
    await cache.set(key, "new");
    const late = near.get(key);
    written.open();
    assert.deepEqual([await early, await late, await near.get(key)], [undefined, "new", "new"]);
  });

  test("does not use a copy after its lease, if the notice is lost", async (t) => {
    const { near, key, cache } = await relayed(t, { toClient: ({ kind }) => kind === KIND.notice && "drop" });
    await hit(near, key);
    await cache.set(key, 1);
    assert.equal(await near.get(key), 1);
  });

  for (const [what, end] of Object.entries({
    "is cut": ({ client }) => client.destroy(),
    "gets `closing`": ({ send }) => send(KIND.closing),
  })) {
    test(`drops its copies when its stream ${what}, and gets new ones`, async (t) => {
      const { proxy, near, key } = await relayed(t);
      await hit(near, key);
      end(proxy.streams[0]);
      await until(() => near.stats.copies === 0);
      await hit(near, key);
    });
  }

  test("reads from a node without a stream, without the permission, or without memory", async (t) => {
    const forbidden = { code: "Forbidden", outcome: "refused", detail: "no" };
    const proxy = await relay({ toNode: ({ route }) => route === "cache/get-copy" && forbidden });
    for (const options of [{ urls: (await recorder()).url }, { urls: proxy.url }, { nearBytes: 0 }]) {
      const { trine, queue: key } = fixture(t, options);
      await trine.cache.set(key, 7);
      assert.deepEqual([await trine.near.get(key), await trine.near.get(key)], [7, 7]);
      assert.deepEqual(trine.near.stats, { hits: 0, misses: 2, copies: 0, bytes: 0 });
    }
    assert.equal(proxy.to("cache/get-copy").length, 1);
    assert.throws(() => new api.Trine({ nearBytes: -1 }), /nearBytes is -1/);
  });

  test("does not believe a lease after the machine has slept, and lets the process end", async (t) => {
    const code = `let sleptMs = 0;
      require("node:vm").runInNewContext = () => () => Date.now() + sleptMs;
      ${BE_PATIENT} const { near } = new (require("trine").Trine)();
      (async () => {
        while (near.stats.hits === 0) await near.get(process.argv[1]);
        sleptMs = 1_000;
        await near.get(process.argv[1]);
        console.log(near.stats.hits);
      })();`;
    assert.equal(await run(process.execPath, ["-e", code, fixture(t).queue], { env: { TRINE_URLS: url }, signal: t.signal }), "1\n");
  });
});

describe("the copies of a stream", () => {
  const lease = (number, group = 0) => ({ group, number, lease_ms: HOUR_MS });
  const answer = (given, text = "1") => ({ entry: { value: { text }, version: "1.0" }, lease: given });
  const keep = (copies, key, given = lease(1), text = "1") => copies.finish(copies.ask(key), answer(given, text));
  const valid = (copies, keys) => [...keys].filter((key) => copies.read(key)).join("");

  test("end with a newer lease, and ignore an older one", () => {
    const copies = new Copies(1 << 20);
    for (const [key, given] of Object.entries({ a: lease(1), b: lease(1, 1), c: lease(2), d: lease(1) })) keep(copies, key, given);
    assert.equal(valid(copies, "abcd"), "bc");
  });

  test("are not revived by answers that a notice about their group has overtaken", () => {
    const copies = new Copies(1 << 20);
    keep(copies, "a");
    const [[used], fetch] = [copies.takeUsedLeases(), copies.ask("b")];
    copies.drop(0, []);
    copies.renewed(used, fetch.asked, lease(1));
    copies.finish(fetch, answer(lease(1)));
    keep(copies, "c");
    assert.equal(valid(copies, "abc"), "c");
  });

  test("stay within their size, and keep those in use", () => {
    const copies = new Copies(10_000);
    keep(copies, "a");
    for (let n = 0; n < 100; n++) {
      keep(copies, `key${n}`);
      assert(copies.read("a") && copies.bytes <= 10_000);
    }
    keep(copies, "b", lease(1), `[${Array(1_000).fill("{}")}]`);
    assert.equal(valid(copies, "ab"), "a");
  });
});
