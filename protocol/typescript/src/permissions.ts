// Asks the cluster which permissions a worker lacks, so that no job does its work and then dies for one.
//
// A *need* is a permission without which some jobs have to wait, as a line of the access file. If a check fails, the worker goes on with
// what it knew before. No job starts before a check, so the check includes the feature level (`level.ts`).

import { pause } from "./call.js";
import { now } from "./clock.js";
import { isRefusal, needsLevel, TrineError } from "./errors.js";
import { type Answer, type Connection, Nodes } from "./http.js";
import { checkLevel } from "./level.js";
import type { Task } from "./task.js";
import { type Clock, patience } from "./timers.js";

/** The time between two checks while a need is missing, and otherwise. */
const RECHECK_MS = 2_000;
const INTERVAL_MS = 60_000;
/** Limits one check, because a proxy may pass only the routes that it knows. */
const CHECK_MS = 10_000;
/** How long the first poll waits for a check. After that, the first job waits in its place. */
const FIRST_CHECK_MS = 1_000;
/** The limit of a node on the lines of a request. */
const LINES_MAX = 256;

export function permissionToTake(queue: string): string {
  return `queue:take ${queue}`;
}

/** Covers the results of a queue, or of the partition with whose number a receipt ends. */
export function permissionToStore(queue: string, receipt = ""): string {
  const partition = /^(.+)#([1-5]?\d|6[0-3])$/s.exec(queue);
  const whole = partition?.[1] ?? queue;
  const number = partition?.[2] ?? receipt.split("#")[1] ?? "0";
  const tag = /^[^{]*\{([^}]+)\}/.exec(whole)?.[1] ?? whole;
  if (number === "0" && !tag.includes("}")) return `cache:write {${tag}}:job:*`;
  // The rest of this tag depends on the cluster's groups.
  return `cache:write {${tag.replaceAll("}", ")")}#${number}.*`;
}

function listOf(items: string[], separator: string): string {
  return [...new Set(items)].sort().join(separator);
}

function effectOfMissing(line: string): string {
  return line.startsWith("queue:take") ? "the jobs of those queues wait" : "jobs whose result is to be stored wait";
}

interface Listeners {
  /** Gets the queues that the worker may take from, as far as it knows. */
  onQueues(queues: string[]): void;
  onRefusal(error: TrineError): void;
}

export class Permissions {
  /** Not those of the program, behind whose calls a check would have to wait. */
  readonly #nodes: Nodes;
  readonly #stopped = new AbortController();
  readonly #needsOfTasks: string[][] = [];
  /** Those of the tasks, and those that jobs have added. */
  readonly #needs: Set<string>;
  /** The needs for whose check no job has to wait. */
  readonly #checked = new Set<string>();
  #missing = new Set<string>();
  /** The node has refused the check itself. */
  #isRefused = false;
  /** Is set once `checkLevel` has passed. */
  #hasLevel = false;
  #wasLevelRefused = false;
  #dueAt = 0;
  #lastCheck = Promise.resolve();
  #isCheckWaiting = false;
  #loggedAdvice = "";
  readonly #loggedWarnings = new Set<string>();

  constructor(
    connection: Connection,
    private readonly clock: Clock,
    private readonly queues: string[],
    tasks: Task<unknown, unknown>[],
    private readonly listeners: Listeners,
  ) {
    this.#nodes = new Nodes(connection);
    for (const queue of queues) {
      const [take, write] = [permissionToTake(queue), permissionToStore(queue)];
      const own = tasks.filter((task) => task.handler && task.queue === queue);
      for (const task of own) this.#needsOfTasks.push(task.options.keep ? [take, write] : [take]);
      // In a queue of no task, such as a dead-letter queue, only the jobs tell what else is needed.
      if (own.length === 0) this.#needsOfTasks.push([take]);
    }
    this.#needs = new Set(this.#needsOfTasks.flat());
    void this.#loop();
  }

  stop(): void {
    this.#stopped.abort();
    for (const address of this.#nodes.addresses) address.closeIdle();
  }

  isChecked(need: string): boolean {
    return this.#checked.has(need);
  }

  isMissing(line: string): boolean {
    return this.#missing.has(line);
  }

  /** Adds the need of a job, and waits for its first check. */
  async require(need: string): Promise<void> {
    this.#needs.add(need);
    await this.refresh();
    // The cluster delivers jobs, so if the check has failed, it would probably fail for the next job too.
    this.#checked.add(need);
  }

  /** Waits for a new check, and returns false if the node has refused it. Callers that wait together share a request. */
  async refresh(): Promise<boolean> {
    if (!this.#isCheckWaiting) this.#lastCheck = this.#lastCheck.then(() => this.#check());
    this.#isCheckWaiting = true;
    await this.#lastCheck;
    return !this.#isRefused;
  }

  async #loop(): Promise<void> {
    const { signal } = this.#stopped;
    const rest = (ms: number) => pause(ms, signal).catch(() => {});
    await Promise.race([this.refresh(), rest(FIRST_CHECK_MS)]);
    // A cluster that is too old may not take back a job that it has delivered, which would then lose an attempt.
    if (this.#wasLevelRefused) await this.#lastCheck;
    while (!signal.aborted) {
      // Even without a change, because an intake whose poll was forbidden waits for this.
      this.listeners.onQueues(this.queues.filter((queue) => !this.isMissing(permissionToTake(queue))));
      await rest(RECHECK_MS);
      const hasAllNeeds = [...this.#needs].every((need) => this.isChecked(need) && !this.isMissing(need));
      if (!hasAllNeeds || now() >= this.#dueAt) await this.refresh();
    }
  }

  async #check(): Promise<void> {
    this.#isCheckWaiting = false;
    this.#dueAt = now() + INTERVAL_MS;
    const needs = [...this.#needs];
    let answer: Answer<"access/check"> | undefined;
    try {
      answer = await this.#ask(needs);
    } catch (error) {
      if (!isRefusal(error)) return;
    }
    const permitted = this.queues.find((queue) => !answer?.missing.includes(permissionToTake(queue)));
    if (permitted !== undefined && !this.#hasLevel) await this.#checkLevel(permitted);
    this.#isRefused = !answer;
    this.#missing = new Set(answer?.missing);
    // While the level is unknown, the first job waits for another check.
    if (this.#hasLevel) for (const need of needs) this.#checked.add(need);
    if (answer) this.#report(answer);
  }

  async #checkLevel(queue: string): Promise<void> {
    try {
      await checkLevel(this.#nodes, queue, this.#limits, this.clock, () => {
        this.#wasLevelRefused = true;
      });
      this.#hasLevel = true;
    } catch (error) {
      if (error instanceof TrineError && needsLevel(error)) this.listeners.onRefusal(error);
    }
  }

  get #limits(): { deadline: number; signal: AbortSignal } {
    return { deadline: Math.max(CHECK_MS, patience.ms), signal: this.#stopped.signal };
  }

  async #ask(needs: string[]): Promise<Answer<"access/check">> {
    const answer = await this.#nodes.call("access/check", { needs: needs.slice(0, LINES_MAX) }, this.#limits);
    if (needs.length <= LINES_MAX) return answer;
    const rest = await this.#ask(needs.slice(LINES_MAX));
    return { ...answer, missing: [...answer.missing, ...rest.missing] };
  }

  /** Logs what is new, and stops a worker that can run no task. */
  #report({ identity, missing, warnings }: Answer<"access/check">): void {
    for (const warning of warnings) {
      if (!this.#loggedWarnings.has(warning)) console.warn("trine: warning: %s", warning);
      this.#loggedWarnings.add(warning);
    }
    // One line covers the other partitions too.
    const lines = missing.map((line) => JSON.stringify(line.replace(/#\d+\.\*$/, "#*")));
    const effects = missing.map(effectOfMissing);
    const remedy = `add to 'may' of [identity.${identity}]: ${listOf(lines, ", ")}`;
    const advice = `missing permissions: ${remedy} (until then, ${listOf(effects, "; ")})`;
    if (this.#needsOfTasks.every((needs) => needs.some((need) => this.isMissing(need)))) {
      this.listeners.onRefusal(new TrineError("Forbidden", "refused", `the worker can run none of its tasks: ${advice}`));
    } else if (missing.length > 0 && advice !== this.#loggedAdvice) {
      console.warn("trine: warning: %s", advice);
    }
    this.#loggedAdvice = advice;
  }
}
