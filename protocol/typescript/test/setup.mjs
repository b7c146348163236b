// Installs the package outside the checkout, and starts nodes of the program that TRINE_BIN names.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { cpSync, existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

/** Nothing that works takes this long, even on a loaded machine. */
export const PATIENCE_MS = 120_000;
/** For the suites whose tests start programs. Twenty of those at once keep the CPU from a node for longer than its deadlines. */
export const TESTS_AT_ONCE = 4;
export const source = fileURLToPath(new URL("..", import.meta.url));
const tools = join(source, "../../target/typescript");
assert(process.env.TRINE_BIN, "TRINE_BIN names no program");
export const program = resolve(process.env.TRINE_BIN);
for (const name of Object.keys(process.env)) if (/^(TRINE_|npm_|NODE_TEST)/.test(name)) delete process.env[name];
process.env.PATH = `${tools}/tools:${process.env.PATH}`;

const folder = mkdtempSync(join(tmpdir(), "trine-typescript-"));
const children = new Set();
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

/** A user's project that has the package. */
export const project = join(folder, "project");

export async function run(command, values, options = {}) {
  const ended = promisify(execFile)(command, values, { cwd: project, timeout: 5 * PATIENCE_MS, ...options });
  return (await ended.catch((error) => assert.fail(`${error.message}${error.stdout}`))).stdout;
}

async function install() {
  const copy = join(folder, "package");
  cpSync(source, copy, { recursive: true, filter: (path) => !/(node_modules|dist)$/.test(path) });
  const types = [join(source, "node_modules/@types"), join(tools, "types")].find(existsSync);
  assert(types, "the types of Node.js are missing: run .ci/run typescript");
  const npm = (cwd, ...values) => run("npm", [...values, "--offline", "--silent", "--cache", join(folder, "cache")], { cwd });
  const giveTypes = (to) => symlinkSync(types, join(to, "node_modules/@types"));
  mkdirSync(join(copy, "node_modules"));
  giveTypes(copy);
  const file = (await npm(copy, "pack")).trim();
  mkdirSync(project);
  writeFileSync(join(project, "package.json"), "{}");
  await npm(project, "install", join(copy, file));
  giveTypes(project);
}

/** Starts a process that ends with the tests, and keeps none of them waiting. */
export function start(command, values, env = {}) {
  const child = spawn(command, values, { cwd: project, env: { ...process.env, TMPDIR: folder, ...env }, stdio: ["pipe", "pipe", "pipe"] });
  children.add(child);
  child.lines = [];
  child.log = "";
  createInterface({ input: child.stdout }).on("line", (line) => child.lines.push(line));
  child.stderr.on("data", (text) => (child.log += text));
  for (const handle of [child, child.stdin, child.stdout, child.stderr]) handle.unref();
  return child;
}

/** Asks until the answer is truthy, and returns it. */
export async function until(ask) {
  for (const end = performance.now() + PATIENCE_MS; performance.now() < end; await sleep(20)) {
    const answer = await ask();
    if (answer) return answer;
  }
  assert.fail(`never true: ${ask}`);
}

/** Calls until the call succeeds. Only an error that `isTemporary` accepts leads to another call. */
function untilAccepted(call, isTemporary) {
  const unlessTemporary = (error) => (isTemporary(error) ? false : Promise.reject(error));
  return until(() => call().then(() => true, unlessTemporary));
}

/** Waits for a node that has just founded its cluster, and may not know the feature level yet. */
export function untilLevelKnown(call) {
  return untilAccepted(call, (error) => error.hint === "needs_level");
}

/**
 * Gives a queue its partitions. That takes several commits within one deadline of the node, which a loaded machine can miss. The outcome is
 * then unknown, and a declaration may be repeated.
 */
export function declarePartitions(trine, queue, partitions) {
  const declare = () => trine.request("queue/declare", { queue, policy: { partitions } });
  return untilAccepted(declare, (error) => error.code === "DeadlineExceeded");
}

export async function ephemeral() {
  const child = start(program, ["up", "--ephemeral"]);
  return { child, url: JSON.parse(await until(() => child.lines[0])).http };
}

await install();
export const api = createRequire(join(project, "index.js"))("trine");
/** The path of a module that the package does not export. */
export const internalPath = (name) => join(project, "node_modules/trine/dist/cjs", name);
// A write fails if its answer takes 6 s. The proxies share one event loop with all tests, so a loaded machine can take longer.
createRequire(import.meta.url)(internalPath("timers.js")).patience.ms = PATIENCE_MS;
/** Does the same in a program that writes to the cache. */
export const BE_PATIENT = `require(${JSON.stringify(internalPath("timers.js"))}).patience.ms = ${PATIENCE_MS};`;
export const { url } = await ephemeral();

/**
 * The address of a proxy for the node, which passes no upgrades on. `fault` may resolve to a node's failure, a status of the proxy's own,
 * "hang up" or "silence".
 */
export async function standIn(fault) {
  const server = createServer(async (asked, answer) => {
    if (asked.url === "/v1/stream") return answer.writeHead(404).end();
    const failure = await fault(asked.url, asked);
    if (failure === "silence") return undefined;
    if (failure === "hang up") return answer.destroy();
    if (typeof failure === "number") return answer.writeHead(failure).end('{"from": "proxy"}');
    if (failure) return answer.writeHead(503).end(JSON.stringify(failure));
    const passed = request(url + asked.url, { method: asked.method, agent: false }, (got) => got.pipe(answer.writeHead(got.statusCode)));
    answer.on("close", () => passed.destroy());
    asked.pipe(passed.on("error", () => answer.destroy()));
  });
  // An unanswered probe must not keep the tests waiting.
  server.on("connection", (socket) => socket.unref());
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * A proxy that notes each request, passes no upgrades on, and lets a request run on when its client has left, as HAProxy does. `fault` may resolve to a status of the
 * proxy's own, which comes with the body of a node's answer to an unknown path, to an object as the answer, or to `{ status, body }`.
 */
export async function recorder(fault = () => undefined) {
  const seen = [];
  const proxy = { seen, open: new Set(), mostOpen: 0, to: (route) => seen.filter((noted) => noted.route === route) };
  const server = createServer(async (asked, answer) => {
    if (asked.method === "GET") return answer.end();
    const bytes = await buffer(asked).catch(() => undefined);
    if (!bytes) return undefined;
    const noted = { route: asked.url.slice("/v1/".length), bytes: bytes.length, body: JSON.parse(bytes) };
    seen.push(noted);
    const status = await fault(noted);
    if (status?.body) return answer.writeHead(status.status).end(JSON.stringify(status.body));
    if (status instanceof Object) return answer.end(JSON.stringify(status));
    if (status) return answer.writeHead(status).end('{"detail":"Not Found"}');
    proxy.open.add(noted);
    proxy.mostOpen = Math.max(proxy.mostOpen, proxy.open.size);
    const passed = request(url + asked.url, { method: "POST", agent: false }, (got) => {
      noted.isAnswered = true;
      noted.answerBytes = Number(got.headers["content-length"]);
      proxy.open.delete(noted);
      got.pipe(answer.writeHead(got.statusCode));
    });
    passed.on("error", () => {
      proxy.open.delete(noted);
      answer.destroy();
    });
    return passed.end(bytes);
  });
  // A request that a test never answers must not keep the tests waiting.
  server.on("connection", (socket) => socket.unref());
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return Object.assign(proxy, { url: `http://127.0.0.1:${server.address().port}` });
}

/** A client, a queue of its own, and workers that end with the test. */
export function fixture(test, { clock, ...options } = {}) {
  const trine = new api.Trine({ urls: url, deadline: PATIENCE_MS, ...options }, clock);
  const queue = `q${randomUUID().slice(0, 8)}`;
  function work(settings = {}) {
    const worker = trine.worker({ signals: false, ...settings });
    const events = { completed: [], failed: [], declined: [], error: [] };
    for (const [event, list] of Object.entries(events)) worker.on(event, (...values) => list.push(values));
    test.after(() => worker.close({ force: true }));
    return { ...events, worker };
  }
  return { trine, queue, work, task: (name, handler, more) => trine.task(name, { queue, keep: 600_000, ...more }, handler) };
}

export const WAIT = { timeout: PATIENCE_MS };
/** For a lock that has to outlast any stall. */
export const LONG_LEASE = { lease: 3_600_000 };
