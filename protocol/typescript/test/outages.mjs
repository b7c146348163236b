// Which failures of a handler's own calls use an attempt. The shared scenarios have the outage of a whole cluster.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { api, fixture, PATIENCE_MS, standIn, url, WAIT } from "./setup.mjs";

/** Runs a job with one attempt, whose first run asks a second client for a key. A second run succeeds. */
async function runCall(t, isInStep, urlOfWorker, optionsOfSecond) {
  const { task, work } = fixture(t, { urls: urlOfWorker });
  const second = new api.Trine(optionsOfSecond);
  let runs = 0;
  const call = async () => void (runs++ === 0 && (await second.request("cache/get", { key: "a" })));
  const calling = task("calling", (job) => (isInStep ? job.step("call", call) : call()), { attempts: 1 });
  work();
  return calling.result(await calling.send(0), WAIT);
}

for (const [place, isInStep] of Object.entries({ handler: false, step: true })) {
  describe(`a call that fails in a ${place}`, () => {
    test("uses an attempt if its client has a wrong address", async (t) => {
      const urls = await standIn(() => "hang up");
      await assert.rejects(runCall(t, isInStep, url, { urls, deadline: 200 }), { state: "dead" });
    });

    test("uses an attempt if its deadline is too short", async (t) => {
      const urls = await standIn((path) => path === "/v1/cache/get" && "silence");
      await assert.rejects(runCall(t, isInStep, urls, { urls, deadline: 50 }), { state: "dead" });
    });

    test("uses no attempt if another group has lost its leader", async (t) => {
      const gone = { code: "OutcomeUnknown", outcome: "unknown", detail: "the leader is gone" };
      const urls = await standIn((path) => path === "/v1/cache/get" && gone);
      await runCall(t, isInStep, urls, { urls, deadline: 3_000 });
    });
  });
}

describe("a lock that is lost in a handler", { concurrency: true }, () => {
  /** Runs a job with one attempt, whose first run waits for the loss of its lock. The lock's renewals fail with `failure`. */
  async function runLocked(t, failure) {
    const urls = await standIn((path) => path === "/v1/lock/renew" && failure);
    const { trine, queue, task, work } = fixture(t, { urls });
    let runs = 0;
    const awaitLoss = (_token, signal) => sleep(PATIENCE_MS, undefined, { signal });
    const locked = task("locked", async () => void (runs++ === 0 && (await trine.withLock(queue, awaitLoss))), { attempts: 1 });
    work();
    return locked.result(await locked.send(0), WAIT);
  }

  test("uses no attempt in an outage", async (t) => {
    await runLocked(t, { code: "NoLeader", outcome: "not_done", detail: "an election" });
  });

  test("uses an attempt after a forced release", async (t) => {
    await assert.rejects(runLocked(t, { code: "LockNotHeld", outcome: "refused", detail: "it is free" }), { state: "dead" });
  });
});
