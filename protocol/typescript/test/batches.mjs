// Sends and writes that begin together, and share a request.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { gate, KIND, relay } from "./relay.mjs";
import { declarePartitions, fixture, LONG_LEASE, PATIENCE_MS, recorder, until } from "./setup.mjs";

const NO_LEADER = { code: "NoLeader", outcome: "not_done", detail: "ask another" };
const range = (length) => [...Array(length).keys()];
const outcomes = async (calls) =>
  (await Promise.allSettled(calls)).map(({ reason }) => reason && `${reason.code ?? reason.name} ${reason.outcome}`);

async function relayed(t, hooks) {
  const proxy = await relay(hooks);
  const direct = fixture(t, { clock: stoppedClock() });
  const clock = stoppedClock();
  const own = fixture(t, { urls: proxy.url, clock });
  /** The deadline passes while the event loop is blocked, so the next answer is read before any timer fires. */
  const blockPastDeadline = () => {
    clock.now = () => PATIENCE_MS;
  };
  async function receive() {
    const { messages } = await direct.trine.request("queue/receive", { queue: own.queue, count_max: 256, encoding: "json" });
    return messages;
  }
  const stored = async () => (await receive()).map(({ body }) => body.json.args[0]);
  return { proxy, clock, ...own, direct: direct.trine, note: own.task("note"), receive, stored, blockPastDeadline };
}

/** Loses the answer to the first batch, which the node has executed. */
function losingFirstAnswer() {
  let hasLost = false;
  return ({ kind, route, stream }) => {
    if (hasLost || kind !== KIND.answer || !route.endsWith("-batch")) return undefined;
    hasLost = true;
    return stream.client.destroy() && "drop";
  };
}

describe("sends that begin together", { concurrency: true, timeout: PATIENCE_MS }, () => {
  test("share a request, and keep their order, options and traces", async (t) => {
    const { proxy, note, receive } = await relayed(t);
    const traceparent = `00-${"1".repeat(32)}-${"2".repeat(16)}-01`;
    const options = [{}, { unique: "u" }, { unique: "u" }, { dedupId: "d" }, { dedupId: "d" }, { headers: { traceparent } }];
    const sent = await Promise.all(options.map((each, index) => note.send(index, each)));
    assert.deepEqual(sent[2], { id: sent[1].id, duplicate: true });
    assert.deepEqual(sent[4], { id: sent[3].id, duplicate: true });
    await note.send(6);
    assert.deepEqual(
      proxy.calls.map(({ route }) => route),
      ["queue/send-batch", "queue/send"],
    );
    assert.equal(proxy.calls[0].body.messages[0].keep_ms, 600_000);
    const seen = (await receive()).map(({ body, headers }) => [body.json.args[0], headers.traceparent]);
    assert.deepEqual(
      seen,
      [0, 1, 3, 5, 6].map((index) => [index, index === 5 ? traceparent : undefined]),
    );
  });

  test("keep their order around guarded and large ones, which go alone", async (t) => {
    const { trine, queue, note, stored } = await relayed(t);
    const lock = `{${queue}}lock`;
    const data = [0, 1, "guarded", 3, "x".repeat(600_000), 5, 6];
    const sendAll = (token) => Promise.all(data.map((each) => note.send(each, each === "guarded" ? { ifToken: { lock, token } } : {})));
    await trine.withLock(lock, sendAll, LONG_LEASE);
    assert.deepEqual(await stored(), data);
  });

  test("do not share a refusal", async (t) => {
    const { note, stored } = await relayed(t);
    const sends = [
      note.send(0, { priority: 99 }),
      note.send(1),
      note.send(2, { delay: Number.NaN }),
      note.send(3),
      note.send("x".repeat(2 << 20)),
    ];
    assert.deepEqual(await outcomes(sends), ["InvalidArgument refused", undefined, "TypeError undefined", undefined, "TooLarge refused"]);
    assert.deepEqual(await stored(), [1, 3]);
  });

  test("do not share a refusal that is read after the deadline", async (t) => {
    const { note, stored, blockPastDeadline } = await relayed(t, { toClient: () => blockPastDeadline() });
    assert.deepEqual(await outcomes([note.send(0, { priority: 99 }), note.send(1)]), ["InvalidArgument refused", undefined]);
    assert.deepEqual(await stored(), [1]);
  });

  test("do not share a signal that is none", async (t) => {
    const { note, stored } = await relayed(t);
    const sends = [note.send(0), note.send(1, { signal: new AbortController() }), note.send(2)];
    assert.deepEqual(await outcomes(sends), [undefined, "TypeError undefined", undefined]);
    assert.deepEqual(await stored(), [0, 2]);
  });

  test("stay unknown after a lost answer if an outage lasts until the deadline", async (t) => {
    const toNode = () => proxy.calls.length > 1 && (blockPastDeadline() ?? NO_LEADER);
    const { proxy, note, blockPastDeadline } = await relayed(t, { toNode, toClient: losingFirstAnswer() });
    assert.deepEqual(await outcomes([note.send(0), note.send(1)]), Array(2).fill("NoLeader unknown"));
  });

  test("keep their deadline when they go on alone in an outage, while another queue is served", async (t) => {
    const hasFailed = gate();
    const toNode = ({ kind, body }) => kind === KIND.call && body.queue === queue && (hasFailed.open() ?? NO_LEADER);
    const { proxy, clock, trine, queue, note } = await relayed(t, { toNode });
    const ended = outcomes([note.send(0), note.send(1)]);
    await hasFailed;
    clock.now = () => 1_000;
    await trine.task("other", { queue: `${queue}other` }).send();
    clock.now = () => 10_000;
    await until(() => proxy.to("queue/send").length > 2);
    clock.now = () => PATIENCE_MS - 1;
    assert.deepEqual(await ended, Array(2).fill("NoLeader not_done"));
  });

  test("are stored as far as the queue has room", async (t) => {
    const { direct, queue, note, stored } = await relayed(t);
    await direct.request("queue/declare", { queue, policy: { messages_max: 2 } });
    const full = "QueueFull not_done";
    assert.deepEqual(await outcomes(range(4).map((n) => note.send(n))), [undefined, undefined, full, full]);
    assert.deepEqual(await outcomes(range(2).map((n) => note.send(n))), [full, full]);
    assert.deepEqual(await stored(), [0, 1]);
  });

  test("are stored once although an answer is lost", async (t) => {
    const { proxy, note, stored } = await relayed(t, { toClient: losingFirstAnswer() });
    const sent = await Promise.all(range(5).map((n) => note.send(n)));
    assert(sent.every(({ duplicate }) => !duplicate));
    assert.equal(proxy.to("queue/send-batch").length, 2);
    assert.deepEqual(await stored(), range(5));
  });

  for (const partitions of [1, 4]) {
    test(`are stored once in ${partitions} partitions if they go on alone after a lost answer`, async (t) => {
      const refusal = { code: "InvalidArgument", outcome: "refused", detail: "no" };
      const toNode = ({ route }) => route === "queue/send-batch" && proxy.calls.length > 1 && refusal;
      const { proxy, direct, queue, note } = await relayed(t, { toNode, toClient: losingFirstAnswer() });
      await declarePartitions(direct, queue, partitions);
      await Promise.all(range(20).map((n) => note.send(n)));
      assert.equal(proxy.to("queue/send").length, 20);
      assert.equal((await direct.request("queue/show", { queue })).ready, 20);
    });
  }

  test("call no refusal certain after a try whose answer was lost", async (t) => {
    const refused = { error: { code: "QueueFull", outcome: "not_done", detail: "full" } };
    const answer = { failed: 1, results: [{ sent: { id: 1, duplicate: true } }, refused] };
    const { proxy, note } = await relayed(t, { toNode: () => proxy.calls.length > 1 && answer, toClient: losingFirstAnswer() });
    assert.deepEqual(await outcomes([note.send(0), note.send(1)]), [undefined, "QueueFull unknown"]);
  });

  test("do not wait for one that has to be repeated", async (t) => {
    const repeated = gate();
    const answer = { failed: 1, results: [{ sent: { id: 1, duplicate: false } }, { error: NO_LEADER }] };
    const { note, stored } = await relayed(t, { toNode: ({ route }) => (route === "queue/send-batch" ? answer : repeated) });
    const [first, second] = [note.send(0), note.send(1)];
    assert.equal((await first).id, "1");
    repeated.open();
    await second;
    assert.deepEqual(await stored(), [1]);
  });

  for (const when of ["the upgrade", "a try that fails"]) {
    test(`leave out one that is aborted during ${when}`, async (t) => {
      const stop = new AbortController();
      const hooks =
        when === "the upgrade" ? { onUpgrade: () => stop.abort() } : { toNode: () => !stop.signal.aborted && (stop.abort() ?? NO_LEADER) };
      const { note, stored } = await relayed(t, hooks);
      const sends = range(3).map((n) => note.send(n, n === 1 ? { signal: stop.signal } : {}));
      assert.equal((await Promise.allSettled(sends))[1].reason, stop.signal.reason);
      assert.deepEqual(await stored(), [0, 2]);
    });
  }

  test("take turns with those to another queue", async (t) => {
    const held = [];
    const hold = ({ body }) =>
      new Promise((resolve) => held.push(() => resolve({ results: body.messages.map(() => ({ sent: { id: 1 } })) })));
    const { proxy, trine, note } = await relayed(t, { toNode: (frame) => frame.kind === KIND.call && hold(frame) });
    const stop = new AbortController();
    t.after(() => stop.abort());
    const other = trine.task("other", { queue: "other" });
    for (const n of range(5_000)) note.send(n, { signal: stop.signal }).catch(() => {});
    for (const n of range(2)) other.send(n, { signal: stop.signal }).catch(() => {});
    await until(() => held.length === 8);
    for (const answer of held.slice(0, 2)) answer();
    await until(() => proxy.calls.length > 9);
    assert.equal(proxy.calls[9].body.queue, "other");
  });

  test("ask for an upgrade of a node that lacks the id of a batch", async (t) => {
    const refusal = { code: "InvalidArgument", outcome: "refused", detail: "/dedup_id is unknown" };
    const { note } = await relayed(t, { toNode: () => refusal });
    const advice = { hint: "needs_level", message: /upgrade the nodes first/ };
    await Promise.all([note.send(1), note.send(2), note.sendMany([3, 4])].map((call) => assert.rejects(call, advice)));
  });

  test("share an ordinary request too, which stays small", async (t) => {
    const proxy = await recorder();
    const note = fixture(t, { urls: proxy.url, clock: stoppedClock() }).task("note");
    await Promise.all(range(100).map(() => note.send('"'.repeat(4_000))));
    assert(proxy.seen.length < 10 && proxy.seen.every(({ bytes }) => bytes <= 512 << 10));
  });
});

describe("writes that begin together", { concurrency: true, timeout: PATIENCE_MS }, () => {
  test("go alone and in their order if they have the same key, because a batch would need a commit for each", async (t) => {
    const { proxy, trine, queue: key } = await relayed(t);
    const keys = [`${key}a`, `${key}b`, ...range(20).map(() => key)];
    const versions = await Promise.all(keys.map((each, index) => trine.cache.set(each, index)));
    assert.deepEqual(
      proxy.to("cache/put-batch").map(({ body }) => body.entries.length),
      [2],
    );
    assert.deepEqual(await trine.cache.entry(key), { value: 21, version: versions[21] });
  });

  test("share a request unless they have a condition, and keep their options", async (t) => {
    const { proxy, trine, direct, queue: key } = await relayed(t);
    const { cache } = trine;
    const writes = [cache.set(key, 1), cache.set(`${key}t`, 3, { ttl: 600_000 }), cache.set(`${key}c`, 4, { ifExists: false })];
    const versions = await Promise.all(writes);
    assert.deepEqual(
      proxy.calls.map(({ route }) => route),
      ["cache/put-batch", "cache/put"],
    );
    assert.deepEqual(await cache.entry(key), { value: 1, version: versions[0] });
    assert((await direct.request("cache/ttl", { key: `${key}t` })).ttl_ms > 0);

    await Promise.all([true, true, false, false].map((evictable, n) => cache.set(`${key}${n}`, n, { evictable })));
    assert.deepEqual(
      proxy.to("cache/put-batch").map(({ body }) => body.evictable),
      [undefined, true, false],
    );
  });

  test("do not share a refusal", async (t) => {
    const { trine, queue: key } = await relayed(t);
    const writes = [trine.cache.set("", 0), trine.cache.set(key, 1), trine.cache.set(key, 2, { ttl: Number.NaN })];
    assert.deepEqual(await outcomes(writes), ["InvalidArgument refused", undefined, "TypeError undefined"]);
    assert.equal(await trine.cache.get(key), 1);
  });

  test("are not repeated after a lost answer", async (t) => {
    const { proxy, trine, queue: key } = await relayed(t, { toClient: losingFirstAnswer() });
    assert.deepEqual(await outcomes([trine.cache.set(key, 1), trine.cache.set(`${key}b`, 2)]), Array(2).fill("NoAnswer unknown"));
    assert.equal(proxy.calls.length, 1);
  });

  test("are repeated only if they are certainly not done", async (t) => {
    const unknown = { code: "OutcomeUnknown", outcome: "unknown", detail: "perhaps" };
    const answer = { failed: 2, results: [{ version: "1.0" }, { error: NO_LEADER }, { error: unknown }] };
    const { proxy, trine, queue } = await relayed(t, { toNode: ({ route }) => route === "cache/put-batch" && answer });
    assert.deepEqual(await outcomes(range(3).map((n) => trine.cache.set(queue + n, n))), [undefined, undefined, "OutcomeUnknown unknown"]);
    assert.deepEqual(
      proxy.to("cache/put").map(({ body }) => body.key),
      [`${queue}1`],
    );
  });
});
