// Which program a schedule belongs to. Its source is the program's name, a space, and the name of its task.

import { readFileSync } from "node:fs";
import { dirname, join, sep } from "node:path";
import type { Context } from "./context.js";
import { hasCode, TrineError } from "./errors.js";
import type { Abortable } from "./http.js";

/** Leaves room for the name of the task in a source. */
const PROGRAM_LENGTH_MAX = 80;
/** The sources that a client has made. */
const NAMES_PROGRAM = /^(go|node|python|rust):/;

let knownProgram: string | undefined;

/** The name of the package that has the entry script, because its directory may change with each release. Without one, the script's path. */
function program(): string {
  if (knownProgram === undefined) {
    const script = process.argv[1] ?? join(process.cwd(), "eval");
    // A framework starts the program with a script of its own.
    const [outsideDependencies = script] = script.split(`${sep}node_modules${sep}`);
    const name = packageAround(outsideDependencies) ?? script;
    knownProgram = `node:${name.slice(-PROGRAM_LENGTH_MAX).replaceAll(" ", "_")}`;
  }
  return knownProgram;
}

function packageAround(path: string): string | undefined {
  try {
    const { name } = JSON.parse(readFileSync(join(path, "package.json"), "utf8"));
    if (typeof name === "string" && name) return name;
  } catch {
    // There is no package at this level.
  }
  const parent = dirname(path);
  return parent === path ? undefined : packageAround(parent);
}

/** The source for a task's schedule. Throws if another program uses the schedule's name in this queue for another task. */
export async function sourceFor(context: Context, task: string, named: { schedule: string; queue: string }, { signal }: Abortable) {
  const shown = await context.nodes.call("schedule/show", named, { signal }).catch((error) => {
    if (!hasCode(error, "NoSuchSchedule", "Forbidden")) throw error;
  });
  const [owner = "", ...words] = (shown?.source ?? "").split(" ");
  if (NAMES_PROGRAM.test(owner) && owner !== program() && words.join(" ") !== task) {
    const detail = `the schedule '${named.schedule}' of queue '${named.queue}' belongs to ${owner}: choose another name, or delete it first`;
    throw new TrineError("InvalidArgument", "refused", detail);
  }
  return `${program()} ${task}`;
}
