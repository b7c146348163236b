// Settings, values, sends, locks and the cache.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { stoppedClock } from "./clock.cjs";
import {
  api,
  declarePartitions,
  ephemeral,
  fixture,
  internalPath,
  LONG_LEASE,
  PATIENCE_MS,
  program,
  project,
  recorder,
  run,
  standIn,
  start,
  TESTS_AT_ONCE,
  until,
  untilLevelKnown,
  url,
  WAIT,
} from "./setup.mjs";

const { Trine, LostError } = api;

// Sleep moves the wall clock and no monotonic clock. The program gives both threads such a wall clock, where the package reads it.
const SLEEPER = `const threads = require("node:worker_threads");
const slept = new Int32Array(new SharedArrayBuffer(4));
const move = \`{
  const slept = require("node:worker_threads").getEnvironmentData("slept");
  require("node:vm").runInNewContext = () => () => Date.now() + slept[0];
}\`;
threads.setEnvironmentData("slept", slept);
eval(move);
threads.Worker = class extends threads.Worker { constructor(source, options) { super(move + source, options); } };
const trine = new (require("trine").Trine)();
const hold = (name, holder) => trine.withLock(process.argv[2] + name, holder, { lease: 600_000 }).catch((error) => console.log(error.name));
hold("asks", (_, signal) => { slept[0] += 600_000; console.log(signal.aborted); }).then(() =>
  hold("listens", (_, signal) => new Promise((resolve) => { signal.onabort = resolve; slept[0] += 600_000; })));
`;

const internal = (name) => createRequire(import.meta.url)(internalPath(`${name}.js`));

describe("a client", { concurrency: TESTS_AT_ONCE, timeout: 3 * PATIENCE_MS }, () => {
  test("needs one request for its first send, and one for each job of a backlog", async (t) => {
    const proxy = await recorder();
    const { queue, task } = fixture(t, { urls: proxy.url, clock: stoppedClock() });
    for (let count = 0; count < 3; count++) await task(`note${count}`).send();
    const routes = () => proxy.seen.map(({ route }) => route).filter((route) => route !== "queue/extend");
    assert.deepEqual(routes(), Array(3).fill("queue/send"));

    // A whole worker gives jobs back if its event loop stalls for a second. An intake in this thread has no such watchdog.
    const { Intake, heldJobs } = internal("intake");
    const nodes = new (internal("http").Nodes)({ urls: [proxy.url], deadline: PATIENCE_MS }, stoppedClock());
    const startCells = internal("starts").newStartCells(1);
    const config = { worker: 1, queue, concurrency: 1, consumer: queue, visibility: 3_600_000, attempts: new Map(), startCells };
    const events = [];
    const intake = new Intake(nodes, nodes, config, (event) => events.push(event));
    const next = (type) => until(() => events.find((event) => event.type === type));
    intake.mayTake = true;
    intake.pump();
    for (const result of [undefined, { value: { text: "1" }, keep_ms: 600_000 }, undefined]) {
      const { id } = await next("job");
      events.length = 0;
      intake.end(heldJobs.get(id), { route: "ack", result });
      intake.pump();
    }
    intake.stop();
    await next("stopped");
    assert.deepEqual(routes().slice(3), ["queue/receive", ...Array(3).fill("queue/ack-and-receive")]);
  });

  test("names a bad setting", async (t) => {
    // If a second try is in flight when the first is refused, the outcome is unknown.
    const clock = stoppedClock();
    const { trine, task } = fixture(t, { clock });
    assert.throws(() => new Trine({ urls: "localhost:8000" }), /not the HTTP address/);
    assert.throws(() => new Trine({ url }), /no option 'url'/);
    assert.throws(() => new Trine({ urls: url, tls: { ca: "x" } }), /https/);
    assert.throws(() => trine.worker(), /needs a task with a handler/);
    const good = task("good", () => {});
    assert.throws(() => trine.worker({ concurrency: Number("four") }), /concurrency is NaN/);
    assert.throws(() => trine.worker({ queues: "mail" }), /give a list of names/);
    assert.throws(() => task("good"), /defined twice/);
    assert.throws(() => task("bad", undefined, { backoff: { type: "random", delay: 1 } }), /its type is/);
    await assert.rejects(good.send(1, { jobId: "a" }), /no option 'jobId'/);
    await assert.rejects(good.send(1, { priority: 99 }), { code: "InvalidArgument", outcome: "refused" });
    await assert.rejects(good.state("digest:7"), /names no job/);
    const misdirected = new Trine({ urls: `${url}/v1` }, clock);
    await assert.rejects(misdirected.cache.get("a"), { outcome: "refused", message: /\/v1\/v1\/cache\/get/ });
    await assert.rejects(trine.request("queue/misspelled", {}), { code: "UnknownCommand", outcome: "refused" });
    assert.equal(await new Trine({ urls: ` ${url}/, ${url}//,` }).cache.get("missing"), undefined);
  });

  test("keeps large integers exact, and refuses what JSON would lose", async (t) => {
    const { trine, queue } = fixture(t);
    const value = {
      id: 2n ** 63n - 1n,
      list: [-(2n ** 53n), 2 ** 53 - 1, 1e20, 0.1234567890123456],
      text: ':12345678901234567890 \\" \ud83d',
    };
    await trine.cache.set(queue, value);
    assert.deepEqual(await trine.cache.get(queue), value);
    assert.equal(await trine.cache.add(`${queue}n`, 2n ** 62n + 1n), 2n ** 62n + 1n);
    for (const bad of [{ n: Number.NaN }, [new Map()], () => {}, Buffer.of(1), { bytes: new Uint8Array(1) }])
      await assert.rejects(trine.cache.set(queue, bad), TypeError);
    const job = await trine.task("far", { queue }).state(`${2n ** 62n + 1n}`);
    assert.equal(job.state, "gone");
  });

  test("sends many in their order, across batches and unique keys", async (t) => {
    const { queue, task, work } = fixture(t);
    const seen = [];
    const note = task("note", (job) => void seen.push(job.data.n), { keep: undefined });
    const items = Array.from({ length: 300 }, (_, n) => ({ n, padding: n < 5 ? '"'.repeat(400_000) : "" }));
    // Without an ordering key, a job that a blocked event loop gives back would run last.
    const sent = await note.sendMany([...items, { n: 10 }], ({ n }) => ({ key: "all", ...(n === 10 && { unique: queue }) }));
    assert.deepEqual(sent.pop(), { id: sent[10].id, duplicate: true });
    work({ concurrency: 1 });
    await until(() => seen.length === items.length);
    assert.deepEqual(seen, [...items.keys()]);
  });

  test("gives each of many jobs a dedupId of its own", async (t) => {
    const note = fixture(t).task("note");
    const duplicates = async (items) => (await note.sendMany(items, { dedupId: "import" })).map((job) => job.duplicate);
    assert.deepEqual([await duplicates([1, 2]), await duplicates([1, 2, 3])].flat(), [false, false, true, true, false]);
  });

  test("sends under a guard to a queue with partitions", async (t) => {
    const { trine, queue, task } = fixture(t, { clock: stoppedClock() });
    // After a change of their number, partitions refuse more.
    for (const partitions of [2, 8]) await declarePartitions(trine, queue, partitions);
    const [lock, note] = [`{${queue}}lock`, task("note")];
    const sendUnder = (token) => note.sendMany(Array(20).keys(), { ifToken: { lock, token } });
    const sent = await trine.withLock(lock, sendUnder, { lease: 3_600_000 });
    for (const job of sent) assert.equal((await note.state(job)).state, "waiting");
    for (const name of "abcdefgh") {
      const elsewhere = note.send(1, { ifToken: { lock: `${name}/l`, token: 1n } });
      await assert.rejects(elsewhere, { outcome: "refused" });
    }
  });

  test("passes the fill lease on if the function throws", async (t) => {
    const { trine, queue } = fixture(t);
    const failing = trine.cache.getOrFill(queue, () => Promise.reject(new Error("down")), { lease: 300_000 });
    await assert.rejects(failing, /down/);
    assert.equal(await trine.cache.getOrFill(queue, () => 1, { signal: AbortSignal.timeout(PATIENCE_MS) }), 1);
  });

  test("ends a wait for a lock at its limit or its signal", async (t) => {
    const clock = stoppedClock();
    const proxy = await recorder(({ body }) => (body.wait_ms === 50 ? clock.advance(50) : undefined));
    const { trine, queue } = fixture(t, { urls: proxy.url, clock });
    const waiters = async () => (await trine.request("lock/explain", { lock: queue })).waiters_total;
    async function waitInVain() {
      await assert.rejects(trine.withLock(queue, assert.fail, { wait: 0 }), { code: "LockHeld" });
      await assert.rejects(trine.withLock(queue, assert.fail, { wait: 50 }), { code: "LockTimeout" });
      const stop = new AbortController();
      const waiting = trine.withLock(queue, assert.fail, { signal: stop.signal });
      await until(waiters);
      stop.abort(new Error("enough"));
      await assert.rejects(waiting, /enough/);
      await until(async () => (await waiters()) === 0);
    }
    await trine.withLock(queue, waitInVain, LONG_LEASE);
  });

  for (const [when, fault] of [
    ["at its own release", undefined],
    ["although its own release is turned away at first", { code: "NoLeader", outcome: "not_done", detail: "no leader" }],
  ]) {
    test(`reports a forced release ${when}`, async (t) => {
      const faults = [fault];
      const urls = await standIn((path) => path === "/v1/lock/release" && faults.shift());
      // A release that is sent twice cannot tell whether its own first try has freed the lock.
      const { trine, queue } = fixture(t, { urls, clock: stoppedClock() });
      const force = () => trine.request("lock/force-release", { lock: queue });
      await assert.rejects(trine.withLock(queue, force, LONG_LEASE), LostError);
    });
  }

  test("reports no loss if the answer to its release is lost", async (t) => {
    const { trine, queue } = fixture(t);
    let hasLost = false;
    const urls = await standIn(async (path, asked) => {
      if (hasLost || path !== "/v1/lock/release") return undefined;
      hasLost = true;
      await trine.request("lock/release", await json(asked));
      return "hang up";
    });
    assert.equal(await fixture(t, { urls }).trine.withLock(queue, () => 7, LONG_LEASE), 7);
  });

  test("skips a function during the minimum hold time of its lock", async (t) => {
    const { trine, queue } = fixture(t);
    const atLeast = 3_600_000;
    assert.deepEqual(await trine.tryWithLock(queue, () => 7, { atLeast }), { ran: true, value: 7 });
    assert.deepEqual(await trine.tryWithLock(queue, assert.fail, { atLeast }), { ran: false });
    // The function's own `LockHeld` is no skip.
    const nested = () => trine.withLock(queue, assert.fail, { wait: 0 });
    await assert.rejects(trine.tryWithLock(`${queue}outer`, nested), { code: "LockHeld" });
    await assert.rejects(trine.tryWithLock(queue, assert.fail, { wait: 1 }), /no option 'wait'/);
    await assert.rejects(trine.withLock(queue, assert.fail, { atLeast, shared: true }), /needs an exclusive lock/);
    await assert.rejects(trine.withLock(queue, assert.fail, { atLeast: 25 * atLeast }), RangeError);
  });

  test("releases a lock whose minimum hold time is refused", async (t) => {
    const urls = await standIn((path) => path === "/v1/lock/hold-at-least" && { code: "Forbidden", outcome: "refused", detail: "no" });
    const { trine, queue } = fixture(t, { urls });
    await assert.rejects(trine.withLock(queue, assert.fail, { atLeast: 600_000, lease: 600_000 }), { code: "Forbidden" });
    assert.equal((await trine.request("lock/explain", { lock: queue })).holders_total, 0);
  });

  test("keeps its name after the end of a request or a cut, and asks again after a silence", async (t) => {
    const [HOUR_MS, names] = [3_600_000, []];
    const failing = await standIn((path, asked) => {
      if (path !== "/v1/lock/acquire") return undefined;
      json(asked).then(({ client }) => names.push(client) === 2 && asked.socket.destroy());
      return names.length ? "silence" : { code: "LockTimeout", outcome: "refused", detail: "late" };
    });
    const silent = await standIn(() => "silence");
    const { trine, queue } = fixture(t, { urls: [silent, url] });
    const stop = new AbortController();
    const cut = new Trine({ urls: failing, deadline: 1 }).withLock(queue, assert.fail, { wait: HOUR_MS, signal: stop.signal });
    await until(() => names.length > 2).finally(() => stop.abort(new Error("enough")));
    await assert.rejects(cut, /enough/);
    assert.deepEqual([names[1] === names[0], names[2] === names[0]], [true, true]);
    assert.equal(await trine.withLock(queue, () => "granted"), "granted");
  });

  test("tells a holder that is cut off from the cluster", async (t) => {
    const node = await ephemeral();
    const { trine } = fixture(t, { urls: node.url });
    // The tests' patience lets the client probe a frozen node for minutes. Once its backlog is full, those connects keep the process alive.
    t.after(() => node.child.kill("SIGKILL"));
    const cutOff = (_, signal) => node.child.kill("SIGSTOP") && once(signal, "abort");
    await assert.rejects(trine.withLock("a", cutOff, { lease: 2_000 }), /is lost: no node has renewed it/);
  });

  test("does not believe a lease after the machine has slept, and then lets the process end", async (t) => {
    writeFileSync(join(project, "sleeper.cjs"), SLEEPER);
    const printed = await run(process.execPath, ["sleeper.cjs", fixture(t).queue], { env: { TRINE_URLS: url }, timeout: PATIENCE_MS });
    assert.equal(printed, "true\nLostError\nLostError\n");
  });

  test("fires a schedule between its start and its end, with jitter", async (t) => {
    const { trine, queue, task } = fixture(t, { urls: (await ephemeral()).url });
    const [HOUR_MS, began] = [3_600_000, Date.now()];
    const [first, last] = [3, 5].map((n) => new Date((Math.floor(began / HOUR_MS) + n) * HOUR_MS));
    const note = task("note");
    await note.schedule(queue, { every: HOUR_MS, start: first, end: last, jitter: 50 * HOUR_MS }, "x");
    await trine.request("clock/advance", { by_ms: 8 * HOUR_MS });
    const { ready, delayed } = await trine.request("queue/show", { queue });
    assert.equal(ready + delayed, 3);
    const shown = JSON.stringify(await trine.request("schedule/show", { schedule: queue }));
    assert.match(shown, new RegExp(`"jitter_ms":${50 * HOUR_MS}\\b`));
    await assert.rejects(note.schedule(queue, { every: HOUR_MS, end: "2090-01-01" }, "x"), /end is '2090-01-01'; give a valid Date/);
    await assert.rejects(note.send("x", { at: new Date("soon") }), /at is Invalid Date/);
  });

  test("moves its own schedule to another queue, and neither moves nor replaces that of another program", async (t) => {
    const { trine, queue } = fixture(t);
    const schedule = (task, suffix) =>
      fixture(t)
        .task(task, undefined, { queue: queue + suffix })
        .schedule(queue, { cron: "@yearly" });
    const theirs = { schedule: queue, queue: `${queue}theirs` };
    await schedule("cleanup", "theirs");
    // The same task, as a program with another name would have put it.
    const source = (await trine.request("schedule/show", theirs)).source.replace("node:", "node:another-");
    await trine.request("schedule/put", { ...theirs, source, cron: "@yearly", message: { body: { text: "" } } });

    await schedule("cleanup", "old");
    await schedule("cleanup", "new");
    await assert.rejects(schedule("report", "theirs"), /belongs to node:another-.*choose another name/);
    const { items } = await trine.request("schedule/list", { queue_prefix: queue });
    assert.deepEqual(
      items.map((item) => [item.queue, item.source === source]),
      [
        [`${queue}new`, false],
        [theirs.queue, true],
      ],
    );
  });

  test("works with a CA and the permission to take alone, within its quota of steps, and refuses a node that it cannot trust", async (t) => {
    const cwd = join(project, "secure");
    mkdirSync(cwd);
    // On a loopback address of its own, the node finds its ports free.
    const host = `127.${1 + ((process.pid >> 8) % 254)}.${process.pid % 256}.1`;
    for (const values of [["authority"], ["node", "node1", "--host", host], ["client", "admin"]]) {
      await run(program, ["cert", ...values], { cwd });
    }
    const digest = createHash("sha256").update("taker").digest("hex");
    const identities = `[identity.admin]\nmay = ["queue:* *", "cache:* *"]\n[identity.taker]\ntokens = ["sha256:${digest}"]\nmay = ["queue:take *"]`;
    writeFileSync(join(cwd, "access.toml"), `mode = "enforce"\n${identities}\nshares = { step_bytes = 2000 }\n`);
    const [client, peer, http] = [3111, 3211, 3311].map((port) => `${host}:${port}`);
    const flags = `--node node1 --cluster-id 7 --groups 1 --member node1,${client},${peer},${http} --until-stdin-closes --tls-http demand`;
    start(program, `serve ${flags} --data-dir secure/data --tls-dir secure/node1.pem --access secure/access.toml`.split(" "));
    const urls = `https://${http}`;
    const admin = fixture(t, { urls, tls: join(cwd, "admin.pem"), deadline: PATIENCE_MS });
    const [fine, broken] = ["fine", "broken"].map((name) => admin.task(name, undefined, { attempts: 1 }));
    await untilLevelKnown(() => fine.state("1"));
    const jobs = [await fine.send(), await broken.send()];
    await assert.rejects(new Trine({ urls }).cache.get("a"), { code: "Tls" });

    const ca = /-----BEGIN CERTIFICATE[^-]*-----[^-]*-----END CERTIFICATE-----\s*$/.exec(readFileSync(join(cwd, "admin.pem"), "utf8"))[0];
    const { trine, work } = fixture(t, { urls, tls: { ca }, token: "taker" });
    trine.task("fine", { queue: admin.queue }, (job) => job.step("one", () => 1));
    trine.task("broken", { queue: admin.queue }, () => assert.fail("no such customer"));
    trine.task("grows", { queue: admin.queue }, async (job) => {
      // Only short values stay in a node's memory, and count towards this quota.
      for (let page = 0; page < 15; page++) await job.step(`load ${page}`, () => "x".repeat(200));
      await job.wait("go");
      await job.step("render", () => "x".repeat(3_000));
    });
    work({ concurrency: 1 });
    await until(async () => (await fine.state(jobs[0])).state === "done");
    await assert.rejects(broken.result(jobs[1], WAIT), /no such customer \[at client.mjs:\d+/);

    // The first job fills the quota, and still finishes. The second waits for room without the only slot.
    const grows = admin.task("grows");
    const [begun, refused] = [await grows.send(), await fine.send()];
    await until(async () => /step_bytes/.test((await fine.state(refused)).summary));
    await grows.signal(begun, "go");
    await until(async () => (await grows.state(begun)).state === "done");
  });
});
