// The same work with node-redis, whose one connection carries the calls of all callers.

import { randomUUID } from "node:crypto";
import { Missing, type Operation, type Operations, type Spec, times } from "./operations.js";

const UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";

/** The part of node-redis that is used. The checks of types run without that package. */
interface Redis {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  sendCommand<Answer>(words: string[]): Promise<Answer>;
}

type StreamEntry = [id: string, fields: [name: string, text: string]];

async function connect(): Promise<Redis> {
  let redis: Redis;
  try {
    redis = require("redis").createClient({ url: process.env.REDIS_URL });
  } catch {
    throw new Missing("node-redis is not installed");
  }
  await redis.connect();
  return redis;
}

let shared: Promise<Redis> | undefined;

function withRedis(setUp: (redis: Redis, spec: Spec, data: unknown) => Operation | Promise<Operation>): Operations[string] {
  return async (spec, data) => {
    shared ??= connect();
    return setUp(await shared, spec, data);
  };
}

function send(redis: Redis, stream: string, data: unknown): Promise<unknown> {
  return redis.sendCommand(["XADD", stream, "*", "job", JSON.stringify({ task: "take", args: [data] })]);
}

/** Takes so many jobs at a time, and asks for the next while it acknowledges them. */
async function drain(redis: Redis, { name, callers }: Spec, count: number): Promise<void> {
  const read = ["XREADGROUP", "GROUP", "g", "c", "COUNT", `${callers}`, "STREAMS", name, ">"];
  let acknowledged: Promise<unknown> | undefined;
  for (let left = count; left > 0; ) {
    const [[, entries]] = await redis.sendCommand<[[string, StreamEntry[]]]>(read);
    for (const [, [, text]] of entries) JSON.parse(text);
    const ids = entries.map(([id]) => id);
    acknowledged = Promise.all([redis.sendCommand(["XACK", name, "g", ...ids]), redis.sendCommand(["XDEL", name, ...ids])]);
    left -= ids.length;
  }
  await acknowledged;
}

/** Answers jobs until `worker` is disconnected. */
async function answer(redis: Redis, worker: Redis, list: string): Promise<void> {
  for (;;) {
    const [, texts] = await worker.sendCommand<[string, string[]]>(["BLMPOP", "0", "1", list, "LEFT", "COUNT", "32"]);
    for (const text of texts) void redis.sendCommand(["RPUSH", JSON.parse(text).reply, "17"]);
  }
}

const sendAtOnce = withRedis((redis, { name, units }, data) => ({ call: () => Promise.all(times(units, () => send(redis, name, data))) }));

export const onRedis: Operations = {
  redis_send: withRedis((redis, { name }, data) => ({ call: () => send(redis, name, data) })),
  redis_burst: sendAtOnce,
  redis_send_many: sendAtOnce,

  redis_worker: withRedis(async (redis, spec, data) => {
    await redis.sendCommand(["XGROUP", "CREATE", spec.name, "g", "0", "MKSTREAM"]);
    return { prepare: (count) => Promise.all(times(count, () => send(redis, spec.name, data))), run: (count) => drain(redis, spec, count) };
  }),

  /** A wait blocks its connection, so each caller and the worker have one of their own. */
  redis_result: withRedis(async (redis, { name, callers }, data) => {
    const worker = await connect();
    const waiters = await Promise.all(times(callers, connect));
    answer(redis, worker, name).catch(() => {});
    return {
      async call(caller) {
        const reply = `${name}${caller}`;
        await redis.sendCommand(["RPUSH", name, JSON.stringify({ reply, args: [data] })]);
        await waiters[caller]?.sendCommand(["BLPOP", reply, "0"]);
      },
      close: () => Promise.all([worker, ...waiters].map((connection) => connection.disconnect())),
    };
  }),

  redis_lock: withRedis((redis) => ({
    async call(caller) {
      const holder = randomUUID();
      await redis.sendCommand(["SET", `lock-${caller}`, holder, "NX", "PX", "10000"]);
      await redis.sendCommand(["EVAL", UNLOCK, "1", `lock-${caller}`, holder]);
    },
  })),

  redis_put: withRedis((redis, { name }, data) => ({
    call: (caller) => redis.sendCommand(["SET", `${name}${caller}`, JSON.stringify(data)]),
  })),

  redis_get: withRedis(async (redis, { name }, data) => {
    await redis.sendCommand(["SET", name, JSON.stringify(data)]);
    return { call: async () => JSON.parse(await redis.sendCommand<string>(["GET", name])) };
  }),
};
