// The driver that protocol/conformance/README.md describes, by which the scenarios of all clients use this one.
//
// As a client, it reads `COMMANDS` from its standard input, and prints their answers. As a worker, it runs jobs whose argument is a list of
// `ACTS`, and prints events for the scenario to check.

import { existsSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { JobError, Snooze, TimeoutError, Trine, UnrecoverableError } from "trine";
import { load } from "./load.mjs";

const HOUR_MS = 3_600_000;
const DEADLINE_MS = Number(process.env.DRIVER_DEADLINE_MS ?? 60_000);
const LABELLED = { keep: HOUR_MS, attempts: 1, params: ["label"], fields: ["label"] };
const SETTINGS = {
  empty: {},
  echo: { keep: HOUR_MS },
  play: { keep: HOUR_MS },
  brief: { attempts: 2, backoff: 100 },
  timed: { keep: HOUR_MS, timeout: 1_000, attempts: 2, backoff: 100 },
  strict: LABELLED,
  lenient: { ...LABELLED, ignoreUnknownFields: true },
  added: { keep: HOUR_MS, attempts: 1 },
};

const trine = new Trine({ deadline: DEADLINE_MS });
const say = (line) => process.stdout.write(`${JSON.stringify(line)}\n`);

/** A client has one task of a name, so each queue gets a client. */
const senders = new Map();
function sender(queue, name) {
  const key = `${name} ${queue}`;
  if (!senders.has(key)) senders.set(key, new Trine({ deadline: DEADLINE_MS }).task(name, { queue, ...SETTINGS[name] }));
  return senders.get(key);
}

/** Waits until the scenario has made the file that lets the driver go on. */
async function opened(gate, signal) {
  while (!existsSync(gate)) await sleep(10, null, { signal });
}

const idOf = ({ id, partition }) => (partition === undefined ? `${id}` : `${id}#${partition}`);
const grants = new Map();

/** Leaves out the options that a command does not have. */
const given = (options) => Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));

const COMMANDS = {
  async send({ queue, task, arg, unique, key, delay_ms, traceparent }) {
    const sent = await sender(queue, task).send(arg, given({ unique, key, delay: delay_ms, headers: traceparent && { traceparent } }));
    const [id, partition] = sent.id.split("#").map(Number);
    return { id, partition, duplicate: sent.duplicate };
  },
  result: ({ queue, job }) => sender(queue, "echo").result(idOf(job), { timeout: DEADLINE_MS }),
  async events({ queue, job, after }) {
    const items = [];
    for await (const item of sender(queue, "echo").events(idOf(job), { after })) items.push(item);
    return items;
  },
  cancel: ({ queue, job }) => sender(queue, "echo").cancel(idOf(job)),
  signal: ({ queue, job, name, value }) => sender(queue, "echo").signal(idOf(job), name, value),
  // The command answers with the token at once, while the function under the lock stays pending until `unlock` or the loss.
  lock: ({ lock, lease_ms }) =>
    new Promise((resolve, reject) => {
      const hold = (token, signal) =>
        new Promise((unlock) => {
          grants.set(lock, { token, unlock, ended });
          signal.addEventListener("abort", () => {
            say({ event: "lost", lock });
            unlock();
          });
          resolve(`${token}`);
        });
      const ended = trine.withLock(lock, hold, { lease: lease_ms });
      ended.catch(reject);
    }),
  unlock({ lock }) {
    grants.get(lock).unlock();
    return grants.get(lock).ended;
  },
  get: ({ key }) => trine.cache.entry(key),
  async near({ key, times = 1 }) {
    for (let read = 1; read < times; read++) await trine.near.get(key);
    return trine.near.entry(key);
  },
  async poll({ key, gate }) {
    const { hits } = trine.near.stats;
    for (let hasHit = false; !existsSync(gate); await sleep(1)) {
      await trine.near.get(key);
      if (hasHit || trine.near.stats.hits === hits) continue;
      hasHit = true;
      say({ event: "hit" });
    }
    return trine.near.entry(key);
  },
  put({ key, value, if_version, if_absent, lock }) {
    const ifToken = lock && { lock, token: grants.get(lock).token };
    return trine.cache.set(key, value, given({ ifVersion: if_absent ? null : if_version, ifToken }));
  },
  fill: ({ key, value, gate }) =>
    trine.cache.getOrFill(key, async () => {
      say({ event: "filling" });
      await opened(gate);
      return value;
    }),
  load: ({ plan, gate }) => load(trine, plan, opened(gate)),
};

async function client() {
  for await (const line of createInterface({ input: process.stdin })) {
    const { n, ...command } = JSON.parse(line);
    const codeOf = (error) => (error instanceof JobError ? error.state.replace(/./, (first) => first.toUpperCase()) : error.code);
    COMMANDS[command.do](command).then(
      (ok) => say({ n, ok: ok ?? null }),
      (error) => say({ n, error: codeOf(error) ?? error.name, detail: error.message }),
    );
  }
  process.exit();
}

const ACTS = {
  pause: (job, { ms }) => sleep(ms, null, { signal: job.signal }),
  gate: (job, { gate }, tell) =>
    opened(gate, job.signal).catch((error) => {
      tell("stopped");
      throw error;
    }),
  block(_, { gate }) {
    while (!existsSync(gate));
  },
  crash: () => process.kill(process.pid, "SIGKILL"),
  hang: () => new Promise(() => {}),
  fail(job, { text, until = Infinity, cut }) {
    if (job.attempt < until) throw new Error(cut ? `${text} 😀`.slice(0, -1) : text);
  },
  reject(_, { text }) {
    throw new UnrecoverableError(text);
  },
  async add(job, { key }, tell) {
    const sum = await trine.cache.add(key, 1, { ifDelivery: job });
    tell("added", { sum });
  },
  async send(_, { queue, task, arg }) {
    await sender(queue, task).send(arg);
  },
  lock: (job, { lock }) => trine.withLock(lock, () => {}, { signal: job.signal }),
  snooze(_, { ms }) {
    throw new Snooze(ms);
  },
  async step(job, { name, acts = [], attempts, length }, tell) {
    const run = async (key) => {
      tell("step", { name, key });
      await perform(job, acts, tell);
      return length === undefined ? process.env.DRIVER_NAME : "x".repeat(length);
    };
    const value = await job.step(name, run, { attempts });
    return length === undefined ? value : value.length;
  },
  emit: (job, { value, length }) => job.emit(length === undefined ? value : "x".repeat(length)),
  patched: (job, { name }) => job.patched(name),
  charge: (job, { name }) => job.step(name, () => ({ id: 2n ** 63n - 1n, rate: 0.9856906946328695, cards: [] })),
  sleep: (job, { name, ms }) => job.sleep(name, ms),
  wait: (job, { name, timeout_ms }) =>
    job.wait(name, { timeout: timeout_ms }).catch((error) => (error instanceof TimeoutError ? "timed out" : Promise.reject(error))),
  call: (job, { name, queue, task, arg, detached }) => job.call(name, sender(queue, task), arg, { detached }),
  async map(job, { name, queue, task, args, at_once, detached }) {
    const outcomes = await job.map(name, sender(queue, task), args, { atOnce: at_once, detached });
    return outcomes.map(({ status, value, reason }) => (status === "fulfilled" ? { value } : { error: reason.message }));
  },
  bookmark: (job) => job.bookmark(),
  save: (job, { value }) => job.updateProgress(value),
  is_last: (job, _act, tell) => {
    const last = job.isLastAttempt;
    tell("asked", { last });
    return last;
  },
  async try(job, act, tell) {
    try {
      return await perform(job, act.acts, tell);
    } catch (error) {
      const values = await perform(job, act.catch, tell);
      if (act.rethrow) throw error;
      return values;
    }
  },
  all: (job, { branches }, tell) => job.all(Object.values(functionsOf(job, branches, tell))),
  first: (job, { name, branches }, tell) => job.first(name, functionsOf(job, branches, tell)),
};

function functionsOf(job, branches, tell) {
  return Object.fromEntries(branches.map(({ label, acts }) => [label, () => perform(job, acts, tell)]));
}

async function perform(job, acts, tell) {
  const values = [];
  for (const act of acts) {
    const value = await ACTS[act.do](job, act, tell);
    values.push(value ?? null);
  }
  return values;
}

/** Writes the event `started`, and returns the function that writes the job's other events. */
function begin(job) {
  const tell = (event, fields) => say({ event, label: job.data.label, attempt: job.attempt, token: `${job.token}`, ...fields });
  tell("started", { traceparent: job.headers.traceparent });
  return tell;
}

const echo = (job) => job.data;
const play = (job) => perform(job, job.data.acts, begin(job));

function label(job) {
  begin(job);
  return job.data.label;
}

async function worker(names, concurrency, grace) {
  const queues = names.split(",");
  const handlers = { empty() {}, echo, play, brief: play, timed: play, strict: label, lenient: label };
  if (process.env.DRIVER_RELEASE === "2") handlers.added = echo;
  for (const [name, handler] of Object.entries(handlers)) trine.task(name, { queue: queues[0], ...SETTINGS[name] }, handler);
  // A 0 leaves the setting to the package.
  await trine.worker({ queues, concurrency: Number(concurrency) || undefined, grace: Number(grace) || undefined }).closed;
}

const [role, ...values] = process.argv.slice(2);
await { client, worker }[role](...values);
