// A worker for Trine in Node.js 18 or newer, without dependencies. Copy it, and replace `handle`.
//
//   TRINE_URLS=http://127.0.0.1:8000,http://127.0.0.1:8001,http://127.0.0.1:8002 node worker.mjs QUEUE

import { setMaxListeners } from "node:events";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";

const { env } = process;
const QUEUE = process.argv[2] ?? "jobs";
const URLS = (env.TRINE_URLS ?? "http://127.0.0.1:8000,http://127.0.0.1:8001,http://127.0.0.1:8002").split(",");
const CONCURRENCY = Number(env.CONCURRENCY ?? 4);
const VISIBILITY_MS = Number(env.VISIBILITY_MS ?? 30_000);
const GRACE_MS = Number(env.GRACE_MS ?? 20_000);
const MAX_DELIVERIES = Number(env.MAX_DELIVERIES ?? 10);
const WAIT_MS = 20_000;
const ANSWER_MS = 7_000;

// Does one job. It may run twice for a message, and should end soon after `signal` aborts. Throw to try again later.
async function handle(message, signal) {
  const job = JSON.parse(message.body.text);
  console.log(`started ${job.name}`);
  await sleep(job.takes_ms, null, { signal });
  console.log(`finished ${job.name}`);
}

// The cluster has not executed the request, and would refuse it again.
class Refused extends Error {}

// Runs `work` with a signal that aborts with `parent`, or after `ms`.
async function within(ms, parent, work) {
  parent?.throwIfAborted();
  const own = new AbortController();
  const abort = () => own.abort();
  const timer = setTimeout(abort, ms);
  parent?.addEventListener("abort", abort);
  try {
    return await work(own.signal);
  } finally {
    clearTimeout(timer);
    parent?.removeEventListener("abort", abort);
  }
}

async function post(url, request, signal) {
  const headers = { "content-type": "application/json" };
  if (env.TRINE_TOKEN) headers.authorization = `Bearer ${env.TRINE_TOKEN}`;
  const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(request), signal });
  return { ok: response.ok, answer: await response.json() };
}

let current = 0;

// Sends a request to one node after another, until one answers or refuses it, or `signal` aborts.
// It also repeats a request whose outcome is unknown, which is safe for the four routes of a worker.
async function call(route, fields, signal) {
  for (let pauseMs = 50; ; pauseMs = Math.min(2 * pauseMs, 2_000)) {
    const node = current;
    const { ok, answer } = await within((fields.wait_ms ?? 0) + ANSWER_MS, signal, (signal) =>
      post(`${URLS[node]}/v1/queue/${route}`, { queue: QUEUE, ...fields }, signal),
    ).catch((error) => ({ answer: { outcome: "unknown", detail: `${error.cause ?? error}` } }));
    if (ok) return answer;
    signal.throwIfAborted();
    if (answer.outcome === "refused") throw new Refused(`${route}: ${answer.code}: ${answer.detail}`);
    console.error(`${route} at ${URLS[node]}: ${answer.outcome}: ${answer.detail}`);
    current = (node + 1) % URLS.length;
    await sleep((answer.retry_after_ms ?? 0) + pauseMs * (0.5 + Math.random()), null, { signal });
  }
}

// Extends a delivery until `signal` aborts. Throws when the message may have gone to another worker.
async function keep(receipt, signal) {
  for (let since = performance.now(); ; ) {
    await sleep(Math.max(0, since + VISIBILITY_MS / 3 - performance.now()), null, { signal });
    const asked = performance.now();
    await within(since + VISIBILITY_MS - asked, signal, (signal) =>
      call("extend", { receipt, visibility_ms: VISIBILITY_MS }, signal));
    since = asked;
  }
}

const running = new Set();
const stopping = new AbortController();

async function work(message) {
  const { id, receipt, deliveries } = message;
  const job = new AbortController();
  running.add(job);
  keep(receipt, job.signal).catch((error) => job.abort(new Error(`the delivery is lost: ${error.message}`)));
  let route = "ack";
  let fields = { receipt };
  try {
    // A job that kills its worker is never reported.
    if (deliveries % (10 * MAX_DELIVERIES) === 0) throw new Error(`it was delivered ${deliveries} times`);
    await handle(message, job.signal);
  } catch (error) {
    // Without a delay, a job that always fails would come back at full speed.
    const delay_ms = job.signal.aborted ? 0 : Math.min(1_000 * 2 ** (deliveries - 1), 300_000);
    const cause = job.signal.aborted ? job.signal.reason : error;
    route = "nack";
    // The deliveries count on after a redrive, which grants the same number again.
    const end = deliveries % MAX_DELIVERIES === 0 ? { reject: true } : { delay_ms };
    fields = { receipt, ...end, reason: `${cause?.stack ?? cause}`.slice(0, 1_000) };
    console.error(`message ${id} failed: ${cause}`);
  }
  job.abort();
  running.delete(job);
  // After a refusal, an earlier try has worked or another worker has the message. Otherwise its timeout returns it.
  await within(VISIBILITY_MS, null, (signal) => call(route, fields, signal))
    .catch((error) => console.error(`message ${id}: no ${route}: ${error.message}`));
}

function stop() {
  stopping.abort();
  setTimeout(() => running.forEach((job) => job.abort(new Error("the worker stops"))), GRACE_MS).unref();
}

async function loop() {
  const request = { wait_ms: WAIT_MS, visibility_ms: VISIBILITY_MS, consumer: `${hostname()}-${process.pid}` };
  while (!stopping.signal.aborted) {
    try {
      const { messages } = await call("receive", request, stopping.signal);
      for (const message of messages) await work(message);
    } catch (error) {
      if (stopping.signal.aborted) return;
      // Such as a wrong token.
      console.error(error instanceof Refused ? error.message : error);
      process.exitCode = 1;
      stop();
    }
  }
}

setMaxListeners(0, stopping.signal);
process.once("SIGTERM", stop).once("SIGINT", stop);
await Promise.all(Array.from({ length: CONCURRENCY }, loop));
