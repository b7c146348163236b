// The lines that an attempt logs, on their way to the history of its job.

import assert from "node:assert/strict";
import { Console } from "node:console";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { gate } from "./relay.mjs";
import { api, fixture, internalPath, PATIENCE_MS, recorder, start, TESTS_AT_ONCE, until, url, WAIT } from "./setup.mjs";

const REPORT_LOG = "queue/report-log";
const LOG_BYTES_MAX = 8_192;
const NEEDS_LEVEL = { status: 400, body: { code: "InvalidArgument", outcome: "refused", detail: "too new", hint: "needs_level" } };
/** Unlike the console, this prints nothing between the results of the tests. */
const logger = new Console(api.jobLogStream());

/** The attempts of a job, once so many of them have a log. */
function attemptsOf({ trine, queue }, { id }, logged = 1) {
  return until(async () => {
    const { job } = await trine.request("job/show", { queue, id: Number(id) });
    return job?.attempts.filter(({ log }) => log).length >= logged && job.attempts;
  });
}

async function logOf(bench, job) {
  return (await attemptsOf(bench, job))[0].log.replaceAll(/^\d{4}-\S+Z /gm, "");
}

/** Runs a program that has `trine` and `queue`, for the tests that use the real console. */
function startProgram(t, { queue }, code) {
  const prelude = `const { Trine, jobLogStream } = require("trine"); const trine = new Trine(), queue = process.argv[1];`;
  const child = start(process.execPath, ["-e", prelude + code, queue], { TRINE_URLS: url });
  t.after(() => child.kill("SIGKILL"));
  return child;
}

describe("the log of an attempt", { concurrency: TESTS_AT_ONCE, timeout: 3 * PATIENCE_MS }, () => {
  test("has what the console prints, which stays as it is", async (t) => {
    const bench = fixture(t);
    const child = startProgram(
      t,
      bench,
      `const original = console.log;
      trine.task("off", { queue }, () => console.log(console.log === original));
      trine.task("on", { queue, logs: true }, () => {
        console.log("%d items", 2, { a: 1 });
        console.debug("fine");
        console.count("turn");
        console.warn("odd");
        console.error("bad");
      });
      trine.task("redirected", { queue, logs: true }, () => console.info("once"));
      trine.worker({ concurrency: 1 }).on("completed", ({ name }) => {
        if (name !== "on") return;
        console.info = (text) => console.log(text) ?? jobLogStream().write(text);
        console.log("outside");
      });`,
    );
    const [, on] = [await bench.task("off").send(), await bench.task("on").send()];
    assert.equal(await logOf(bench, on), "INFO 2 items { a: 1 }\nDEBUG fine\nINFO turn: 1\nWARN odd\nERROR bad\n");
    await until(() => child.lines.includes("outside"));
    assert.equal(await logOf(bench, await bench.task("redirected").send()), "INFO once\n");
    await until(() => child.lines.includes("once") && child.log.includes("bad"));
    assert.deepEqual([child.lines, child.log], [["true", "2 items { a: 1 }", "fine", "turn: 1", "outside", "once"], "odd\nbad\n"]);
  });

  test("has only its own lines, also from steps, branches and callbacks", async (t) => {
    const bench = fixture(t);
    const allStarted = gate();
    let started = 0;
    const handler = async (job) => {
      logger.log("begun", job.data);
      if (++started === 5) allStarted.open();
      await allStarted;
      await job.all([() => job.step("one", () => logger.log("step", job.data))]);
      await new Promise((resolve) => setImmediate(() => resolve(logger.log("callback", job.data))));
    };
    const jobs = await bench.task("task", handler, { logs: true }).sendMany(Array(5).keys());
    bench.work();
    for (const [n, job] of jobs.entries()) assert.equal(await logOf(bench, job), `begun ${n}\nstep ${n}\ncallback ${n}\n`);
  });

  test("lacks the lines of the listeners that run while its handler checks its signal", async (t) => {
    const bench = fixture(t);
    const [spinnerStarted, otherEnded] = [gate(), gate()];
    let hasFailed = false;
    const spin = async (job) => {
      spinnerStarted.open();
      await otherEnded;
      // The report of the other job leaves in this turn of the event loop.
      await new Promise(setImmediate);
      await new Promise(setImmediate);
      // From here on, only the check of the signal reads the events of the background thread.
      while (!hasFailed && !job.signal.aborted) await null;
      logger.log("own");
    };
    const fail = async () => {
      await spinnerStarted;
      otherEnded.open();
      throw new Error("down");
    };
    const spinner = await bench.task("spin", spin).send();
    await bench.task("fail", fail, { attempts: 1 }).send();
    bench.work({ logs: true }).worker.on("failed", () => {
      logger.log("another job has failed");
      hasFailed = true;
    });
    assert.equal(await logOf(bench, spinner), "own\n");
  });

  test("is reported after a failure, a snooze, a sleep, a call and a timeout", async (t) => {
    const bench = fixture(t);
    let runs = 0;
    const flaky = (job) => {
      logger.log("run", ++runs);
      if (runs === 1) throw new Error("down");
      if (runs === 2) throw new api.Snooze(0);
      return job.sleep("nap", 3_600_000);
    };
    const idle = bench.task("idle", undefined, { queue: `${bench.queue}.idle` });
    const untilAborted = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", resolve));
    const jobs = {
      flaky: await bench.task("flaky", flaky, { backoff: 1 }).send(),
      caller: await bench.task("caller", (job) => logger.log("caller") ?? job.call("call", idle)).send(),
      slow: await bench.task("slow", (job) => logger.log("slow") ?? untilAborted(job), { timeout: 50, attempts: 1 }).send(),
    };
    bench.work({ logs: true });
    const attempts = await attemptsOf(bench, jobs.flaky, 3);
    assert.equal(attempts.map(({ log }) => log).join("|"), "run 1\n|run 2\n|run 3\n");
    assert.match(attempts[0].traceback, /down/);
    for (const name of ["caller", "slow"]) assert.equal(await logOf(bench, jobs[name]), `${name}\n`);
  });

  test("follows a timeout that was reported while its handler blocked the event loop", async (t) => {
    const bench = fixture(t);
    const child = startProgram(
      t,
      bench,
      `const block = () => { console.log("blocking"); require("node:fs").readSync(0, Buffer.alloc(1)); };
      trine.task("block", { queue, logs: true, timeout: 1 }, block);
      trine.worker();`,
    );
    const block = bench.task("block", undefined, { attempts: 1 });
    const job = await block.send();
    await until(async () => (await block.state(job)).state === "dead");
    child.stdin.write("\n");
    assert.equal(await logOf(bench, job), "INFO blocking\n");
  });

  for (const [logs, expected] of [
    [undefined, ["on\n"]],
    [true, ["on\n", "unset\n"]],
  ]) {
    test(`is sent as its task says, or else a worker with logs: ${logs}, and never if it is empty`, async (t) => {
      const proxy = await recorder();
      const { task, work } = fixture(t, { urls: proxy.url });
      for (const [name, own] of Object.entries({ on: true, off: false, unset: undefined, silent: true })) {
        await task(name, () => void (name === "silent" || logger.log(name)), { logs: own, keep: undefined }).send();
      }
      const { worker, completed } = work({ logs });
      await until(() => completed.length === 4);
      await worker.close();
      const sent = proxy.to(REPORT_LOG).map(({ body }) => body.log);
      assert.deepEqual(sent.sort(), expected);
      assert.throws(() => task("wrong", () => {}, { logs: "false" }), /give true or false/);
      assert.throws(() => work({ logs: "false" }), /give true or false/);
    });
  }

  for (const [what, fault, warnings] of [
    ["refused by the cluster", NEEDS_LEVEL, 1],
    ["unknown to the node", 404, 1],
    ["never answered", new Promise(() => {}), 0],
  ]) {
    test(`costs no job its result or its traceback if it is ${what}`, async (t) => {
      const proxy = await recorder(({ route }) => route === REPORT_LOG && fault);
      const { task, work } = fixture(t, { urls: proxy.url });
      const check = task("check", ({ data }) => logger.log("line") ?? (data || assert.fail("down")), { attempts: 1 });
      const { worker, error } = work({ logs: true, concurrency: 1, grace: 10 * PATIENCE_MS });
      const failing = await check.send(0);
      assert.equal(await check.result(await check.send(7), WAIT), 7);
      assert.match(await until(async () => (await check.state(failing)).traceback), /down/);
      await until(() => error.length >= warnings);
      await worker.close();
      assert.equal(error.length, warnings);
    });
  }

  test("slows down the jobs behind a backlog, and is dropped only while the cluster takes none", async () => {
    const { LogReports } = createRequire(import.meta.url)(internalPath("log-reports.js"));
    const [answers, errors, stalled] = [[], [], gate()];
    const nodes = { call: () => new Promise((resolve) => answers.push(resolve)) };
    const reports = new LogReports(nodes, "q", { onError: ({ code }) => errors.push(code), onRoom: stalled.open });
    const sends = Array.from({ length: 2_000 }, () => reports.send("receipt", "line"));
    assert.deepEqual([reports.holdsBackJobs, answers.length, errors], [true, 2_000, []]);
    await stalled;
    await reports.send("receipt", "line");
    assert.deepEqual([reports.holdsBackJobs, answers.length, errors], [false, 2_000, ["TooManyInFlight"]]);
    answers[0]();
    await sends[0];
    assert.equal(reports.holdsBackJobs, true);
    for (const answer of answers) answer();
    await reports.finish();
    assert.equal(reports.holdsBackJobs, false);
  });

  test("is cut at the front, at a line or else at a character", () => {
    const { AttemptLog } = createRequire(import.meta.url)(internalPath("logs.js"));
    const cut = (lines) => {
      const log = new AttemptLog();
      for (const line of lines) log.add(line);
      return log.close();
    };
    for (const length of [64, 100]) {
      const lines = Array.from({ length: 1_000 }, (_, n) => `${n}\n`.padStart(length));
      assert.equal(cut(lines), lines.slice(-Math.floor(LOG_BYTES_MAX / length)).join(""));
    }
    assert.equal(cut([`${"😀".repeat(1 << 20)}\n`, "end\n"]), `${"😀".repeat(Math.floor((LOG_BYTES_MAX - 5) / 4))}\nend\n`);
  });

  test("may have any characters", async (t) => {
    const bench = fixture(t);
    const job = await bench.task("task", () => logger.log("\0\x1b[31m é \ud83d"), { logs: true }).send();
    bench.work();
    assert.equal(await logOf(bench, job), "\0\x1b[31m é \ufffd\n");
  });
});
