// The package as a user has it: the examples of its pages, its types, and a bundle.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { generate } from "../generate.mjs";
import { ephemeral, fixture, program, project, run, source, start, until, url } from "./setup.mjs";

const MISTAKES = `import { type Job, type Stored, type Task, toDate, Trine } from "trine";
const trine = new Trine();
const add = trine.task<{ a: number }, number>("add", {}, (job) => job.data.a);
// @ts-expect-error
add.send({ a: "1" });
// @ts-expect-error
add.result("1").then((sum: string) => sum);
// @ts-expect-error
add.handle(() => "1");
// @ts-expect-error
trine.request("queue/declare", { name: "jobs" });
trine.task("nothing").send();
trine.request("queue/explain", { queue: "jobs" });
// @ts-expect-error
trine.task<{ a: number }>("listed", { fields: ["b"] });
trine.task<{ a: number } | { b: number }>("either", { fields: ["a", "b"] });

interface Meeting { at: Date; ends?: Date | null; more: Date[]; parts: Meeting[] }
const meet = trine.task<Stored<Meeting>, Stored<Date>>("meet");
meet.handle(async (job) => {
  // @ts-expect-error
  job.data.at.getTime();
  // @ts-expect-error
  job.data.parts[0].more[0].getTime();
  // @ts-expect-error
  (await job.step<Stored<Date>>("now", () => new Date())).getTime();
  // @ts-expect-error
  (await meet.result("1")).getTime();
  // @ts-expect-error
  job.data.ends?.toISOString();
  await meet.send(job.data);
  return job.data.ends ? toDate(job.data.ends) : new Date(job.data.at);
});

// A stored type fits where the declared one does, and takes real dates.
meet.send({ at: new Date(), more: [new Date()], parts: [] });
meet.handle((job: Job<Meeting>) => job.data.at);
meet.handle((job) => {
  job.data.at = new Date(job.data.at);
  job.data.at.getTime();
  job.data.more.push(new Date());
  job.data.more.filter((at) => at.toString()).reduce((sum, at) => sum + new Date(at).getTime(), 0);
  job.data.parts.reduce((sum, part) => sum + part.more.length, 0);
  job.data.more = job.data.more.map((at) => new Date(at));
  job.data.more[0].getTime();
  if (job.data.ends instanceof Date) job.data.ends.getTime();
  return job.data.at;
});
trine.task<Stored<{ all: Meeting[]; fixed: readonly Date[]; pair: [Date, number]; named: Record<string, Date> }>>("lists", {}, ({ data }) => {
  const first: Meeting | undefined = data.all.find((one) => one.more.length) ?? data.all.filter((one) => one.ends)[0];
  const all: Meeting[] = [...data.all.concat(data.all).sort(), ...data.all.flatMap((one) => one.parts), ...data.all.slice(1)];
  if (first && data.all.every((one) => all.includes(one)) && data.all.includes(first)) data.all[0] = first;
  for (const at of [...data.fixed, data.pair[0], ...Object.values(data.named)]) new Date(at).getTime() + data.pair[1];
  data.named.now = new Date();
  // @ts-expect-error
  for (const one of data.all) one.at.getTime();
  // @ts-expect-error
  data.all.map((one) => one.at.getTime());
});
declare function revive(meeting: Meeting): Meeting;
meet.handle(async (job) => {
  job.data = revive(job.data);
  let at = await meet.result("1");
  at = new Date(at);
  return new Date(job.data.at.getTime() + at.getTime());
});
function withId<D extends { id: string }>(task: Task<D, string>, change: (data: D) => D) {
  task.handle((job) => {
    job.data = change(job.data);
    return job.data.id;
  });
}
trine.task<Stored<Meeting>>("named", { fields: ["at"], params: ["at"] });
trine.task("inferred", {}, (job: Job<Meeting>) => job.data.parts.length).send({ at: new Date(), more: [], parts: [] });
const all: Task<any, any>[] = [meet, add];
function wrap<D, R>(name: string, run: (data: D) => Promise<R>): (data: D) => Promise<R> {
  const task = trine.task<D, R>(name, {}, async (job) => {
    const value: R = await job.step("run", () => run(job.data));
    return value;
  });
  return async (data) => task.result(await task.send(data));
}
async function cached<T>(key: string, compute: () => T): Promise<T> {
  return (await trine.cache.get<T>(key)) ?? trine.cache.getOrFill(key, compute);
}
const found: Promise<Meeting | undefined> = trine.cache.get("meeting");
`;

// This compiles against version 0.3.0, so it has to compile against each later one. Add to it, but do not adapt it.
const RELEASED = `import { type Conditions, type Handler, type Job, type Keeping, type TaskOptions, Trine } from "trine";
const trine = new Trine();
const { cache } = trine;

// Dates that another function converts in place.
interface Meeting { at: Date }
declare function revive(value: unknown): void;
const meet = trine.task<Meeting, Meeting>("meet");
meet.handle(async (job) => {
  const values = {
    data: job.data,
    step: await job.step("step", () => ({ at: new Date() })),
    wait: await job.wait<Meeting>("wait"),
    call: await job.call("call", meet, job.data),
    result: await meet.result("1"),
    state: (await meet.state("1")).result,
    get: await cache.get<Meeting>("key"),
    entry: (await cache.entry<Meeting>("key"))?.value,
    fill: await cache.getOrFill("key", () => ({ at: new Date() })),
  };
  revive(values);
  values.data.at.getTime();
  values.step.at.getTime();
  values.wait.at.getTime();
  values.call.at.getTime();
  values.result.at.getTime();
  values.state?.at.getTime();
  values.get?.at.getTime();
  values.entry?.at.getTime();
  values.fill.at.getTime();
  return job.data;
});
const logged = <D, R>(handler: Handler<D, R>) => (job: Job<D>) => handler(job);

// Routes without types take any object, and the program says what they answer.
declare const flow: string;
trine.request("queue/set-flow", { queue: "jobs", flow });
trine.request("queue/show", { queue: "jobs" }) as Promise<{ ready: number; mine: string }>;
const search = (request: object) => trine.request("queue/search", request);

// Options that the program reads, or shares between tasks.
const versionOf = (conditions: Conditions): string | undefined => conditions.ifVersion;
const replace = (options: Conditions & Keeping) => [cache.delete("key", options), cache.set("key", 1, options)];
declare const forAll: TaskOptions<unknown>;
declare const forMeetings: TaskOptions<Meeting>;
declare const forEither: TaskOptions<Meeting | { at: Date; url: string }>;
trine.task<Meeting>("shared", forAll);
trine.task<Meeting & { room: string }>("wider", forMeetings);
trine.task<Meeting>("one", forEither);
const define = <D,>(name: string) => trine.task<D>(name, forAll);
const defineMeeting = <D extends Meeting>(name: string) => trine.task<D>(name, forMeetings);

// Methods as callbacks, which get an index as their second argument.
["key"].map(cache.get, cache);
["key"].map(cache.entry, cache);
["1"].map(meet.state.bind(meet));
["1"].map(meet.cancel.bind(meet));
["1"].map(meet.runNow.bind(meet));
const report = (job: Job) => [50].map(job.updateProgress, job);
const meetings: Promise<Meeting | undefined>[] = ["key"].map(cache.get<Meeting>, cache);

// Methods that a test replaces.
meet.cancel = async (job) => job === "1";
cache.get = async (key) => JSON.parse(key);
`;

const BUNDLED = `import { existsSync, writeSync } from "node:fs";
import { Trine } from "trine";
const [queue, gate] = process.argv.slice(2);
const lease = Number(process.argv[4]);
const trine = new Trine();
trine.task("block", { queue }, (job) =>
  trine.withLock(queue, (_, signal) => {
    writeSync(1, "started\\n");
    while (!existsSync(gate)) signal.throwIfAborted(), job.signal.throwIfAborted();
  }, { lease }));
trine.task("quick", { queue }, () => {});
trine.worker({ concurrency: 2, visibility: lease });
`;

/** The folders of the manual that have a page on TypeScript. */
const PAGES = ["clients", "examples"];

/** The examples of a page, as one program. */
function examples(page) {
  const text = readFileSync(join(source, `../../docs/${page}/typescript.md`), "utf8");
  const blocks = [...text.matchAll(/(?<!-->\n)^```ts\n(.*?)^```$/gms)].map(([, code]) => code);
  assert(blocks.length >= 4);
  const lines = blocks.join("").split("\n");
  const part = (isImport) => lines.filter((line) => line.startsWith("import ") === isImport).join("\n");
  return `${part(true)}\n(async () => {\n${part(false)}\nconsole.log("the end");\n})();`;
}

/** Runs the bundle, and lets a job block its event loop under a lock for longer than the leases of both. */
async function blockBeyondLease(t) {
  // Both threads count a lease in real time, so it has to outlast the stalls of a loaded machine.
  const leaseMs = 25_000;
  const { trine, queue, task } = fixture(t);
  const worker = start(process.execPath, ["../app.mjs", queue, queue, `${leaseMs}`], { TRINE_URLS: url });
  try {
    const [block, quick] = [task("block"), task("quick")];
    const jobs = [await block.send(undefined, { attempts: 1 })];
    await until(() => worker.lines.length || worker.log);
    // A receive is what finds a delivery that has timed out.
    assert.deepEqual(await trine.request("queue/receive", { queue, wait_ms: leaseMs + 1_000 }), { messages: [] });
    assert.equal((await trine.request("lock/explain", { lock: queue })).holders_total, 1);
    jobs.push(await quick.send(undefined, { attempts: 1 }));
    writeFileSync(join(project, queue), "");
    for (const job of jobs) await until(async () => worker.log || (await block.state(job)).state === "done");
    worker.kill("SIGTERM");
    await until(() => worker.exitCode !== null);
    assert.deepEqual([worker.exitCode, worker.lines, worker.log], [0, ["started"], ""]);
  } finally {
    worker.kill("SIGKILL");
  }
}

describe("the installed package", { concurrency: true }, () => {
  test("runs the examples of its pages as ES modules and as CommonJS, and its types refuse mistakes", async () => {
    const files = { "mistakes.mts": MISTAKES, "released.mts": RELEASED };
    for (const page of PAGES) {
      const code = examples(page);
      Object.assign(files, { [`${page}.mts`]: code, [`${page}.cts`]: code });
    }
    for (const [name, text] of Object.entries(files)) writeFileSync(join(project, name), text);
    await run("tsc", ["--strict", "--skipLibCheck", "--module", "node16", "--lib", "es2023", ...Object.keys(files)]);
    for (const file of PAGES.flatMap((page) => [`${page}.mjs`, `${page}.cjs`])) {
      const env = { ...process.env, TRINE_URLS: (await ephemeral()).url, TRINE_BIN: program };
      assert.equal(await run(process.execPath, [file], { env }), "the end\n");
    }
  });

  test("has the types of the node's description", async () => {
    assert.equal(readFileSync(join(source, "src/wire.ts"), "utf8"), await generate(url), "run generate.mjs");
  });

  test("keeps in a bundle its lock and its job while the event loop is blocked", async (t) => {
    writeFileSync(join(project, "app.mjs"), BUNDLED);
    await run("esbuild", ["app.mjs", "--bundle", "--minify", "--keep-names", "--platform=node", "--format=esm", "--outfile=../app.mjs"]);
    await blockBeyondLease(t);
  });
});
