// Roles, and workers that lack some permissions.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, mock, test } from "node:test";
import {
  declarePartitions,
  fixture,
  PATIENCE_MS,
  program,
  project,
  recorder,
  run,
  standIn,
  start,
  until,
  untilLevelKnown,
  WAIT,
} from "./setup.mjs";

// On a loopback address of its own, the node finds its ports free.
const host = `127.${1 + ((process.pid >> 8) % 254)}.${process.pid % 256}.2`;
const [endpoint, peer, http] = [3111, 3211, 3311].map((port) => `${host}:${port}`);
/** Each has its name as a token. */
const identities = {
  admin: 'may = ["queue:* *", "cache:* *", "node:*", "cluster:*"]',
  billing: 'may = ["queue:send,take,look pay"]',
  europe: 'may = ["queue:take *", "cache:write {eu}:job:*"]',
  shop: 'roles = ["worker shop.*"]',
  producer: 'roles = ["producer shop.*"]',
};

function permit(changes) {
  const digest = (name) => createHash("sha256").update(name).digest("hex");
  const section = ([name, permissions]) => `[identity.${name}]\ntokens = ["sha256:${digest(name)}"]\n${permissions}\n`;
  const sections = Object.entries(Object.assign(identities, changes)).map(section);
  writeFileSync(join(project, "draft"), `mode = "enforce"\n${sections.join("")}`);
  renameSync(join(project, "draft"), join(project, "roles.toml"));
}

const as = (t, token) => fixture(t, { urls: `http://${http}`, token });
const attemptOf = (job) => job.attempt;

describe("permissions", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  let node;
  let warn;
  const timesWarned = (words) => warn.mock.calls.filter((call) => call.arguments.join().includes(words)).length;

  before(async () => {
    warn = mock.method(console, "warn", () => {});
    permit({});
    const flags = `--node node1 --cluster-id 8 --groups 2 --member node1,${endpoint},${peer},${http} --until-stdin-closes`;
    node = start(program, `serve ${flags} --memory-mb 64 --memory-reserve 0 --data-dir roles --access roles.toml`.split(" "));
    const { trine } = as(undefined, "admin");
    await untilLevelKnown(() => trine.topics());
  });

  after(() => {
    warn.mock.restore();
    node.kill("SIGKILL");
  });

  test("let jobs wait while the others run, and end a worker that can run none", async (t) => {
    const [admin, billing] = [as(t, "admin"), as(t, "billing")];
    const options = { plain: { queue: "pay", keep: undefined }, kept: { queue: "pay" }, mail: { queue: "mail" } };
    const define = ({ task }) => Object.entries(options).map(([name, more]) => task(name, attemptOf, more));
    const [plain, kept, mail] = define(admin);
    define(billing);
    // This is how a join of Python asks for a result that the task does not keep.
    const jobs = [await kept.send(), await plain.send(1, { headers: { "trine-member": "0.keep" } }), await mail.send()];
    // The result of a called job needs no cache.
    await billing.task("caller", (job) => job.call("call", kept), options.plain).send();
    const worker = billing.trine.worker({ signals: false });
    t.after(() => worker.close({ force: true }).catch(() => {}));
    const events = new Set();
    for (const event of ["completed", "declined", "error"]) worker.on(event, (job) => events.add(`${job.name} ${event}`));
    await until(() => ["kept declined", "plain declined", "caller completed"].every((event) => events.has(event)));

    const lines = '"cache:write {mail}:job:*", "cache:write {pay}:job:*", "queue:take mail"';
    permit({ billing: `may = ["queue:take pay", ${lines}]` });
    for (const [index, task] of [kept, kept, mail].entries()) assert.equal(await task.result(jobs[index], WAIT), 1);
    assert.equal(timesWarned(`add to 'may' of [identity.billing]: ${lines}`), 1);

    permit({ billing: 'may = ["cache:* *"]' });
    await assert.rejects(worker.closed, { code: "Forbidden", message: /"queue:take mail", "queue:take pay"/ });
  });

  test("are checked even if they do not fit one request", async (t) => {
    const { trine, task } = as(t, "europe");
    for (let n = 0; n < 129; n++) task(`task${n}`, attemptOf, { queue: `many${n}` });
    await assert.rejects(trine.worker({ signals: false }).closed, /none of its tasks.*many0.*many128/);
  });

  test("differ between the results of partitions", async (t) => {
    const [admin, europe, queue] = [as(t, "admin"), as(t, "europe"), "pay.{eu}"];
    await declarePartitions(admin.trine, queue, 2);
    const [kept] = [admin, europe].map(({ task }) => task("kept", attemptOf, { queue }));
    for (const key of "abcdefgh") await kept.send(1, { key });
    const { completed, declined } = europe.work();
    await until(() => completed.length > 0 && declined.length > 0);
    assert.equal(timesWarned('[identity.europe]: "cache:write {eu#*"'), 1);
  });

  test("are checked before the first job of a worker that starts in an outage", async (t) => {
    const proxy = await recorder(({ route, body }) => {
      if (route !== "access/check") return undefined;
      return proxy.to("queue/receive")[0]?.isAnswered
        ? { identity: "late", missing: body.needs.filter((need) => need.startsWith("cache:")), warnings: ["it ends soon"] }
        : {};
    });
    const { task, work } = fixture(t, { urls: proxy.url });
    task("plain", attemptOf, { keep: undefined });
    await task("kept", attemptOf).send();
    const { declined } = work();
    await until(() => declined.length > 0);
    assert.equal(timesWarned("it ends soon"), 1);
  });

  test("end a worker at a forbidden poll if its node cannot check them", async (t) => {
    const refuse = () => ({ code: "Forbidden", outcome: "refused", detail: "no" });
    const { trine, task } = fixture(t, { urls: await standIn(refuse) });
    task("note", attemptOf);
    await assert.rejects(trine.worker({ signals: false }).closed, { code: "Forbidden" });
  });

  test("of the roles cover a program without any refusal", async (t) => {
    const [shop, producer] = [as(t, "shop"), as(t, "producer")];
    const ship = shop.task("ship", attemptOf, { queue: "shop.shipping" });
    async function fulfil(job) {
      assert(job.data > 0, "no such order");
      await job.step("note", () => job.updateProgress(1));
      await job.wait("paid");
      return job.call("ship", ship);
    }
    const [order, ownOrder] = [producer, shop].map(({ task }) => task("order", fulfil, { queue: "shop.orders", attempts: 1 }));
    await declarePartitions(shop.trine, order.queue, 2);
    shop.work();
    const [sent, failed] = [await order.send(1), await order.send(-1)];
    await order.signal(sent, "paid");
    assert.equal(await order.result(sent, WAIT), 1);
    await until(() => order.result(failed, WAIT).catch(({ traceback }) => traceback));
    await ownOrder.cancel(await order.send(1, { delay: 3_600_000 }));
    await producer.trine.withLock("shop.stock", () => producer.trine.cache.getOrFill("shop.tea", () => 1));
    await ship.schedule("nightly", { cron: "@daily" });
    await shop.trine.request("schedule/delete", { schedule: "nightly" });

    const prices = shop.trine.topic("shop.prices");
    await prices.declare();
    const listener = await prices.listen();
    await producer.trine.topic("shop.prices").publish(450);
    for await (const _ of listener) break;

    const refusals = await run(program, ["access", "refusals", "--json", "--endpoints", endpoint], { env: { TRINE_CREDENTIALS: "admin" } });
    assert.doesNotMatch(refusals, /shop|producer/);
    assert.equal(timesWarned("[identity.shop]"), 0);
  });
});
