// The drain with the default grace period. Many platforms send SIGKILL 30 seconds after SIGTERM.

import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { stoppedClock } from "./clock.cjs";
import { BE_PATIENT, fixture, internalPath, PATIENCE_MS, source, standIn, start, until, url } from "./setup.mjs";

const KILL_MS = 30_000;
// With its only slot taken, a worker has no poll to wait for.
const SETTINGS = { concurrency: 1, visibility: 3_600_000 };

const PROGRAM = `${BE_PATIENT}
const clock = require(${JSON.stringify(join(source, "test/clock.cjs"))}).stoppedClock();
Object.assign(require(${JSON.stringify(internalPath("timers.js"))}).processClock, clock);
const trine = new (require("trine").Trine)({}, clock);
trine.task("hung", { queue: process.argv[1] }, () => new Promise(() => setImmediate(terminate)));
trine.worker(${JSON.stringify(SETTINGS)});
async function terminate() {
  process.emit("SIGTERM", "SIGTERM");
  while (clock.now() + 100 < ${KILL_MS}) {
    clock.advance(100);
    await new Promise(setImmediate);
  }
  process.kill(process.pid, "SIGKILL");
}`;

/** Closes a worker whose handler ignores its signal, and returns at `finish`. The clock stands at the start of the drain. */
async function beginDrain(t, urls = url) {
  const clock = stoppedClock();
  const { trine, queue, task, work } = fixture(t, { urls, clock });
  let running;
  const deaf = task("deaf", ({ signal }) => new Promise((finish) => (running = { signal, finish })));
  const job = await deaf.send();
  const { worker, error } = work(SETTINGS);
  await until(() => running);
  return { ...running, clock, trine, queue, error, closed: worker.close(), state: async () => (await deaf.state(job)).state };
}

const takingNoReport = () => standIn((path) => path === "/v1/queue/snooze" && "silence");

describe("the default drain", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("lets a job finish for 20 seconds", async (t) => {
    const { clock, finish, closed, state } = await beginDrain(t);
    clock.advance(19_999);
    finish();
    await closed;
    assert.equal(await state(), "done");
  });

  test("gives a hung job back within 30 seconds", async (t) => {
    const { clock, signal, closed, trine, queue, error } = await beginDrain(t);
    clock.advance(20_000);
    assert.equal(signal.aborted, true);
    clock.advance(5_000);
    await closed;
    assert.deepEqual(error, []);
    const { messages } = await trine.request("queue/receive", { queue });
    assert.equal(messages[0].attempt, 1);
  });

  test("ends within 30 seconds although no node takes a report", async (t) => {
    let isAway = true;
    t.after(() => (isAway = false));
    const urls = await standIn((path) => path === "/v1/queue/snooze" && isAway && "hang up");
    const { clock, closed, error } = await beginDrain(t, urls);
    clock.advance(KILL_MS - 1);
    const outcome = await Promise.race([closed.then(() => "closed"), setImmediate("still draining")]);
    // A worker that is still draining has to end with its test.
    clock.advance(PATIENCE_MS);
    assert.equal(outcome, "closed");
    assert.match(error.join("\n"), /may run again/);
  });

  test("ends the process within 30 seconds of SIGTERM", async (t) => {
    const { queue, task } = fixture(t);
    await task("hung").send();
    const child = start(process.execPath, ["-e", PROGRAM, queue], { TRINE_URLS: await takingNoReport() });
    await until(() => child.exitCode !== null || child.signalCode);
    assert.deepEqual([child.exitCode, child.signalCode], [0, null], child.log);
  });
});
