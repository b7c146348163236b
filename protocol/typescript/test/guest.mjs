// The package inside a program with its own signal listeners, prototypes, fake timers and TLS settings, and behind proxies.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { createServer } from "node:https";
import { join } from "node:path";
import { describe, test } from "node:test";
import tls from "node:tls";
import { stoppedClock } from "./clock.cjs";
import {
  BE_PATIENT,
  fixture,
  internalPath,
  LONG_LEASE,
  PATIENCE_MS,
  project,
  recorder,
  run,
  source,
  start,
  TESTS_AT_ONCE,
  until,
  url,
  WAIT,
} from "./setup.mjs";

const HEAD = `const assert = require("node:assert/strict");
const queue = process.argv[1];`;
const CLIENT = `const trine = new (require("trine").Trine)();`;
const CLIENT_WITH_CLOCK = `const clock = require(${JSON.stringify(join(source, "test/clock.cjs"))}).testClock();
Object.assign(require(${JSON.stringify(internalPath("timers.js"))}).processClock, clock);
const trine = new (require("trine").Trine)({}, clock);`;
const ROUND_TRIP = `const echo = trine.task("echo", { queue, keep: 600_000, timeout: 600_000 }, (job) => job.step("s", () => job.data));
const worker = trine.worker();
echo.send(7).then((job) => echo.result(job, ${JSON.stringify(WAIT)})).then(console.log).then(() => worker.close());`;

function runProgram(t, code, env = { TRINE_URLS: url }) {
  return run(process.execPath, ["-e", HEAD + code, fixture(t).queue], { env, timeout: PATIENCE_MS });
}

/** Starts a program whose task `slow` returns when a line comes on the standard input, and waits until a job runs. */
async function startSlowJob(t, before, options = "") {
  const { queue, task } = fixture(t);
  const code = `${HEAD}${CLIENT_WITH_CLOCK}${before}
    trine.task("slow", { queue }, (job) => new Promise((end) => { console.log("started"); process.stdin.once("data", () => end(onLine(job))); }));
    const worker = trine.worker({ grace: 3_600_000, ${options} });`;
  const child = start(process.execPath, ["-e", code, queue], { TRINE_URLS: url });
  t.after(() => child.kill("SIGKILL"));
  const slow = task("slow");
  const job = await slow.send();
  await until(() => child.lines.includes("started"));
  return { child, state: async () => (await slow.state(job)).state };
}

describe("a guest", { concurrency: TESTS_AT_ONCE, timeout: 3 * PATIENCE_MS }, () => {
  test("keeps the grace period if the program closes the worker at the signal", async (t) => {
    const listener = `const onLine = (job) => job.signal.throwIfAborted();
      process.on("SIGTERM", () => { worker.close().then(() => process.exit()); clock.advance(60_000); console.log("closing"); });`;
    const { child, state } = await startSlowJob(t, listener);
    child.kill("SIGTERM");
    await until(() => child.lines.includes("closing"));
    child.stdin.write("\n");
    await until(() => child.exitCode !== null);
    assert.equal(await state(), "done");
  });

  test("leaves the exit to a program with a listener for one signal", async (t) => {
    const listener = `const onLine = () => {};
      const exitMuchLater = () => { clock.advance(60_000); process.exit(7); };
      process.once("SIGTERM", () => { console.log("closing"); worker.closed.then(() => setImmediate(exitMuchLater)); });`;
    const { child } = await startSlowJob(t, listener);
    child.kill("SIGTERM");
    await until(() => child.lines.includes("closing"));
    child.stdin.write("\n");
    await until(() => child.exitCode !== null);
    assert.equal(child.exitCode, 7);
  });

  test("acknowledges a job that ends after the grace period without having looked at its signal", async (t) => {
    const clock = stoppedClock();
    const { task, work } = fixture(t, { clock });
    let finish;
    const deaf = task("deaf", () => new Promise((resolve) => (finish = resolve)));
    const job = await deaf.send();
    const { worker } = work();
    await until(() => finish);
    const closed = worker.close({ force: true });
    clock.advance(1);
    finish();
    await closed;
    assert.equal((await deaf.state(job)).state, "done");
  });

  test("sends ids and tokens as numbers although BigInt has a toJSON, which still applies to the program's data", async (t) => {
    const code = `BigInt.prototype.toJSON = function () { return this.toString(); };${BE_PATIENT}${CLIENT}
      const note = trine.task("note", { queue }), lock = "{" + queue + "}";
      note.send().then(async (job) => {
        await trine.withLock(lock, (token) => trine.cache.set(lock, 5n, { ifToken: { lock, token } }));
        console.log(await note.cancel(job), typeof (await trine.cache.get(lock)));
      });`;
    assert.equal(await runProgram(t, code), "true string\n");
  });

  test("works under fake timers, and under a fake date that is older than the import", async (t) => {
    const fake = (apis) => `require("node:test").mock.timers.enable({ apis: ${JSON.stringify(apis)}, now: Date.now() + 86_400_000 });`;
    const timers = fake(["setTimeout", "setInterval", "setImmediate", "Date"]);
    for (const code of [CLIENT + timers, fake(["Date"]) + CLIENT]) assert.match(await runProgram(t, code + ROUND_TRIP), /^7\n/);
  });

  test("gives its thread the TLS settings of the program", async (t) => {
    const flags = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=front -addext subjectAltName=IP:127.0.0.1";
    await run("openssl", `${flags} -keyout front.key -out front.crt`.split(" "));
    const [key, cert] = ["front.key", "front.crt"].map((name) => readFileSync(join(project, name), "utf8"));
    const front = createServer({ key, cert }, (asked, answer) => {
      const passed = request(url + asked.url, { method: asked.method }, (got) => got.pipe(answer.writeHead(got.statusCode)));
      asked.pipe(passed.on("error", () => answer.destroy()));
    });
    await once(front.listen(0, "127.0.0.1").unref(), "listening");
    const settings = [`process.env.NODE_TLS_REJECT_UNAUTHORIZED = "0";`];
    if (tls.setDefaultCACertificates) settings.push(`require("node:tls").setDefaultCACertificates([${JSON.stringify(cert)}]);`);
    const env = { TRINE_URLS: `https://127.0.0.1:${front.address().port}` };
    for (const setting of settings) assert.equal(await runProgram(t, setting + BE_PATIENT + CLIENT + ROUND_TRIP, env), "7\n");
  });

  test("leaves no poll and no wait for a lock behind a proxy that keeps requests alive", async (t) => {
    // A waiter that gives up stays for only 2 seconds to tell the cluster.
    const clock = stoppedClock();
    const proxy = await recorder(({ body }) => (body.wait_ms === 50 ? clock.advance(50) : undefined));
    const { trine, queue, task, work } = fixture(t, { urls: proxy.url, clock });
    task("note", () => {});
    const { worker } = work();
    // A worker does not wait for a slow answer to its last announcement or to a check, which can win no job.
    const open = () => [...proxy.open].filter(({ route }) => !["job/announce-worker", "access/check", "job/tasks"].includes(route));
    await until(() => open().length);
    await worker.close();
    assert.deepEqual(open(), []);

    const waiters = async () => (await trine.request("lock/explain", { lock: queue })).waiters_total;
    async function giveUpTwice() {
      const stop = new AbortController();
      const waiting = trine.withLock(queue, assert.fail, { signal: stop.signal });
      await until(waiters);
      stop.abort(new Error("enough"));
      await assert.rejects(waiting, /enough/);
      assert.equal(await waiters(), 0);
      await assert.rejects(trine.withLock(queue, assert.fail, { wait: 50, signal: t.signal }), { code: "LockTimeout" });
      assert.equal(await waiters(), 0);
    }
    await fixture(t).trine.withLock(queue, giveUpTwice, LONG_LEASE);
  });

  for (const [kind, permits] of [["lock"], ["permit", { count: 1, of: 1 }]]) {
    test(`releases a ${kind} that was granted as its waiter gave up, before the program can exit`, async (t) => {
      const { trine: direct, queue: lock } = fixture(t);
      const stop = new AbortController();
      const proxy = await recorder(async ({ body }) => {
        if (!body.wait_ms) return undefined;
        await direct.request("lock/acquire", body);
        stop.abort(new Error("enough"));
        return 504;
      });
      const { trine } = fixture(t, { urls: proxy.url, clock: stoppedClock() });
      await assert.rejects(trine.withLock(lock, assert.fail, { permits, lease: 3_600_000, signal: stop.signal }), /enough/);
      assert.equal((await direct.request("lock/explain", { lock })).holders_total, 0);
    });
  }

  test("keeps its batches small on the wire, and ends a job once whose result a proxy refuses", async (t) => {
    const proxy = await recorder(({ bytes }) => bytes > 1 << 20 && 413);
    const { task, work } = fixture(t, { urls: proxy.url });
    await fixture(t, { urls: proxy.url })
      .task("quotes")
      .sendMany(Array(300).fill('"'.repeat(2_000)));
    assert(proxy.to("queue/send-batch").every(({ bytes }) => bytes <= 512 << 10));

    let runs = 0;
    const large = task("large", () => ++runs && '"'.repeat(300_000));
    work();
    await assert.rejects(large.result(await large.send(), WAIT), /dead: the result cannot be stored: TooLarge.*413/);
    assert.equal(runs, 1);
  });
});
