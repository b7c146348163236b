// The stream of a job: how a worker emits it, and how a reader follows it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { gate } from "./relay.mjs";
import { declarePartitions, fixture, PATIENCE_MS, recorder, standIn, until, url, WAIT } from "./setup.mjs";

const EMIT = "queue/emit";
const ONCE = { attempts: 1 };
const NO_LEADER = { code: "NoLeader", outcome: "not_done", detail: "no leader" };
const OVERLOADED = { code: "Overloaded", outcome: "not_done", detail: "node1 is short of space" };
const numbers = (count) => [...Array(count).keys()];
const turn = () => new Promise(setImmediate);

async function collect(events) {
  const all = [];
  for await (const event of events) all.push(event);
  return all;
}

/** A stream in short: `STEP: VALUE`, `STEP: restart`, and the job's last state. */
async function outline(task, job) {
  const events = await collect(task.events(job));
  return events.map(({ kind, step, value, state }) => (kind === "end" ? state : `${step}: ${value ?? kind}`));
}

/** Runs a task in a worker behind a proxy, and returns the task of a client that has no proxy. */
function workBehind(t, urls, handler, options) {
  const { queue, task } = fixture(t);
  const { trine, work } = fixture(t, { urls });
  trine.task("flow", { queue, keep: 600_000, ...options }, handler);
  return { flow: task("flow"), ...work() };
}

describe("a reader of events", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("gets each event once through the loss of its node and an election, and resumes at an offset", async (t) => {
    const { queue, task, work } = fixture(t);
    const firstIsRead = gate();
    const flow = task("flow", async (job) => {
      await job.emit(0);
      await firstIsRead;
      for (const n of numbers(600)) await job.emit(n + 1);
    });
    let isDown = false;
    const elections = [NO_LEADER, NO_LEADER, NO_LEADER];
    const urls = [await standIn(() => isDown && "hang up"), await standIn((path) => path === "/v1/queue/events" && elections.shift())];
    // An outage may last longer than the deadline of a call.
    const reader = fixture(t, { urls, deadline: 1 }).trine.queue(queue);
    work();
    const job = await flow.send();

    const seen = [];
    for await (const event of reader.events(job)) {
      seen.push(event);
      isDown = true;
      firstIsRead.open();
      if (seen.length === 300) break;
    }
    seen.push(...(await collect(reader.events(job.id, { after: seen.at(-1).offset }))));
    const { summary, ...end } = seen.pop();
    const expected = numbers(601).map((n) => ({ kind: "value", offset: n + 1, step: "", value: n }));
    assert.deepEqual(seen, expected);
    assert.deepEqual([end, typeof summary, elections], [{ kind: "end", offset: 601, step: "", state: "done" }, "string", []]);
  });

  test("stops at its signal, while it waits and in the middle of a page", async (t) => {
    const proxy = await recorder();
    const { task, work } = fixture(t, { urls: proxy.url });
    const flow = task("flow", (job) => [1, 2].forEach(job.emit, job));
    const job = await flow.send();
    const [waiting, reading] = [new AbortController(), new AbortController()];
    const first = flow.events(job, { signal: waiting.signal }).next();
    await until(() => proxy.to("queue/events").length);
    waiting.abort(new Error("enough"));
    await assert.rejects(first, /enough/);

    work();
    await flow.result(job, WAIT);
    const events = flow.events(job, { signal: reading.signal });
    assert.equal((await events.next()).value.value, 1);
    reading.abort(new Error("enough"));
    await assert.rejects(events.next(), /enough/);
  });

  test("finds a job by its unique key in a partition, and refuses a wrong offset", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    await declarePartitions(trine, queue, 3);
    const flow = task("flow", async (job) => {
      await job.step("ask", () => job.emit(2n ** 63n));
      await job.wait("go");
    });
    work();
    const job = await flow.send(undefined, { unique: "order" });
    const events = flow.events({ unique: "order" });
    assert.deepEqual((await events.next()).value, { kind: "value", offset: 1, step: "ask", value: 2n ** 63n });
    await flow.cancel(job);
    assert.equal((await events.next()).value.state, "cancelled");
    assert.deepEqual(await outline(flow, { unique: "unknown" }), ["gone"]);
    await assert.rejects(flow.events(job, { after: "1" }).next(), /after is '1'; give a whole number/);
    await assert.rejects(flow.events(job, { after: 2 }).next(), { code: "InvalidArgument" });
  });

  test("is told how many events it has missed", async (t) => {
    const last = { offset: 8, step: "ask", value: { text: "8" }, restart: false };
    const proxy = await recorder(() => ({ events: [last], missed: 5, after: 8, ended: true, state: "dead", summary: "why" }));
    const events = fixture(t, { urls: proxy.url }).trine.queue().events("1", { after: 2 });
    assert.deepEqual(await collect(events), [
      { kind: "missed", offset: 7, step: "", count: 5 },
      { kind: "value", offset: 8, step: "ask", value: 8 },
      { kind: "end", offset: 8, step: "", state: "dead", summary: "why" },
    ]);
  });
});

describe("a job that emits", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  for (const [limit, value, count] of [
    ["4,096 events", 1, 4_096],
    ["4 MiB", "x".repeat((1 << 20) - 2), 4],
  ]) {
    test(`waits beyond ${limit}, has one request in flight, and ends after its events`, async (t) => {
      const nodeAnswers = gate();
      const proxy = await recorder(({ route }) => route === EMIT && nodeAnswers);
      let buffered = 0;
      const { flow } = workBehind(t, proxy.url, async (job) => {
        for (; buffered < count + 10; buffered++) await job.emit(value);
      });
      const job = await flow.send(undefined, ONCE);
      await until(() => proxy.to(EMIT).length && buffered >= count);
      await turn();
      // A slow request is sent again, with the same count.
      const counts = new Set(proxy.to(EMIT).map(({ body }) => body.emitted));
      assert.deepEqual([buffered, [...counts]], [count, [0]]);
      nodeAnswers.open();
      const end = (await collect(flow.events(job))).at(-1);
      assert.deepEqual([end.state, end.offset], ["done", count + 10]);
    });
  }

  test("repeats a request whose answer is lost or whose node is short of disk, and neither an event nor its work", async (t) => {
    const { trine } = fixture(t);
    const faults = [OVERLOADED, { code: "OutcomeUnknown", outcome: "unknown", detail: "no answer from the leader" }];
    const proxy = await recorder(async ({ route, body }) => {
      const fault = route === EMIT && faults.shift();
      if (fault?.outcome === "unknown") await trine.request(route, body);
      return fault && { status: 503, body: fault };
    });
    const { flow } = workBehind(t, proxy.url, (job) => job.step("ask", () => ["a", "b"].forEach(job.emit, job)));
    assert.deepEqual(await outline(flow, await flow.send(undefined, ONCE)), ["ask: a", "ask: b", "done"]);
    assert.deepEqual([faults, proxy.to(EMIT)[0].body.keep_ms], [[], 600_000]);
  });

  test("is retried after a back-off if the quota has no room for its events", async (t) => {
    const tooLarge = { code: "TooLarge", outcome: "refused", detail: "the quota job_data_bytes is used up" };
    const proxy = await recorder(({ route }) => route === EMIT && { status: 413, body: tooLarge });
    const { flow, failed } = workBehind(t, proxy.url, async (job) => {
      if (job.data === "step") return job.step("ask", () => job.emit(1));
      await job.emit(1);
      if (job.data === "sleep") await job.sleep("night", 3_600_000);
    });
    for (const job of await flow.sendMany(["step", "sleep", "return"], { attempts: 2 })) {
      await assert.rejects(flow.result(job, WAIT), /job_data_bytes/);
    }
    await until(() => failed.length === 6);
  });

  test("fails at a refusal although it has ignored the promise, and stores no step whose events are missing", async (t) => {
    const forbidden = { code: "Forbidden", outcome: "refused", detail: "no events for you" };
    const proxy = await recorder(({ route }) => route === EMIT && { status: 403, body: forbidden });
    const { flow } = workBehind(t, proxy.url, async (job) => {
      const emit = () => void job.emit(1);
      if (job.data === "outside") return emit();
      return job.step("ask", emit).catch(() => "swallowed");
    });
    for (const job of await flow.sendMany(["outside", "inside"], ONCE)) await assert.rejects(flow.result(job, WAIT), /no events for you/);
    assert.deepEqual([proxy.to("queue/step"), proxy.to("queue/fail-step")], [[], []]);
  });

  test("gets an error at once for a bad value, and a LostError after its cancellation", async (t) => {
    const [hasEmitted, afterLoss] = [gate(), gate()];
    const { flow } = workBehind(t, url, async (job) => {
      assert.throws(() => job.emit(new Map()), /which JSON does not have/);
      assert.throws(() => job.emit("x".repeat(1 << 20)), { code: "TooLarge", message: /emit it in parts/ });
      const lost = once(job.signal, "abort");
      hasEmitted.open();
      await lost;
      // This rejection must not end the process.
      void job.emit(1);
      afterLoss.open(await job.emit(2).catch((error) => error.name));
    });
    const job = await flow.send();
    await hasEmitted;
    await flow.cancel(job);
    assert.equal(await afterLoss, "LostError");
  });

  test("names the events of each branch, and repeats none in a replay", async (t) => {
    const { flow } = workBehind(t, url, async (job) => {
      const branch = (name) => async () => {
        await job.step(name, () => job.emit("in"));
        await job.emit("out");
      };
      await job.all([branch("a"), branch("b")]);
      await job.emit("joined");
      await job.first("race", { quick: branch("c") });
      await job.emit("won");
      await job.sleep("nap", 1);
      await job.emit("awake");
    });
    const events = await outline(flow, await flow.send());
    assert.deepEqual(events.slice(0, 4).sort(), ["a: in", "after a: out", "after b: out", "b: in"]);
    assert.deepEqual(events.slice(4), ["after b: joined", "c: in", "after c: out", "after race: won", "after nap: awake", "done"]);
  });

  for (const [limit, value, count] of [
    ["4,096 events", 1, 4_096],
    ["4 MiB", "x".repeat((1 << 20) - 2), 4],
  ]) {
    test(`holds less than ${limit} in a replay, and restarts a part that has more`, async (t) => {
      const { flow } = workBehind(t, url, async (job) => {
        await job.step("plan", () => 1);
        for (const _ of numbers(count + 1)) await job.emit(value);
        await job.sleep("nap", 1);
      });
      const kinds = (await collect(flow.events(await flow.send()))).map(({ kind }) => kind);
      assert.deepEqual(kinds.slice(kinds.indexOf("restart")), ["restart", ...Array(count + 1).fill("value"), "end"]);
    });
  }

  test("keeps its events before a bookmark through a retry, but only if it reads that bookmark", async (t) => {
    const pages = async (job) => {
      for (let page = (job.data && (await job.bookmark())) || 0; page < 3; page++) {
        job.emit(page);
        assert(page < 1 || job.attempt > 1, "down");
        await job.updateProgress(page + 1);
      }
    };
    const { flow } = workBehind(t, url, pages, { backoff: 1 });
    const [resumed, repeated] = await flow.sendMany([true, false]);
    assert.deepEqual(await outline(flow, resumed), [": 0", "from 1: 1", "from 1: restart", "from 1: 1", "from 4: 2", "done"]);
    assert.deepEqual(await outline(flow, repeated), [": 0", ": 1", ": restart", ": 0", ": 1", ": 2", "done"]);
  });

  test("names its part in a bookmark, except while it replays", async (t) => {
    const proxy = await recorder();
    const { flow } = workBehind(t, proxy.url, async (job) => {
      await job.bookmark();
      await job.step("plan", () => job.updateProgress("inside"));
      await job.updateProgress("between");
      await job.sleep("nap", 1);
    });
    await flow.result(await flow.send(), WAIT);
    const saves = new Set(proxy.to("queue/progress").map(({ body }) => `${body.progress.text}: ${body.step}`));
    assert.deepEqual([...saves], ['"inside": plan', '"between": after plan', '"between": undefined']);
  });

  test("restarts nothing before a step when it emits about that step's retries", async (t) => {
    const handler = async (job) => {
      await job.step("plan", () => 1);
      await job.emit("planned");
      await job.step("ask", () => assert.fail("down"), { attempts: 2 }).catch(() => job.emit("failed"));
    };
    const { flow } = workBehind(t, url, handler, { backoff: 1 });
    const events = await outline(flow, await flow.send());
    assert.deepEqual(events, ["after plan: planned", "after ask: failed", "after ask: restart", "after ask: failed", "done"]);
  });
});
