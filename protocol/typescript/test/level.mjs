// Nodes and clusters that are below feature level 6.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import { api, fixture, PATIENCE_MS, recorder, until, WAIT } from "./setup.mjs";

const BELOW_LEVEL = { code: "InvalidArgument", outcome: "refused", detail: "too new", hint: "needs_level" };
const ASKS_FOR_UPGRADE = { hint: "needs_level", message: /upgrade the nodes first, then run `trine cluster upgrade`/ };
const DOUBT_MS = 10_000;

describe("an upgrade", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  for (const [what, refusal] of [
    ["cluster", BELOW_LEVEL],
    ["node", 404],
  ]) {
    test(`is asked for by a call that is too new for its ${what}`, async (t) => {
      const proxy = await recorder(({ route }) => ["topic/declare", "queue/ended"].includes(route) && refusal);
      const { trine, queue, task } = fixture(t, { urls: proxy.url, clock: stoppedClock() });
      await assert.rejects(trine.topic(`${queue}.events`).declare(), ASKS_FOR_UPGRADE);
      const note = task("note");
      const job = await note.send();
      // The first 16 waits have requests of their own.
      const stop = new AbortController();
      const own = Promise.allSettled(Array.from({ length: 16 }, () => note.result(job, { ...WAIT, signal: stop.signal })));
      await assert.rejects(note.result(job, WAIT), ASKS_FOR_UPGRADE).finally(() => stop.abort());
      await own;
    });

    test(`is asked for by a worker, which ends and costs no attempt, if its ${what} is too old`, async (t) => {
      const { queue, task, work } = fixture(t);
      const note = task("note", (job) => job.attempt, { attempts: 1 });
      const job = await note.send();
      const clock = stoppedClock();
      const proxy = await recorder(({ route }) => route === "job/tasks" && refusal);
      const { trine } = fixture(t, { urls: proxy.url, clock });
      trine.task("note", { queue }, () => Promise.reject(new api.UnrecoverableError("has run")));
      const { closed } = trine.worker({ signals: false, visibility: 3_600_000 });
      const hasEnded = assert.rejects(closed, ASKS_FOR_UPGRADE);
      // The worker pauses for 2 seconds between its questions.
      for (let round = 1; refusal === BELOW_LEVEL && round <= DOUBT_MS / 2_000; round++) {
        await until(() => clock.isWaiting());
        clock.advance(2_000);
      }
      await hasEnded;
      work();
      assert.equal(await note.result(job, WAIT), 1);
    });
  }

  test("is not asked for by a worker whose node does not know its level yet", async (t) => {
    let hasLeader = false;
    const answers = { "job/tasks": BELOW_LEVEL, "cluster/show": { groups: [{ group: 0, leader: "node1" }, { group: 1 }] } };
    const proxy = await recorder(({ route }) => !hasLeader && answers[route]);
    const clock = stoppedClock();
    const { queue, task, work } = fixture(t, { urls: proxy.url, clock });
    task("note", () => 7);
    work({ visibility: 3_600_000 });
    for (let round = 0; round < 4; round++) {
      await until(() => clock.isWaiting());
      hasLeader = round === 3;
      clock.advance(DOUBT_MS);
    }
    const note = fixture(t).trine.task("note", { queue, keep: 600_000 });
    assert.equal(await note.result(await note.send(), WAIT), 7);
  });
});
