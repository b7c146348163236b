// Steps beside each other, beside failures, and beside locks.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fixture, PATIENCE_MS, recorder, standIn, until, WAIT } from "./setup.mjs";

const DAY_MS = 86_400_000;
const ONCE = { attempts: 1 };

/** Waits until the node has a step of a running job. */
function stepIsStored(trine, job, name) {
  return until(async () => {
    const { steps } = await trine.request("queue/state", { queue: job.queue, job: { id: Number(job.id) } });
    return steps?.some((step) => step.name === name);
  });
}

describe("a job with steps", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("suspends past catch and finally, stores the steps that run, and aborts the job's signal", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const seen = [];
    const signals = [];
    let finish;
    const slow = () => new Promise((resolve) => (finish = () => resolve(seen.push("step"))));
    const flow = task("flow", async (job) => {
      signals.push(job.signal);
      try {
        return await job.all([() => job.step("slow", slow), () => job.wait("go")]);
      } catch {
        seen.push("catch");
      } finally {
        seen.push("finally");
      }
    });
    work();
    const job = await flow.send(undefined, { attempts: 1 });
    await until(async () => finish && (await trine.request("queue/state", { queue, job: { id: Number(job.id) } })).steps?.length);
    finish();
    await until(async () => (await flow.state(job)).state === "delayed");
    assert.ok(signals[0].aborted);
    await flow.signal(job, "go", "now");
    assert.deepEqual(await flow.result(job, WAIT), [1, "now"]);
    assert.deepEqual(seen, ["step", "finally"]);
  });

  test("counts a step's failure beside a sleep, and rejects a step that cannot be stored", async (t) => {
    const { task, work } = fixture(t);
    const both = task("both", (job) => job.all([() => job.sleep("day", DAY_MS), () => job.step("bad", () => assert.fail("down"))]));
    const large = task("large", (job) => job.step("large", () => "x".repeat(1 << 20)).catch(() => "swallowed"));
    const odd = task("odd", (job) => job.step("odd", () => new Map()).catch(() => "swallowed"));
    work();
    await assert.rejects(odd.result(await odd.send(), WAIT), /which JSON does not have/);
    await assert.rejects(both.result(await both.send(undefined, { attempts: 1 }), WAIT), /down/);
    await assert.rejects(large.result(await large.send(), WAIT), /TooLarge/);
  });

  test("waits only when each branch has ended or waits, also beside a lock or after one", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const flow = task("flow", (job) => {
      const ask = async () => {
        await until(async () => (await trine.request("queue/state", { queue, job: { id: Number(job.id) } })).steps?.length);
        return trine.withLock(queue, () => job.step("ask", async () => (await flow.signal(job, "answer", "yes")).late));
      };
      const wait = async () => {
        await trine.withLock(queue, () => {});
        return job.wait("answer");
      };
      return job.all([() => job.all([wait]), ask]);
    });
    work();
    assert.deepEqual(await flow.result(await flow.send(undefined, ONCE), WAIT), [["yes"], false]);
  });

  test("refuses a wait under a lock before it begins, and releases the lock", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const ran = [];
    const flow = task("flow", (job) => {
      const waits = {
        sleep: () => job.sleep("pause", 1),
        wait: () => job.wait("pause", { timeout: 1 }),
        branch: () => job.all([() => job.sleep("pause", 1)]),
      };
      return trine.withLock(queue, async () => {
        await waits[job.data]().catch(() => "swallowed");
        await job.step("after", () => ran.push(job.data));
      });
    });
    work();
    for (const job of await flow.sendMany(["sleep", "wait", "branch"], ONCE)) {
      await assert.rejects(flow.result(job, WAIT), /the step 'pause' would release the lock/);
    }
    assert.deepEqual(ran, []);
    await trine.withLock(queue, () => {}, { wait: PATIENCE_MS });
  });

  test("refuses the first question about a patch in a branch", async (t) => {
    const { task, work } = fixture(t);
    const flow = task("flow", async (job) => {
      if (job.data) await job.patched("tax");
      return job.all([() => job.patched("tax")]);
    });
    work();
    await assert.rejects(flow.result(await flow.send(false, ONCE), WAIT), /ask job.patched\('tax'\) before the branches begin/);
    assert.deepEqual(await flow.result(await flow.send(true, ONCE), WAIT), [true]);
  });

  test("refuses a wait in a combinator of promises", async (t) => {
    const { task, work } = fixture(t);
    const flow = task("flow", (job) => {
      const deep = async () => void (await job.wait("never"));
      const wait = job.data === "race" ? job.wait("never") : deep();
      return Promise[job.data]([wait, new Promise(() => {})]).catch(() => "swallowed");
    });
    work();
    for (const job of await flow.sendMany(["all", "allSettled", "any", "race"], ONCE)) {
      await assert.rejects(flow.result(job, WAIT), /the step 'never' .* use job.all/);
    }
  });

  test("refuses a wait beside a flow that takes steps, also one that shows only later", async (t) => {
    const { trine, task, work } = fixture(t);
    const flow = task("flow", async (job) => {
      const wait = async () => void (await job.wait("answer"));
      const ask = async () => {
        if (job.data !== "early") await until(async () => (await flow.state(job)).state === "delayed");
        for (let n = 0; job.data !== "returns"; n++) await job.step(`ask ${n}`, () => stepIsStored(trine, job, "answer"));
      };
      await Promise.race([wait(), ask()]);
    });
    const events = work();
    await assert.rejects(flow.result(await flow.send("early", ONCE), WAIT), /the step 'ask \d+' .* use job.all/);
    await assert.rejects(flow.result(await flow.send("late", ONCE), WAIT), /'ask 0' comes beside a wait/);
    await assert.rejects(flow.result(await flow.send("returns", ONCE), WAIT), /'return' comes beside a wait/);
    assert.deepEqual(events.error, []);
  });

  test("goes on after a wait if its handler ends at its signal", async (t) => {
    const { task, work } = fixture(t);
    const flow = task("flow", (job) => {
      const nap = async () => (await job.sleep("nap", 300)) ?? "awake";
      const limit = sleep(DAY_MS, 0, { signal: job.signal, ref: false });
      return Promise.race([nap(), job.data ? limit : limit.catch(() => "aborted")]);
    });
    work();
    for (const job of await flow.sendMany([true, false], ONCE)) assert.equal(await flow.result(job, WAIT), "awake");
  });

  test("is done when its handler returns beside a wait", async (t) => {
    const { trine, task, work } = fixture(t);
    const flow = task("flow", (job) => {
      const nap = async () => void (await job.sleep("day", DAY_MS));
      return Promise.race([nap(), job.step("work", () => stepIsStored(trine, job, "day").then(() => "won"))]);
    });
    work();
    assert.equal(await flow.result(await flow.send(undefined, ONCE), WAIT), "won");
  });

  test("stores the steps that run before it fails or is rejected", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const bad = { throws: () => assert.fail("down"), large: () => "x".repeat(1 << 20) };
    const flow = task("flow", (job) =>
      Promise.all([job.step("slow", () => stepIsStored(trine, job, "bad")), job.step("bad", bad[job.data])]),
    );
    work();
    for (const job of await flow.sendMany(Object.keys(bad), ONCE)) {
      await assert.rejects(flow.result(job, WAIT), /down|TooLarge/);
      const { steps } = await trine.request("queue/state", { queue, job: { id: Number(job.id) } });
      assert.equal(steps.find(({ name }) => name === "slow")?.state, "done");
    }
  });

  test("is woken by its signal although a request to ignore that wait arrives late", async (t) => {
    const { trine, queue, task } = fixture(t);
    const proxy = await recorder(async (noted) => {
      const [held] = proxy.to("queue/ignore-steps");
      if (noted === held) return { code: "OutcomeUnknown", outcome: "unknown", detail: "no answer from the leader" };
      // The request reaches the node at the worst time, just before the job is put off.
      if (noted.route === "queue/snooze") await trine.request(held.route, held.body).catch(() => {});
      return undefined;
    });
    const behindProxy = fixture(t, { urls: proxy.url });
    behindProxy.trine.task("flow", { queue, keep: 600_000 }, async (job) => {
      await job.first("round", { paid: () => job.wait("paid"), atOnce: () => {} });
      return job.wait("paid");
    });
    behindProxy.work();
    const flow = task("flow");
    const job = await flow.send(undefined, ONCE);
    await until(async () => (await flow.state(job)).state === "delayed");
    await flow.signal(job, "paid", 7);
    assert.notEqual((await flow.state(job)).state, "delayed");
    assert.equal(await flow.result(job, WAIT), 7);
  });

  test("repeats a request and not the work while the cluster is away, and uses no attempt", async (t) => {
    const away = { code: "NoLeader", outcome: "not_done", detail: "no leader", retry_after_ms: 1_100 };
    const faults = { "/v1/queue/resume-steps": [away], "/v1/queue/step": [away] };
    const { queue, task } = fixture(t);
    const { trine, work } = fixture(t, { urls: await standIn((path) => faults[path]?.shift()), deadline: 1_000 });
    let runs = 0;
    trine.task("flow", { queue, keep: 600_000 }, (job) => job.step("count", () => ++runs));
    work();
    const flow = task("flow");
    assert.equal(await flow.result(await flow.send(undefined, ONCE), WAIT), 1);
  });
});
