// Jobs with many steps or calls: the steps that a worker keeps, calls that wait for their results, and patches.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { gate } from "./relay.mjs";
import { fixture, internalPath, PATIENCE_MS, recorder, run, until, WAIT } from "./setup.mjs";

const { StepCache, resumeSteps } = createRequire(import.meta.url)(internalPath("known-steps.js"));
const RESUME = "queue/resume-steps";
const MIB = 1 << 20;
const entry = (name, text, age_ms = 0) => ({ kind: "run", name, state: "done", value: { text }, age_ms, awaited: false });

/** Reads steps from a node that has these answers, and returns them with the requests. */
async function read(pages, earlier) {
  const requests = [];
  const call = async (_, request) => pages[requests.push(request) - 1];
  const { known } = await resumeSteps({ call }, {}, {}, earlier);
  return { known, requests, steps: [...known.steps.values()] };
}

// This program has a clock of its own, which only its steps move. Each of them takes most of the timeout, and a proxy answers each call.
const TIMED = `let time = 0;
const { hrtime } = process;
process.hrtime = () => hrtime().map((part, index) => (index === 0 ? part + time / 1_000 : part));
const trine = new (require("trine").Trine)();
const child = trine.task("child", { queue: "elsewhere" });
const work = (job, name) => job.step(name, () => void (time += 600_000));
trine.task("flow", { queue: process.argv[1], timeout: 1_000_000 }, async (job) => {
  for (const n of [1, 2, 3]) {
    await work(job, "work " + n);
    console.log(await job.call("call " + n, child));
  }
  await work(job, "work 4");
  await work(job, "work 5");
  await work(job, "work 6");
});
const end = (_, error) => console.log(error?.name) ?? worker.close();
const worker = trine.worker({ visibility: 43_200_000 }).on("completed", end).on("failed", end);`;

describe("the steps that a worker keeps", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("are those of all pages, and age and change with the next read", async () => {
    const pages = [
      { steps: [entry("a", "1", 5)], version: "first", next: 1 },
      { steps: [entry("b", "2")], version: "later" },
    ];
    const first = await read(pages);
    assert.deepEqual([first.known.version, first.known.bytes], ["first", 2 * 258]);

    const changes = [
      { steps: [entry("b", "22")], version: "second", aged_ms: 10, next: 2 },
      { steps: [entry("c", "3")], aged_ms: 11 },
    ];
    const second = await read(changes, first.known);
    assert.deepEqual(second.requests, [
      { from: 0, known: "first" },
      { from: 2, known: "first" },
    ]);
    assert.deepEqual([second.steps, second.known.bytes], [[entry("a", "1", 15), entry("b", "22"), entry("c", "3")], 3 * 258 + 1]);

    const anew = { steps: [entry("d", "4")], version: "third" };
    assert.deepEqual((await read([anew], first.known)).steps, anew.steps);
    assert.deepEqual((await read([changes[0], { steps: [] }, anew], first.known)).steps, anew.steps);
  });

  test("have at most 64 MiB, and those of the job that has run least recently go first", async () => {
    const { known } = await read([{ steps: [entry("a", "x".repeat(MIB - 257))] }]);
    const cache = new StepCache();
    for (let job = 0; job < 64; job++) cache.keep(`${job}`, known);
    cache.keep("0", cache.take("0"));
    cache.keep("64", known);
    cache.keep("too large", { ...known, bytes: 64 * MIB + 1 });
    const kept = ["0", "1", "2", "64", "too large"].filter((job) => cache.take(job));
    assert.deepEqual(kept, ["0", "2", "64"]);
  });

  test("spare a replay the outcomes that it has read before, and are dropped when the job is dead", async (t) => {
    const proxy = await recorder();
    const { task, work } = fixture(t, { urls: proxy.url });
    const lengths = [];
    const flow = task("flow", async (job) => {
      lengths.push((await job.step("answer", () => "x".repeat(500_000))).length);
      for (const name of ["one", "two", "three"]) await job.sleep(name, 86_400_000);
      assert.fail("the end");
    });
    const { failed } = work();
    const job = await flow.send(undefined, { attempts: 1, unique: "order" });
    for (let runs = 1; runs <= 4; runs++) {
      await until(async () => lengths.length === runs && /delayed|dead/.test((await flow.state(job)).state));
      await flow.runNow(job);
    }
    await until(() => failed.length === 2);
    // A slow request is sent again, with the same receipt.
    const answered = proxy.to(RESUME).filter(({ answerBytes }) => answerBytes);
    const resumes = [...new Map(answered.map((noted) => [noted.body.receipt, noted])).values()];
    const fetched = resumes.map(({ answerBytes }) => answerBytes > 500_000);
    assert.deepEqual([fetched, lengths], [[false, true, false, false, true], Array(5).fill(500_000)]);
  });
});

describe("a call", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  /** A proxy that answers each call which may wait with its result. Whether a node does so depends on the speed of the called job. */
  function quickCalls() {
    return recorder(({ body }) => body.call?.may_wait && { kind: "call", name: body.name, state: "done", value: { text: "7" }, age_ms: 0 });
  }

  test("may wait unless it is in a branch or a combinator, its queue has no free slot, or its worker stops", async (t) => {
    const proxy = await quickCalls();
    const { task, work } = fixture(t, { urls: proxy.url });
    const [own, other] = [task("own", () => {}), fixture(t).task("other")];
    const [hasStarted, isClosing] = [gate(), gate()];
    const calls = {
      alone: (job) => job.call("alone", other),
      branch: (job) => job.all([() => job.call("branch", other)]),
      combinator: (job) => Promise.all([job.call("combinator", other)]),
      full: (job) => job.call("full", own),
      free: (job) => job.call("free", own),
      async stopping(job) {
        hasStarted.open();
        await isClosing;
        await job.call("stopping", other);
      },
    };
    const flow = task("flow", (job) => calls[job.data](job), { attempts: 1 });
    const requestOf = (name) => until(() => proxy.to("queue/step").find(({ body }) => body.name === name));
    const single = work({ concurrency: 1, grace: PATIENCE_MS });
    for (const name of ["alone", "branch", "combinator", "full", "stopping"]) await flow.send(name);
    await hasStarted;
    const closed = single.worker.close();
    isClosing.open();
    await closed;
    work();
    assert.equal(await flow.result(await flow.send("free"), WAIT), 7);
    const requests = await Promise.all(Object.keys(calls).map(requestOf));
    const waiting = requests.filter(({ body }) => body.call.may_wait).map(({ body }) => body.name);
    assert.deepEqual(waiting, ["alone", "free"]);
  });

  test("that has waited starts the timeout again", async (t) => {
    const proxy = await quickCalls();
    const { queue, task } = fixture(t);
    await task("flow").send(undefined, { attempts: 1 });
    const printed = await run(process.execPath, ["-e", TIMED, queue], { env: { TRINE_URLS: proxy.url } });
    assert.equal(printed, "7\n7\n7\nTimeoutError\n");
  });

  test("gets its result from a node, whether or not that has waited", async (t) => {
    const { task, work } = fixture(t);
    const next = task("next", ({ data }) => data + 1);
    const flow = task("flow", async (job) => {
      let count = 0;
      for (let n = 0; n < 20; n++) count = await job.call(`next ${n}`, next, count);
      return count;
    });
    work();
    assert.equal(await flow.result(await flow.send(undefined, { attempts: 1 }), WAIT), 20);
  });
});

describe("a patch", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("gives flows that ask at once the same answer, and needs a name that fits a step", async (t) => {
    const { task, work } = fixture(t);
    const flow = task("flow", async (job) => {
      await assert.rejects(job.patched("x".repeat(115)), /the name of a patch has 1 to 114 bytes/);
      const ask = () => job.patched("x".repeat(114));
      const answers = await Promise.all([ask(), ask()]);
      await job.step("inside", () => assert.rejects(ask, /job.patched is inside the step/));
      await job.sleep("nap", 1);
      return [...answers, await ask()];
    });
    work();
    assert.deepEqual(await flow.result(await flow.send(undefined, { attempts: 1 }), WAIT), [true, true, true]);
  });
});
