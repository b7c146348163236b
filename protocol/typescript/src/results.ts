// Waits for the ends of jobs with a bounded number of requests.
//
// The first few waits each have a request of their own, which is answered as soon as the job ends. All others share a few pollers. A poller
// takes up to 256 waits of one partition, asks `queue/ended` about them, and puts the unfinished ones back at the end of the line, so that
// none starves.

import { listen } from "./call.js";
import { TIMER_MS_MAX } from "./check.js";
import type { Nodes } from "./http.js";
import { clearTimeout, setImmediate, setTimeout } from "./timers.js";

const OWN_REQUESTS_MAX = 16;
const POLLERS_MAX = 8;
/** The limit of `queue/ended`. */
const IDS_MAX = 256;
/** The pollers aim to ask about each job within this time. */
const ROUND_MS = 1_000;
const POLL_MS_MIN = 20;

export interface JobAddress {
  queue: string;
  partition?: number;
  id: number | bigint;
}

interface Wait extends JobAddress {
  /** The cluster has said at least once that the job is unfinished. */
  wasSeen: boolean;
  isOver: boolean;
  wake(): void;
  fail(error: unknown): void;
}

export function isUnfinished(state: string): boolean {
  return state === "waiting" || state === "delayed" || state === "running";
}

export class ResultWaits {
  #ownRequests = 0;
  #pollers = 0;
  #waits = 0;
  /** The waits that no poller has, in lists that each fit into one request, oldest first. */
  readonly #line: Wait[][] = [];
  /** For each partition, its list in the line that still has room. */
  readonly #filling = new Map<string, Wait[]>();
  /** Aborts when the last wait is over, so that no poll keeps the process alive. */
  #needed = new AbortController();

  constructor(private readonly nodes: Nodes) {}

  get hasRoomForOwnRequest(): boolean {
    return this.#ownRequests < OWN_REQUESTS_MAX;
  }

  /** Counts a request that waits for one job. */
  async ownRequest<T>(request: Promise<T>): Promise<T> {
    this.#ownRequests++;
    try {
      return await request;
    } finally {
      this.#ownRequests--;
    }
  }

  /** Resolves when the job has ended or the time is up. The value tells whether the cluster has shown the job as unfinished meanwhile. */
  share(job: JobAddress, waitMs: number, signal?: AbortSignal): Promise<boolean> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const end = () => {
        if (wait.isOver) return;
        wait.isOver = true;
        clearTimeout(timer);
        unlisten?.();
        this.#waits--;
        if (this.#waits === 0) this.#needed.abort();
      };
      const wake = () => {
        end();
        resolve(wait.wasSeen);
      };
      const fail = (error: unknown) => {
        end();
        reject(error);
      };
      const wait: Wait = { ...job, wasSeen: false, isOver: false, wake, fail };
      const timer = setTimeout(wake, Math.min(Math.ceil(waitMs), TIMER_MS_MAX));
      const unlisten = signal && listen(signal, () => fail(signal.reason));
      if (this.#needed.signal.aborted) this.#needed = new AbortController();
      this.#waits++;
      this.#enqueue(wait);
    });
  }

  #enqueue(wait: Wait): void {
    const key = partitionKey(wait);
    const filling = this.#filling.get(key);
    if (filling && filling.length < IDS_MAX) {
      filling.push(wait);
      return;
    }
    const list = [wait];
    this.#filling.set(key, list);
    this.#line.push(list);
    if (this.#pollers === POLLERS_MAX) return;
    this.#pollers++;
    // The waits that begin in this turn of the event loop can still join the list.
    setImmediate(() => void this.#runPoller());
  }

  async #runPoller(): Promise<void> {
    for (let list = this.#line.shift(); list; list = this.#line.shift()) {
      const key = partitionKey(list[0] as Wait);
      if (this.#filling.get(key) === list) this.#filling.delete(key);
      const waits = list.filter((wait) => !wait.isOver);
      if (waits.length === 0) continue;
      try {
        await this.#poll(waits, this.#needed.signal);
      } catch (error) {
        for (const wait of waits) wait.fail(error);
      }
      for (const wait of waits) {
        if (!wait.isOver) this.#enqueue(wait);
      }
    }
    this.#pollers--;
  }

  /** Wakes the waits whose jobs have ended. All are of one partition. */
  async #poll(waits: Wait[], signal: AbortSignal): Promise<void> {
    const turnsPerRound = 1 + Math.ceil(this.#line.length / POLLERS_MAX);
    const waitMs = Math.max(Math.floor(ROUND_MS / turnsPerRound), POLL_MS_MIN);
    const { queue, partition } = waits[0] as Wait;
    const ids = [...new Set(waits.map((wait) => BigInt(wait.id)))];
    const answer = await this.nodes.call("queue/ended", { queue, partition, ids, wait_ms: waitMs }, { signal });
    const ended = new Set(answer.ids.map(BigInt));
    for (const wait of waits) {
      if (ended.has(BigInt(wait.id))) wait.wake();
      else wait.wasSeen = true;
    }
  }
}

function partitionKey({ queue, partition }: JobAddress): string {
  return `${partition} ${queue}`;
}
