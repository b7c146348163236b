// The client: its settings, its tasks, and the way to its workers, locks and cache.

import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { BackgroundThread } from "./background.js";
import { Cache } from "./cache.js";
import { checkInteger, checkOptions } from "./check.js";
import { checkRawConditions } from "./conditions.js";
import type { Context, Tracing } from "./context.js";
import { DedupIds } from "./dedup.js";
import { type Abortable, type Answer, type Connection, Nodes, type Request } from "./http.js";
import { type Holder, type LockOptions, type Tried, tryWithLock, withLock } from "./lock.js";
import { Near } from "./near.js";
import { Queue } from "./queue.js";
import { ResultWaits } from "./results.js";
import { Sender } from "./send.js";
import { type FieldOptions, type Handler, Task, type TaskOptions } from "./task.js";
import type { Clock } from "./timers.js";
import { listTopics, Topic, type TopicSummary } from "./topic.js";
import type { Routes } from "./wire.js";
import { Worker, type WorkerOptions } from "./worker.js";

const URLS = "http://127.0.0.1:8000,http://127.0.0.1:8001,http://127.0.0.1:8002";
/** A repeated send has to arrive within the 5 minutes for which a queue remembers its id by default. */
const DEADLINE_MS_MAX = 240_000;
const NEAR_BYTES = 64 << 20;

/**
 * The routes for which `request` has types. This list cannot grow: for any other route, programs pass any object and cast the answer,
 * which a type could refuse.
 */
type TypedRoute =
  | `queue/${"send" | "send-batch" | "receive" | "ack" | "ack-batch" | "ack-and-receive" | "nack" | "extend" | "snooze" | "progress"}`
  | `queue/${"state" | "result" | "cancel" | "run" | "declare" | "steps" | "step" | "late-step" | "signal"}`
  | `schedule/${"put" | "run" | "pause" | "resume" | "delete"}`
  | `lock/${"acquire" | "renew" | "release" | "explain"}`
  | `cache/${"get" | "put" | "add" | "delete" | "fill"}`;

export interface TrineOptions {
  /** The HTTP addresses of the nodes, as a list or with commas; by default `TRINE_URLS`, else those of `trine up`. */
  urls?: string | string[];
  /** By default `TRINE_TOKEN`. */
  token?: string;
  /** PEM texts, or the path of a file of `trine cert` or of a folder with `tls.crt`, `tls.key` and `ca.crt`; by default `TRINE_TLS_DIR`. */
  tls?: string | { ca?: string | Buffer; cert?: string | Buffer; key?: string | Buffer };
  /**
   * The time limit of a call, with all its tries; by default 30,000 ms.
   *
   * A client runs up to 128 calls of each kind at a time: sends, cache writes, acquires and receives that do not wait, and other calls.
   * Sends or writes that share a request count as one call for every 16. The rest wait for a turn, which goes to the queues of sends in
   * rotation. That wait counts towards `deadline` only from the cluster's last answer to a call of the same kind, so a large `Promise.all`
   * succeeds however long it takes, and fails within the deadline in an outage.
   * For a fixed limit, pass `signal: AbortSignal.timeout(ms)`. A call that pauses before a retry gives up its turn meanwhile, and then goes
   * ahead of most new calls. In `sendMany`, each batch has a deadline of its own. A worker ignores the deadline and retries for as long as
   * the cluster is down, with an `error` event once it has failed for 4 seconds. `withLock` retries for its whole `wait`. If no node
   * answers, `withLock` and `result` give up at most 3.5 seconds after their `wait` or `timeout`, or at the deadline if that option is 0.
   */
  deadline?: number;
  /** The most memory for the copies of `near`; by default 64 MiB. With 0, each read goes to a node. */
  nearBytes?: number;
  tracing?: Tracing;
}

function address(text: string): string {
  const trimmed = text.trim();
  const isHttp = /^https?:\/\/[^/]/i.test(trimmed);
  const url = isHttp ? new URL(trimmed) : undefined;
  if (!url || url.username || url.search || url.hash) {
    const withoutPassword = text.replace(/\/\/.*@/, "//...@");
    throw new TypeError(`'${withoutPassword}' is not the HTTP address of a node, such as http://127.0.0.1:8000`);
  }
  return url.origin + url.pathname.replace(/\/+$/, "");
}

function certificates(tls: NonNullable<TrineOptions["tls"]>): Connection["tls"] {
  if (typeof tls !== "string") {
    checkOptions(tls, "tls", ["ca", "cert", "key"]);
    return { ca: tls.ca?.toString(), cert: tls.cert?.toString(), key: tls.key?.toString() };
  }
  if (statSync(tls).isDirectory()) {
    return { ca: readIfExists(join(tls, "ca.crt")), cert: readIfExists(join(tls, "tls.crt")), key: readIfExists(join(tls, "tls.key")) };
  }
  // One file has either all three parts, or only the CA's certificate.
  const pem = readIfExists(tls);
  return pem?.includes("PRIVATE KEY") ? { ca: pem, cert: pem, key: pem } : { ca: pem };
}

function readIfExists(path: string): string | undefined {
  const exists = statSync(path, { throwIfNoEntry: false }) !== undefined;
  return exists ? readFileSync(path, "utf8") : undefined;
}

function connection(options: TrineOptions): Connection {
  const { env } = process;
  const { urls: given = env.TRINE_URLS || URLS, token = env.TRINE_TOKEN, tls = env.TRINE_TLS_DIR, deadline = 30_000 } = options;
  const listed = typeof given === "string" ? given.split(",").filter((url) => url.trim()) : given;
  const urls = listed.map(address);
  if (!urls.length) throw new TypeError("urls is empty; give the HTTP address of a node, such as http://127.0.0.1:8000");
  if (tls && urls.some((url) => url.startsWith("http:"))) throw new TypeError("with certificates, each address has to begin with https://");
  if (token && !/^[!-~]+$/.test(token.trim())) throw new TypeError("the token has a space or a character that is not ASCII");
  checkInteger("deadline", deadline, 1, DEADLINE_MS_MAX);
  return { urls, token: token?.trim(), tls: tls ? certificates(tls) : undefined, deadline };
}

/** A client connects at its first request. An idle one does not keep the process alive. */
export class Trine {
  readonly cache: Cache;
  /** The client-side cache, for keys that are read much more often than they are written. */
  readonly near: Near;
  readonly #context: Context;
  readonly #tasks = new Map<string, Task<unknown, unknown>>();

  constructor(options?: TrineOptions);
  /** @internal */
  constructor(options: TrineOptions, clock: Clock);
  constructor(options: TrineOptions = {}, clock?: Clock) {
    checkOptions(options, "Trine", ["urls", "token", "tls", "deadline", "nearBytes", "tracing"]);
    checkInteger("nearBytes", options.nearBytes, 0);
    const nodes = new Nodes(connection(options), clock);
    let running: BackgroundThread | undefined;
    const thread = () => {
      if (!running || running.hasEnded) running = new BackgroundThread(nodes.connection);
      return running;
    };
    const dedupIds = new DedupIds();
    this.#context = {
      nodes,
      tracing: options.tracing ?? {},
      dedupIds,
      sender: new Sender(nodes, dedupIds),
      resultWaits: new ResultWaits(nodes),
      thread,
      unreleased: new Set(),
    };
    this.cache = new Cache(nodes);
    this.near = new Near(nodes, options.nearBytes ?? NEAR_BYTES);
  }

  /** Defines a task. Without a handler, this program only sends it. */
  task<Data = void, Result = void>(
    name: string,
    options: TaskOptions<Data> & FieldOptions<Data> = {},
    handler?: Handler<Data, Result>,
  ): Task<Data, Result> {
    if (this.#tasks.has(name)) throw new TypeError(`the task '${name}' is defined twice`);
    const task = new Task<Data, Result>(this.#context, name, options);
    if (handler !== undefined) task.handle(handler);
    this.#tasks.set(name, task as Task<unknown, unknown>);
    return task;
  }

  /** Counts and pauses a queue, and lists and retries its dead jobs. */
  queue(name = "tasks"): Queue {
    return new Queue(this.#context.nodes, name);
  }

  /** A topic, whose messages have this type. It exists once it is declared. */
  topic<Data = unknown>(name: string): Topic<Data> {
    return new Topic(this.#context, name);
  }

  /** Lists the topics whose names begin with the prefix, ordered by name. */
  topics(prefix = "", options?: Abortable): Promise<TopicSummary[]> {
    return listTopics(this.#context.nodes, prefix, options?.signal);
  }

  /**
   * Starts a worker for the tasks that have a handler.
   *
   * A job may run for longer than the visibility timeout. The client keeps extending the timeout from a background thread, even while the
   * event loop is blocked. That thread copies the environment and the defaults of `node:tls` when it starts, so change them before you
   * start a worker or take a lock.
   *
   * A job is dead at once if its result cannot be stored. One that dies of an error keeps its stack trace. An unhandled rejection crashes
   * the process, which costs its jobs an attempt.
   */
  worker(options: WorkerOptions = {}): Worker {
    return new Worker(this.#context, this.#tasks, options);
  }

  /**
   * Runs a function under a lock. Its signal aborts before the lease can end, and the call then throws a `LostError`.
   *
   * Time during which the machine sleeps counts towards the lease, and so does a forward jump of the wall clock.
   *
   * Locks are not reentrant. Each call is a separate holder, so a nested call for the same lock blocks on the outer one.
   */
  withLock<T>(name: string, holder: Holder<T>, options: LockOptions = {}): Promise<T> {
    return withLock(this.#context, name, holder, options);
  }

  /** Like `withLock`, but skips the function if the lock is not free. With `atLeast`, only one of the hosts that start a cron job runs it. */
  tryWithLock<T>(name: string, holder: Holder<T>, options: Omit<LockOptions, "wait"> = {}): Promise<Tried<T>> {
    return tryWithLock(this.#context, name, holder, options);
  }

  /** Calls any route below `/v1`. A request whose outcome is unknown is not repeated. One with a condition that is `undefined` is refused. */
  request<R extends TypedRoute>(route: R, request: Request<R>, options?: Abortable): Promise<Answer<R>>;
  request<R extends string>(route: Exclude<R, TypedRoute>, request: object, options?: Abortable): Promise<unknown>;
  async request(route: string, request: object, options?: Abortable): Promise<unknown> {
    checkRawConditions(request);
    return this.#context.nodes.call(route as keyof Routes, request as never, { once: true, isVerbatim: true, signal: options?.signal });
  }
}
