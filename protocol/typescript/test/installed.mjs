// The package as a user has it: the examples of its page, its types, and a bundle.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { generate } from "../generate.mjs";
import { ephemeral, fixture, project, run, source, start, until, url } from "./setup.mjs";

const MISTAKES = `import { Trine } from "trine";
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
trine.request("queue/show", { queue: "jobs" });
`;

const BUNDLED = `import { existsSync, writeSync } from "node:fs";
import { Trine } from "trine";
const [queue, gate] = process.argv.slice(2);
const trine = new Trine();
trine.task("block", { queue }, (job) =>
  trine.withLock(queue, (_, signal) => {
    writeSync(1, "started\\n");
    while (!existsSync(gate)) signal.throwIfAborted(), job.signal.throwIfAborted();
  }, { lease: 4000 }));
trine.task("quick", { queue }, () => {});
trine.worker({ concurrency: 2, visibility: 4000 });
`;

describe("the installed package", { concurrency: true }, () => {
  test("runs the examples of its page as an ES module and as CommonJS, and its types refuse mistakes", async () => {
    const page = readFileSync(join(source, "../../docs/clients/typescript.md"), "utf8");
    const blocks = [...page.matchAll(/(?<!-->\n)^```ts\n(.*?)^```$/gms)].map(([, code]) => code);
    assert(blocks.length >= 4);
    const lines = blocks.join("").split("\n");
    const part = (isImport) => lines.filter((line) => line.startsWith("import ") === isImport).join("\n");
    const code = `${part(true)}\n(async () => {\n${part(false)}\nconsole.log("the end");\n})();`;
    const files = { "page.mts": code, "page.cts": code, "mistakes.mts": MISTAKES };
    for (const [name, text] of Object.entries(files)) writeFileSync(join(project, name), text);
    await run("tsc", ["--strict", "--skipLibCheck", "--module", "node16", "--lib", "es2023", ...Object.keys(files)]);
    for (const file of ["page.mjs", "page.cjs"]) {
      const env = { ...process.env, TRINE_URLS: (await ephemeral()).url };
      assert.equal(await run(process.execPath, [file], { env }), "the end\n");
    }
  });

  test("has the types of the node's description", async () => {
    assert.equal(readFileSync(join(source, "src/wire.ts"), "utf8"), await generate(url), "run generate.mjs");
  });

  test("keeps in a bundle its lock, its job, and a job that arrives while the event loop is blocked", async (t) => {
    const { trine, queue, task } = fixture(t);
    writeFileSync(join(project, "app.mjs"), BUNDLED);
    await run("esbuild", ["app.mjs", "--bundle", "--minify", "--keep-names", "--platform=node", "--format=esm", "--outfile=../app.mjs"]);
    const worker = start(process.execPath, ["../app.mjs", queue, queue], { TRINE_URLS: url });
    const [block, quick] = [task("block"), task("quick")];
    const jobs = [await block.send(undefined, { attempts: 1 })];
    await until(() => worker.lines.length);
    jobs.push(await quick.send(undefined, { attempts: 1 }));
    await until(async () => (await quick.state(jobs[1])).state === "running");
    // A receive is what finds a delivery that has timed out.
    assert.deepEqual(await trine.request("queue/receive", { queue, wait_ms: 5_000 }), { messages: [] });
    assert.equal((await trine.request("lock/explain", { lock: queue })).holders_total, 1);
    writeFileSync(join(project, queue), "");
    for (const job of jobs) await until(async () => (await block.state(job)).state === "done");
    worker.kill("SIGTERM");
    await until(() => worker.exitCode !== null);
    assert.deepEqual([worker.exitCode, worker.lines, worker.log], [0, ["started"], ""]);
  });
});
