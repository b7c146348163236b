// `getOrFill` while the cluster is away.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { testClock } from "./clock.cjs";
import { fixture, PATIENCE_MS, standIn, until } from "./setup.mjs";

/** A client behind a proxy that hangs up while `isDown`. Each failure takes longer than the client's deadline. */
async function unreliable(t) {
  const clock = testClock();
  const proxy = { isDown: false, fills: 0, runs: 0 };
  const urls = await standIn((path) => {
    if (path === "/v1/cache/fill") proxy.fills++;
    if (proxy.isDown) clock.advance(2 * PATIENCE_MS);
    return proxy.isDown && "hang up";
  });
  const { trine, queue: key } = fixture(t, { urls, clock });
  return { proxy, cache: trine.cache, key, compute: () => ++proxy.runs };
}

describe("a fill", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("runs its function once per call in an outage, and asks only the first time", async (t) => {
    const { proxy, cache, key, compute } = await unreliable(t);
    await cache.set(key, "stored");
    proxy.isDown = true;
    assert.equal(await cache.getOrFill(key, compute), 1);
    const { fills } = proxy;
    assert.equal(await cache.getOrFill(key, compute), 2);
    assert.deepEqual([proxy.fills, proxy.runs], [fills, 2]);
    proxy.isDown = false;
    await until(async () => (await cache.getOrFill(key, compute)) === "stored");
  });

  test("returns its value if the outage begins while the function runs", async (t) => {
    const { proxy, cache, key, compute } = await unreliable(t);
    const computeAndCut = () => {
      proxy.isDown = true;
      return compute();
    };
    assert.deepEqual([await cache.getOrFill(key, computeAndCut), proxy.runs], [1, 1]);
  });

  test("still throws a refusal", async (t) => {
    await assert.rejects(fixture(t).trine.cache.getOrFill("", assert.fail), { code: "InvalidArgument" });
  });
});
