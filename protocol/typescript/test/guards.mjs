// A condition that is named, but has no value, never makes a write unconditional.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { fixture, PATIENCE_MS } from "./setup.mjs";

const refusalOf = (name) => ({ code: "InvalidArgument", outcome: "refused", message: new RegExp(`${name} is .*leave`) });

describe("a condition without a value", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("is a missing key if it is a version", async (t) => {
    const { trine, queue: key } = fixture(t);
    const ifVersion = (await trine.cache.entry(key))?.version;
    await trine.cache.set(key, "winner", { ifVersion });
    await assert.rejects(trine.cache.set(key, "loser", { ifVersion }), { code: "ConditionFailed" });
    await assert.rejects(trine.cache.delete(key, { ifVersion }), { code: "ConditionFailed" });
    assert.equal(await trine.cache.get(key), "winner");
  });

  test("is refused by the cache", async (t) => {
    const { trine, queue: key } = fixture(t);
    const { cache } = trine;
    for (const name of ["ifToken", "ifDelivery"]) {
      const options = { [name]: undefined };
      await assert.rejects(cache.set(key, 1, options), refusalOf(name));
      await assert.rejects(cache.add(key, 1, options), refusalOf(name));
      await assert.rejects(cache.delete(key, options), refusalOf(name));
      await assert.rejects(cache.update(key, assert.fail, options), refusalOf(name));
    }
    await assert.rejects(cache.set(key, 1, { ifExists: undefined }), refusalOf("ifExists"));
    assert.equal(await cache.get(key), undefined);
  });

  test("is refused by each kind of send", async (t) => {
    const { trine, task, queue } = fixture(t);
    const [note, connection] = [task("note"), { query: assert.fail }];
    for (const missing of [undefined, null, ""]) {
      for (const name of ["ifToken", "ifDelivery", "unique", "dedupId"]) {
        const options = { [name]: missing };
        await assert.rejects(note.send(1, options), refusalOf(name));
        await assert.rejects(note.sendMany([1], options), refusalOf(name));
        await assert.rejects(
          note.sendMany([1], () => options),
          refusalOf(name),
        );
      }
      await assert.rejects(note.sendTx(connection, 1, { dedupId: missing }), refusalOf("dedupId"));
      await assert.rejects(note.sendTx(connection, 1, { unique: { key: missing } }), refusalOf("unique"));
      await assert.rejects(trine.topic(queue).publish(1, { dedupId: missing }), refusalOf("dedupId"));
    }
    assert.equal((await trine.queue(queue).counts()).waiting, 0);
  });

  test("is refused at any depth of a raw request, but not in its data", async (t) => {
    const { trine, queue: key } = fixture(t);
    const value = { json: { token: undefined } };
    for (const [name, route, request] of [
      ["if_version", "cache/expire", { key, ttl_ms: 600_000, if_version: undefined }],
      ["if_version", "cache/put-batch", { entries: [{ key, value, if_version: undefined }] }],
      ["if_token", "transact", { steps: { cache: { put: { key, value, if_token: undefined } } } }],
      ["fence", "transact", { steps: { fence: undefined, cache: { put: { key, value } } } }],
      ["fill", "cache/put", { key, value, fill: undefined }],
      ["dedup_id", "queue/send-batch", { queue: key, messages: [{ body: value, dedup_id: undefined }] }],
      ["token", "lock/unfence", { resource: key, token: undefined }],
    ]) {
      await assert.rejects(async () => trine.request(route, request), refusalOf(name));
    }
    await trine.request("cache/put", { key, value, if_version: undefined, if_exists: false });
  });
});
