// Requests to the nodes: keeps connections open, finds a node that answers, and repeats a request while that is safe.

import * as http from "node:http";
import * as https from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
import { now } from "./clock.js";
import { hasCode, TrineError } from "./errors.js";
import { parse, stringify } from "./json.js";
import type { Failure, Routes } from "./wire.js";

/** A node answers within 5 s and the request's wait. */
const ANSWER_MS = 7_000;
const CONNECT_MS = 3_000;
/** During a long wait, a node is asked this often whether it lives. */
const PROBE_MS = 3_000;
/** The time for an answer that was under way when its request was aborted. */
const LINGER_MS = 1_000;
/** Below the 75 s after which a node closes a connection. */
const IDLE_MS = 30_000;
/** Requests at a time, apart from waits. More take turns, so that a burst does not run out of sockets. */
const REQUESTS_MAX = 128;
/** The limit of a node. It hangs up on a larger request, which looks like an outage without end. */
const REQUEST_BYTES_MAX = (3 << 20) + (64 << 10);

export interface Connection {
  urls: string[];
  token?: string;
  tls?: { ca?: string; cert?: string; key?: string };
  deadline: number;
}

export type Request<R extends keyof Routes> = Routes[R]["request"];
export type Answer<R extends keyof Routes> = Routes[R]["answer"];

export interface Calling<A> {
  /** A repetition could do harm, so an unknown outcome ends the call. */
  once?: boolean;
  /** No try begins after so many milliseconds. */
  deadline?: number;
  /** The limit of one try, without its wait. */
  tryMs?: number;
  /** Ends the call. An answer that the node has sent by then is still returned, because it may hand out a job or a lock. */
  signal?: AbortSignal;
  /** Is called before each try, with the error of the one before. */
  onTry?: (error?: TrineError) => void;
  /** Finds a failure inside an answer. */
  failure?: (answer: A) => Failure | undefined;
}

export function errorOf({ code, outcome, detail, hint, retry_after_ms }: Failure): TrineError {
  return new TrineError(code, outcome === "refused" || outcome === "not_done" ? outcome : "unknown", detail, hint, retry_after_ms);
}

export class Nodes {
  readonly #agents: Record<string, http.Agent>;
  readonly #probes = new Map<string, Promise<boolean>>();
  readonly #line = new Set<() => void>();
  #running = 0;
  #current = 0;

  constructor(readonly connection: Connection) {
    const options = { keepAlive: true, timeout: IDLE_MS };
    this.#agents = { "http:": new http.Agent(options), "https:": new https.Agent({ ...options, ...connection.tls }) };
  }

  async call<R extends keyof Routes>(route: R, request: Request<R>, calling: Calling<Answer<R>> = {}): Promise<Answer<R>> {
    const { urls, deadline } = this.connection;
    const [body, waitMs] = [stringify(request), (request as { wait_ms?: number }).wait_ms ?? 0];
    const bytes = Buffer.byteLength(body);
    if (bytes > REQUEST_BYTES_MAX)
      throw new TrineError("TooLarge", "refused", `the request has ${bytes} bytes, and the limit is ${REQUEST_BYTES_MAX}`);
    let [until, doubted, untrusted] = [0, false, 0];
    let error: TrineError | undefined;
    for (let tries = 1; ; tries++) {
      if (!waitMs) await this.#enter();
      until ||= now() + (calling.deadline ?? deadline) + waitMs;
      const node = this.#current;
      try {
        calling.signal?.throwIfAborted();
        calling.onTry?.(error);
        const answer = (await this.#post(urls[node] as string, route, body, waitMs, calling)) as Answer<R>;
        const failure = calling.failure?.(answer);
        if (failure) throw errorOf(failure);
        return answer;
      } catch (thrown) {
        calling.signal?.throwIfAborted();
        if (!(thrown instanceof TrineError)) throw thrown;
        error = thrown;
      } finally {
        if (!waitMs) this.#leave();
      }
      doubted ||= error.outcome === "unknown";
      untrusted = error.code === "Tls" ? untrusted + 1 : 0;
      const isFinal = error.outcome === "refused" || hasCode(error as unknown, "QueueFull") || untrusted >= urls.length;
      if (!isFinal && this.#current === node) this.#current = (node + 1) % urls.length;
      const pause = error.retryAfter + Math.min(10 * 2 ** tries, 500) * (0.5 + Math.random());
      if (isFinal || (doubted && calling.once) || now() + pause > until) {
        // The refusal of a repetition says nothing about the try that went unanswered.
        throw new TrineError(error.code, doubted ? "unknown" : error.outcome, error.detail, error.hint, error.retryAfter);
      }
      await sleep(pause, undefined, { signal: calling.signal }).catch(() => {});
    }
  }

  async #enter(): Promise<void> {
    if (this.#running < REQUESTS_MAX) this.#running++;
    else await new Promise<void>((resolve) => this.#line.add(resolve));
  }

  #leave(): void {
    const [next] = this.#line;
    if (next && this.#line.delete(next)) next();
    else this.#running--;
  }

  #open(url: string, options: http.RequestOptions): http.ClientRequest {
    const [scheme, module] = url.startsWith("https:") ? ["https:", https] : ["http:", http];
    return module.request(url, { ...options, agent: this.#agents[scheme] });
  }

  #post(url: string, route: string, body: string, waitMs: number, { signal, tryMs = ANSWER_MS }: Calling<never>): Promise<unknown> {
    const { token } = this.connection;
    const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
    const request = this.#open(`${url}/v1/${route}`, { method: "POST", headers });
    let [isSent, isOver] = [false, false];
    const giveUp = (why: string) => isOver || request.destroy(new Error(why));
    // After a blocked event loop, timers fire before the answers are read that have come meanwhile.
    const limit = (time: number) => setTimeout(() => setImmediate(giveUp, `no answer in ${Math.round(time)} ms`), time);
    const timers = [limit(waitMs + tryMs)];
    if (waitMs) timers.push(setInterval(async () => (await this.#lives(url)) || giveUp("the node is silent"), PROBE_MS));
    const abort = () => (isSent && request.socket?.end() ? timers.push(limit(LINGER_MS)) : giveUp("aborted"));
    signal?.addEventListener("abort", abort);
    request.on("socket", (socket) => {
      if (request.reusedSocket || !socket.connecting) isSent = true;
      else {
        timers.push(setTimeout(() => setImmediate(() => socket.connecting && giveUp("no connection")), CONNECT_MS));
        socket.once(url.startsWith("https:") ? "secureConnect" : "connect", () => (isSent = true));
      }
    });
    const answered = new Promise<[number, string]>((resolve, reject) => {
      const fail = (error: NodeJS.ErrnoException) => reject(broken(url, error, isSent));
      request.on("error", fail).end(body);
      request.on("response", (response) => {
        let text = "";
        response.setEncoding("utf8").on("error", fail);
        response.on("data", (chunk) => (text += chunk)).on("end", () => resolve([response.statusCode ?? 0, text]));
      });
    });
    return answered
      .finally(() => {
        isOver = true;
        timers.forEach(clearTimeout);
        signal?.removeEventListener("abort", abort);
      })
      .then(([status, text]) => read(`${url}/v1/${route}`, status, text));
  }

  /** Any answer shows that a node lives. All waits at that node share one probe. */
  #lives(url: string): Promise<boolean> {
    let probe = this.#probes.get(url);
    if (probe) return probe;
    probe = new Promise<boolean>((resolve) => {
      const request = this.#open(`${url}/healthz`, {}).end();
      let lives = false;
      request.on("socket", (socket) => socket.unref()).on("error", () => resolve(false));
      request.on("response", (response) => resolve((lives = Boolean(response.resume()))));
      const end = () => this.#probes.delete(url) && (lives || request.destroy());
      setTimeout(() => setImmediate(end), PROBE_MS).unref();
    });
    this.#probes.set(url, probe);
    return probe;
  }
}

function broken(url: string, { code = "", message }: NodeJS.ErrnoException, isSent: boolean): TrineError {
  const detail = `${url}: ${message.trim() || code}`;
  // In TLS 1.3, a node refuses a client's certificate after the client has sent its request.
  if (isSent ? /ALERT_.*(CERT|UNKNOWN_CA)/.test(code) : /CERT|SSL|TLS|SIGNATURE|EPROTO/.test(code)) {
    return new TrineError("Tls", "not_done", detail);
  }
  return isSent ? new TrineError("NoAnswer", "unknown", detail) : new TrineError("Unreachable", "not_done", detail);
}

function read(url: string, status: number, text: string): unknown {
  let answer: Partial<Failure> | undefined;
  try {
    answer = parse(text) as Partial<Failure>;
  } catch {
    // A proxy or another program has answered.
  }
  if (status === 200 && answer && typeof answer === "object") return answer;
  if (answer?.code && answer.outcome) throw errorOf(answer as Failure);
  const detail = `${url} answers ${status}: ${answer?.detail ?? text.slice(0, 200)}`;
  if (status >= 500 || status === 408 || status === 429) throw new TrineError("NoAnswer", "unknown", detail);
  throw new TrineError("UnknownCommand", "refused", `${detail}; give the HTTP address of a node of Trine 0.3 or newer`);
}
