// The TypeScript driver of ../drivers.py.

import { createInterface } from "node:readline";
import { onRedis } from "./on-redis.js";
import { onTrine } from "./on-trine.js";
import { Missing, type Operation, payload, type Spec, times } from "./operations.js";

let current: { operation: Operation; callers: number };

async function open(spec: Spec): Promise<string> {
  const setUp = onTrine[spec.op] ?? onRedis[spec.op];
  try {
    if (!setUp) throw new Error(`there is no operation ${spec.op}`);
    current = { operation: await setUp(spec, payload(spec)), callers: spec.callers };
    return "ready";
  } catch (error) {
    if (error instanceof Missing) return `missing: ${error.message}`;
    throw error;
  }
}

function run(count: number): Promise<unknown> {
  const { operation, callers } = current;
  if ("run" in operation) return operation.run(count);
  let left = count;
  const repeat = async (caller: number) => {
    while (left-- > 0) await operation.call(caller);
  };
  return Promise.all(times(callers, repeat));
}

async function obey(line: string): Promise<string> {
  const [command = ""] = line.split(" ", 1);
  const argument = line.slice(command.length);
  if (command === "open") return open(JSON.parse(argument));
  if (command === "run") {
    const began = performance.now();
    await run(Number(argument));
    return `${(performance.now() - began) / 1000}`;
  }
  await (command === "prepare" ? current.operation.prepare?.(Number(argument)) : current.operation.close?.());
  return "ready";
}

async function main(): Promise<void> {
  for await (const line of createInterface({ input: process.stdin })) console.log(await obey(line));
  process.exit(0);
}

void main();
