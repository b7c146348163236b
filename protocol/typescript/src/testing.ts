// `trine/testing`: a real node for a test, which starts empty and whose clock the test can move.

import { type ChildProcess, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { checkInteger, checkOptions } from "./check.js";
import { clearTimeout, setTimeout } from "./timers.js";
import { Trine, type TrineOptions } from "./trine.js";

const START_MS = 60_000;
/** So much of the node's log goes into an error. */
const LOG_CHARS_MAX = 4_000;

export interface TestNodeOptions {
  /** The path of the server; by default `TRINE_BIN`, else `trine` in the `PATH`. */
  program?: string;
}

/** An ephemeral node. It does not keep the process alive, and ends with it at the latest. */
export class TestNode {
  readonly #child: ChildProcess;
  readonly #exited: Promise<unknown>;
  readonly #own: Trine;

  /** @internal */
  constructor(
    child: ChildProcess,
    /** The HTTP address. */
    readonly url: string,
  ) {
    this.#child = child;
    this.#exited = new Promise((resolve) => child.once("exit", resolve));
    this.#own = this.client();
  }

  /** A new client of this node. It ignores the `TRINE_*` variables, which may be meant for another cluster. */
  client(options: Pick<TrineOptions, "deadline" | "nearBytes" | "tracing"> = {}): Trine {
    return new Trine({ ...options, urls: this.url, token: "", tls: "" });
  }

  /**
   * Moves the node's clock forward. Resolves when all delays, back-offs and schedules have happened that became due.
   *
   * The package keeps to real time under fake timers, provided that you import it before you turn them on. A fake `Date` alone can be set
   * at any time. Neither moves the node's clock.
   */
  async advance(ms: number): Promise<void> {
    checkInteger("the time to advance by", ms ?? Number.NaN, 0);
    await this.#own.request("clock/advance", { by_ms: ms });
  }

  /** Ends the node, which deletes its data. Close your workers first. */
  async stop(): Promise<void> {
    this.#child.ref();
    this.#child.kill("SIGTERM");
    await this.#exited;
  }
}

/** Resolves to the line that the node prints when it is ready. */
function readyLine(child: ChildProcess, program: string): Promise<string> {
  let log = "";
  child.stderr?.on("data", (text) => {
    log = (log + text).slice(-LOG_CHARS_MAX);
  });
  let timer: NodeJS.Timeout;
  return new Promise<string>((resolve, reject) => {
    const fail = (why: string) => reject(new Error(`'${program} up --ephemeral' ${why}`));
    timer = setTimeout(() => fail(`is not ready after ${START_MS} ms: ${log}`), START_MS);
    child.on("error", (error) => fail(`does not start: ${error.message}; install the server, or give its path in TRINE_BIN`));
    child.on("close", (code, signal) => fail(`has ended with ${code ?? signal}: ${log}`));
    createInterface({ input: child.stdout as Socket }).once("line", resolve);
  }).finally(() => clearTimeout(timer));
}

export async function startNode(options: TestNodeOptions = {}): Promise<TestNode> {
  checkOptions(options, "startNode", ["program"]);
  const program = options.program ?? (process.env.TRINE_BIN || "trine");
  const child = spawn(program, ["up", "--ephemeral"], { stdio: ["ignore", "pipe", "pipe"] });
  try {
    const { http } = JSON.parse(await readyLine(child, program));
    for (const handle of [child, child.stdout as Socket, child.stderr as Socket]) handle.unref();
    return new TestNode(child, http);
  } catch (error) {
    child.kill("SIGKILL");
    throw error;
  }
}
