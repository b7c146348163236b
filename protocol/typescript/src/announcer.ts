// Keeps a worker in the cluster's list of workers. Runs in the background thread, so the list also shows a job that blocks the event loop.
// That list is only for people, so every error is ignored.
//
// An announcement is no `Call`, and has a connection of its own. A node answers it even without a leader, so its outcome says nothing about
// where the requests of jobs should go, and must not change that.

import { randomBytes } from "node:crypto";
import { Address, showsRunningNode } from "./addresses.js";
import { warn } from "./blocked.js";
import { pause } from "./call.js";
import { now } from "./clock.js";
import { giveUpAfter } from "./exchange.js";
import type { Nodes, Request } from "./http.js";
import { type HeldJob, heldJobs, taskOf } from "./intake.js";
import { stringifyRequest } from "./json.js";
import type { CommandOf } from "./messages.js";
import { Stalls } from "./stalls.js";
import type { AnnouncedJob } from "./wire.js";

/** That of `package.json`, which a bundle cannot read. */
const VERSION = "0.6.0";
const INTERVAL_MS = 5_000;
/** How long one node gets to answer. */
const ANSWER_MS = 2_000;
/** How long a drain waits for the last announcement. Without that one, the worker stays listed for 20 s. */
const LEAVE_MS = 250;
// A node refuses an announcement with more queues or jobs, or with a longer name of a task.
const ITEMS_MAX = 100;
const TASK_BYTES_MAX = 512;

function describeJob(job: HeldJob): AnnouncedJob {
  const { queue } = job.intake.config;
  const { id, receipt } = job.delivery;
  // The receipt of a job in a partition ends with its number. The worker's queue may be a single partition already.
  const partition = /#\d+$/.exec(receipt)?.[0] ?? "";
  // A body may be large, so it is read only once.
  job.task ??= taskOf(job.delivery);
  return {
    queue: queue.endsWith(partition) ? queue : queue + partition,
    id,
    task: job.task && Buffer.byteLength(job.task) <= TASK_BYTES_MAX ? job.task : undefined,
    for_ms: Math.round(now() - job.heldSince),
  };
}

/** Tells whether a node has answered, even if with a refusal. */
function post(address: Address, body: string): Promise<boolean> {
  return new Promise((resolve) => {
    const request = address.open("POST", "/v1/job/announce-worker");
    const limit = giveUpAfter(ANSWER_MS, () => request.destroy());
    request.on("close", () => clearTimeout(limit));
    request.on("error", () => resolve(false));
    request.on("response", (response) => response.resume().on("close", () => resolve(showsRunningNode(response))));
    request.end(body);
  });
}

export class Announcer {
  readonly #instance = randomBytes(8).toString("hex");
  readonly #began = now();
  readonly #addresses: Address[] = [];
  readonly #stopped = new AbortController();
  readonly #stalls = new Stalls(INTERVAL_MS, warn);
  /** Resolves after the last announcement. */
  readonly #left: Promise<void>;

  constructor(
    private readonly nodes: Nodes,
    public config: CommandOf<"serveQueues">,
  ) {
    for (const { url } of nodes.addresses) this.#addresses.push(new Address(url, nodes.connection, this.#addresses));
    this.#left = this.#loop();
  }

  /** Takes the worker off the list. */
  leave(): Promise<void> {
    this.#stopped.abort();
    return Promise.race([this.#left, pause(LEAVE_MS)]);
  }

  /** Sends one announcement at a time, so that they do not pile up at a slow node. */
  async #loop(): Promise<void> {
    const { signal } = this.#stopped;
    while (!signal.aborted) {
      this.#lookForStalls();
      await Promise.allSettled([this.#send(), pause(INTERVAL_MS, signal)]);
    }
    await this.#send().catch(() => {});
    for (const address of this.#addresses) address.closeIdle();
  }

  /** Asks each node at most once, beginning with the one that serves the worker. */
  async #send(): Promise<void> {
    const body = stringifyRequest(this.#describe());
    const first = this.nodes.addresses.indexOf(this.nodes.current);
    for (const address of [...this.#addresses.slice(first), ...this.#addresses.slice(0, first)]) {
      if (await post(address, body)) return;
    }
  }

  /** A map keeps its order, so the oldest jobs come first. */
  #runningJobs(): HeldJob[] {
    return [...heldJobs.values()].filter((job) => job.intake.config.worker === this.config.worker && job.isHandedOver && !job.isReported);
  }

  #lookForStalls(): void {
    const jobs = this.#runningJobs().map((job) => ({
      key: job.id,
      queue: job.intake.config.queue,
      ageMs: now() - job.heldSince,
      name: () => describeJob(job),
    }));
    this.#stalls.look(jobs, this.config.queues, this.config.concurrency);
  }

  #describe(): Request<"job/announce-worker"> {
    const { consumer, queues, concurrency } = this.config;
    return {
      instance: this.#instance,
      name: consumer,
      version: `typescript ${VERSION}`,
      queues: queues.slice(0, ITEMS_MAX),
      concurrency: concurrency * queues.length,
      uptime_ms: Math.round(now() - this.#began),
      running: this.#runningJobs().slice(0, ITEMS_MAX).map(describeJob),
      stopped: this.#stopped.signal.aborted,
    };
  }
}
