// Bad nodes, proxies, deadlines and signals.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { stoppedClock, testClock } from "./clock.cjs";
import { BE_PATIENT, fixture, internalPath, LONG_LEASE, PATIENCE_MS, run, standIn, until, url, WAIT } from "./setup.mjs";

const HOUR_MS = 3_600_000;
const DEADLOCK = { code: "Deadlock", outcome: "refused", detail: "it waits already" };
const frozen = () => standIn(() => "silence");
const turnAway = (code) => ({ code, outcome: "not_done", detail: "ask another", retry_after_ms: HOUR_MS });
/** A proxy that has these faults for the first requests of a route. */
const failing = (route, ...faults) => standIn((path) => path === `/v1/${route}` && faults.shift());

// This program has a clock of its own, so that its deadline does not depend on the machine. The loop that makes the calls takes twice the
// deadline, and each answer a ten-thousandth of it. A timer fires even if it was cleared, like one that is cleared too late.
const BURST = `const timers = require("node:timers");
const deadline = 240_000;
const due = new Set();
let time = 0;
process.hrtime = () => [time / 1_000, 0];
const { setTimeout } = timers;
timers.setTimeout = (call, ms) => {
  if (ms > 60_000) due.add({ at: time + ms, call });
  return setTimeout(call, ms);
};
const note = new (require("trine").Trine)({ deadline }).task("note", { queue: process.argv[1] });
const pass = (ms) => {
  time += ms;
  for (const each of due) if (each.at <= time && due.delete(each)) each.call();
};
const sends = Array.from({ length: 15_000 }, (_, n) => note.send(n).then(() => pass(deadline / 10_000)));
pass(2 * deadline);
Promise.allSettled(sends).then((ends) => console.log(ends.filter(({ reason }) => reason).length, "failed")).then(() => process.exit());`;

// While the event loop is blocked, a child process has the proxy close the connection.
const PAUSER = `${BE_PATIENT}
const { cache } = new (require("trine").Trine)();
const close = "fetch(process.env.TRINE_URLS + '/close').then(() => setTimeout(process.exit, 600))";
cache.get("pause").then(async () => {
  await new Promise(setImmediate);
  require("node:child_process").execFileSync(process.execPath, ["-e", close]);
  await cache.set("pause", 1);
});`;

describe("a client in an outage", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("sends and works through answers that are not of a node", async (t) => {
    const statuses = [200, 404, 301, 401, 403, 502];
    const faults = { "/v1/queue/send": [...statuses], "/v1/queue/receive": [...statuses] };
    const { task, work } = fixture(t, { urls: await standIn((path) => faults[path]?.shift()) });
    const seven = task("seven", () => 7);
    const sent = await seven.send();
    assert.match(sent.id, /^\d+$/);
    work();
    assert.equal(await seven.result(sent, WAIT), 7);
  });

  test("reads from the status of a proxy whether to repeat a write", async (t) => {
    const add = async (status) => {
      const { trine, queue } = fixture(t, { urls: await failing("cache/add", status) });
      return trine.cache.add(queue);
    };
    await assert.rejects(add(413), { code: "TooLarge", outcome: "refused" });
    assert.equal(await add(404), 1);
    for (const status of [200, 408, 502, 503]) await assert.rejects(add(status), { outcome: "unknown" });
  });

  test("says what has answered at a wrong address", async (t) => {
    for (const call of [(trine) => trine.cache.get("a"), (trine) => trine.withLock("a", assert.fail)]) {
      const clock = stoppedClock();
      let tries = 0;
      const urls = await standIn((path) => {
        // A second request shows that the client has read the first answer, so its deadline may pass.
        if (path.startsWith("/v1/") && ++tries >= 2) clock.advance(2 * PATIENCE_MS);
        return 404;
      });
      await assert.rejects(call(fixture(t, { urls, clock }).trine), /answers 404.*address of a node/);
    }
  });

  test("does not repeat a signal for a unique key, which another job may hold by then", async (t) => {
    const note = fixture(t, { urls: await failing("queue/signal", "hang up") }).task("note");
    await note.send(1, { unique: "u" });
    await assert.rejects(note.signal({ unique: "u" }, "go"), { outcome: "unknown" });
  });

  test("sends no write to a frozen node", async (t) => {
    const { trine, queue } = fixture(t, { urls: [await frozen(), await standIn(() => turnAway("NoLeader")), await frozen(), url] });
    assert.equal(await trine.cache.add(queue), 1);
  });

  test("sends no write to a proxy whose node is down", async (t) => {
    // The second try comes to the proxy just after it has answered the probe of the first.
    const { trine, queue } = fixture(t, { urls: [await standIn(() => 502), await failing("cache/add", turnAway("NoLeader"))] });
    assert.equal(await trine.cache.add(queue), 1);
  });

  test("serves other calls while many wait for the owner of a key", async (t) => {
    const away = { ...turnAway("OwnerAway"), retry_after_ms: PATIENCE_MS };
    const { trine, task } = fixture(t, { urls: await standIn((path) => path === "/v1/cache/get" && away), deadline: 2 * PATIENCE_MS });
    const stop = new AbortController();
    t.after(() => stop.abort());
    for (let n = 0; n < 130; n++) trine.cache.get("away", { signal: stop.signal }).catch(() => {});
    await task("note").send(1, { signal: AbortSignal.timeout(PATIENCE_MS) });
  });

  test("leaves a node that freezes during a long wait", async (t) => {
    let isFrozen = false;
    const freezing = await standIn((path) => ((isFrozen ||= path !== "/healthz") ? "silence" : 200));
    const { trine, queue } = fixture(t, { urls: [freezing, await standIn(() => (isFrozen ? 200 : "hang up"))] });
    await assert.rejects(trine.request("lock/acquire", { lock: queue, client: "a", lease_ms: 1, wait_ms: HOUR_MS }), /silent/);
  });

  test("leaves an unhealthy node whatever pause it asks for", async (t) => {
    for (const code of ["NoLeader", "NotReady", "BusLeaseLapsed", "ShuttingDown"]) {
      // A balancer of TCP ties the first connection to the unhealthy node.
      let first;
      const { trine, queue } = fixture(t, { urls: await standIn((_, { socket }) => (first ??= socket) === socket && turnAway(code)) });
      assert.equal(await trine.cache.get(queue), undefined);
    }
  });

  test("takes the late answer of a send that it has repeated", async (t) => {
    // Each try is answered only once the next one has arrived.
    let pass;
    const overtaken = (resolve) => {
      pass?.();
      pass = resolve;
    };
    const { trine, queue, task } = fixture(t, { urls: await standIn((path) => path === "/v1/queue/send" && new Promise(overtaken)) });
    await task("note").send();
    assert.equal((await trine.request("queue/show", { queue })).ready, 1);
  });

  test("gives a slow cluster a write once", async (t) => {
    const clock = testClock();
    function slow() {
      let probes = 0;
      return standIn(async (path) => {
        if (path === "/healthz") {
          probes++;
          return 200;
        }
        // A read would get another try in this time. By the third probe, the client would have left a silent node.
        clock.advance(2_500);
        const enough = probes + 3;
        await until(() => probes >= enough);
        return undefined;
      });
    }
    const { trine, queue } = fixture(t, { urls: [await slow(), await slow()], clock });
    assert.equal(await trine.cache.add(queue), 1);
  });

  test("counts the wait for a slot towards the deadline while no node answers", async (t) => {
    const clock = testClock();
    const note = fixture(t, { urls: await frozen(), deadline: PATIENCE_MS, clock }).task("note");
    let failed = 0;
    for (let n = 0; n < 300; n++) note.send(n).catch(() => failed++);
    await new Promise(setImmediate);
    clock.advance(PATIENCE_MS + 1);
    await new Promise(setImmediate);
    assert.equal(failed, 300);
  });

  test("lets a burst take longer than the deadline while the cluster answers", async (t) => {
    const printed = await run(process.execPath, ["-e", BURST, fixture(t).queue], { env: { TRINE_URLS: url } });
    assert.equal(printed, "0 failed\n");
  });

  test("repeats a call before the end of a burst", async (t) => {
    let open;
    const gate = new Promise((resolve) => (open = resolve));
    const arrivals = [];
    const urls = await standIn((path) => {
      if (path === "/healthz") return 200;
      const isFirst = path === "/v1/cache/delete" && !arrivals.includes(path);
      arrivals.push(path);
      return isFirst ? { code: "Overloaded", outcome: "not_done", detail: "later" } : gate.then(() => DEADLOCK);
    });
    const clock = testClock();
    const { cache } = fixture(t, { urls, deadline: PATIENCE_MS, clock }).trine;
    const repeated = cache.delete("a").catch(() => {});
    const burst = Promise.allSettled(Array.from({ length: 600 }, () => cache.add("a")));
    await until(() => arrivals.length > 128);
    // This ends the pause before the repetition.
    clock.advance(100);
    await new Promise(setImmediate);
    open();
    await Promise.all([repeated, burst]);
    const position = arrivals.lastIndexOf("/v1/cache/delete");
    assert(position > 0 && position < 450, `the repetition was request ${position}`);
  });

  test("ends a wait for a lock or a result near its own limit", async (t) => {
    const { trine, task } = fixture(t, { urls: await frozen(), deadline: 240_000 });
    const signal = AbortSignal.timeout(PATIENCE_MS);
    const waits = [trine.withLock("a", assert.fail, { wait: 1, signal }), task("note").result("1", { timeout: 1, signal })];
    await Promise.all(waits.map((wait) => assert.rejects(wait, { name: "TrineError" })));
  });

  test("ends each call at its signal", async (t) => {
    let requests = 0;
    const { trine, task } = fixture(t, { urls: await standIn(() => ++requests && "silence") });
    const [note, { cache }, stop] = [task("note"), trine, new AbortController()];
    const options = { signal: stop.signal };
    const begin = () => [
      ...["send", "sendMany", "result", "state", "cancel", "runNow"].map((method) => note[method]("1", options)),
      ...["get", "entry", "delete"].map((method) => cache[method]("a", options)),
      ...["set", "add"].map((method) => cache[method]("a", 1, options)),
      note.sendMany([1, 2], () => options),
      note.signal("1", "go", 1, options),
      note.schedule("a", { every: HOUR_MS, ...options }),
      cache.getOrFill("a", assert.fail, options),
      trine.request("queue/list", {}, options),
    ];
    const underWay = Promise.allSettled(begin());
    await until(() => requests);
    stop.abort(new Error("enough"));
    for (const { reason } of [...(await underWay), ...(await Promise.allSettled(begin()))]) assert.equal(reason, stop.signal.reason);
  });

  test("writes after a pause in which its connection was closed", async () => {
    const sockets = [];
    const urls = await standIn((path, { socket }) => {
      if (path === "/close") for (const idle of sockets) idle.destroy();
      else sockets.push(socket);
    });
    await run(process.execPath, ["-e", PAUSER], { env: { TRINE_URLS: urls } });
  });

  test("acknowledges a job that finishes although it could not be extended", async (t) => {
    // A refusal stands in for an outage, so that the receipt stays valid however slow the test is.
    const refusal = { code: "Forbidden", outcome: "refused", detail: "no" };
    let isRefused = false;
    const urls = await standIn((path) => {
      if (path !== "/v1/queue/extend") return undefined;
      isRefused = true;
      return refusal;
    });
    // A worker waits only so long for the handler of a lost job, and a slow commit may take longer.
    const { NOTICE_MS } = createRequire(import.meta.url)(internalPath("attempt.js"));
    const clock = { ...testClock(), setTimeout: (call, ms) => setTimeout(call, ms === NOTICE_MS ? PATIENCE_MS : ms) };
    const { task, work } = fixture(t, { urls, clock });
    let runs = 0;
    const unaware = task("unaware", async (job) => {
      runs++;
      // The handler must not ask for `job.signal`, so a commit gives the refusal time to arrive.
      await until(() => isRefused);
      await job.updateProgress(1);
      return runs;
    });
    work({ visibility: 3_600_000 });
    assert.equal(await unaware.result(await unaware.send(), WAIT), 1);
  });

  test("releases a grant that an outage has left before it acquires again", async (t) => {
    let isCutOff = false;
    const passed = [];
    const { trine, queue } = fixture(t, { urls: await standIn((path) => (isCutOff ? "hang up" : void passed.push(path))) });
    const cutOff = (_, signal) => (isCutOff = true) && until(() => signal.aborted);
    await assert.rejects(trine.withLock(queue, cutOff, { lease: 2_000 }), /is lost/);
    [isCutOff, passed.length] = [false, 0];
    await trine.withLock(queue, () => {}, LONG_LEASE);
    assert(passed.indexOf("/v1/lock/release") < passed.indexOf("/v1/lock/acquire"), `${passed}`);
  });

  test("releases a grant that goes to its abandoned request", async (t) => {
    const { trine, queue } = fixture(t);
    const hasWaiters = (count) => until(async () => (await trine.request("lock/explain", { lock: queue })).waiters_total >= count);
    let abandoned;
    const urls = await standIn(async (path, asked) => {
      if (path !== "/v1/lock/acquire" || abandoned) return undefined;
      // The request goes on waiting, as that of a node that has died.
      abandoned = trine.request("lock/acquire", { ...(await json(asked)), wait_ms: PATIENCE_MS });
      await hasWaiters(1);
      return DEADLOCK;
    });
    let waiting;
    const awaitBoth = () => {
      waiting = fixture(t, { urls }).trine.withLock(queue, () => "granted", { lease: HOUR_MS, wait: PATIENCE_MS });
      return hasWaiters(2);
    };
    await trine.withLock(queue, awaitBoth, LONG_LEASE);
    assert.equal(await waiting, "granted");
  });

  test("does not use a grant whose answer was lost, because its node may take it back", async (t) => {
    const { trine, queue } = fixture(t);
    let lost;
    const urls = await standIn(async (path, asked) => {
      if (path !== "/v1/lock/acquire" || lost) return undefined;
      const request = await json(asked);
      lost = { lock: queue, client: request.client, token: (await trine.request("lock/acquire", request)).token };
      return "hang up";
    });
    // The node does this when it returns. The release is refused if the grant has ended.
    const takeBack = () => trine.request("lock/release", lost).catch(() => {});
    await assert.doesNotReject(fixture(t, { urls }).trine.withLock(queue, takeBack, { lease: HOUR_MS }));
  });

  test("does not take its own earlier wait for a deadlock", async (t) => {
    const { trine, queue } = fixture(t, { urls: await failing("lock/acquire", turnAway("ShuttingDown"), DEADLOCK) });
    assert.equal(await trine.withLock(queue, () => "granted", LONG_LEASE), "granted");
  });
});
