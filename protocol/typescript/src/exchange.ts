// One request to one address, and the meaning of its answer: a success, a refusal, a request that was certainly not executed, or one that may
// have been. A stream (`stream.ts`) or an HTTP request (`post.ts`) carries it, and `call.ts` decides what follows.

import type { Address } from "./addresses.js";
import { type Body, readPayloads } from "./body.js";
import { now } from "./clock.js";
import { needsLevel, TrineError, tooOld, UPGRADE_ADVICE } from "./errors.js";
import { parse } from "./json.js";
import { ROUTES, traitsOf } from "./routes.js";
import { patience, realClock, setImmediate } from "./timers.js";
import type { Failure } from "./wire.js";

/** A proxy may answer with these after it has passed the request on. With any other 3xx or 4xx, it has not. */
const INTERRUPTED = [408, 499];
/** A node's answer to an unknown path. It has no code, and other servers say the same, so it refuses only a path that may be wrong. */
const NO_SUCH_PATH = '{"detail":"Not Found"}';
/** How a node before 0.6.0 refuses a batch of sends. */
const LACKS_BATCH_FIELD = /^\/(dedup_id|messages\/\d+\/(keep_ms|unique)) is unknown/;

/** After a blocked event loop, timers fire before the answers are read that have come meanwhile. This one lets them be read. */
export function afterReading(ms: number, call: () => void, clock = realClock): NodeJS.Timeout {
  return clock.setTimeout(() => setImmediate(call), ms);
}

/** Limits the wait for a connection, a probe or an answer. */
export function giveUpAfter(ms: number, giveUp: () => void): NodeJS.Timeout {
  return afterReading(Math.max(ms, patience.ms), giveUp);
}

export interface Reply {
  status: number;
  text: string;
  /** The payloads of an answer on a stream. */
  data?: Buffer;
}

export interface Carrier {
  /** Does not send the exchange, or tells the node that nobody waits for it any more. */
  cancel(exchange: Exchange): void;
  /** Tells the node the same, and still reads an answer that is under way. */
  hangUp(exchange: Exchange): void;
  /** Later exchanges take another connection. */
  retire?(): void;
}

export class Exchange {
  readonly answered: Promise<Reply>;
  /** When to give up, by the real clock. */
  readonly limitAt: number;
  body: Body;
  carrier?: Carrier;
  /** Its id on a stream. */
  id = 0;
  /** Until the request is handed to an open connection, a failure certainly has no effect. */
  isSent = false;
  isOver = false;
  /** Gets an answer that a stream brings after `giveUp`. */
  onLateAnswer?: (reply: Reply) => void;
  #resolve!: (reply: Reply) => void;
  #reject!: (error: unknown) => void;

  constructor(
    readonly address: Address,
    readonly route: string,
    private readonly currentBody: () => Body,
    readonly limitMs: number,
  ) {
    this.body = currentBody();
    this.limitAt = now() + Math.max(limitMs, patience.ms);
    this.answered = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  /** The body to write now. A batch may have lost members while it has waited for its connection. */
  takeBody(): Body {
    this.body = this.currentBody();
    return this.body;
  }

  resolve(reply: Reply): void {
    this.isOver = true;
    this.#resolve(reply);
  }

  reject(error: unknown): void {
    this.isOver = true;
    this.#reject(error);
  }

  /** The connection has failed. */
  fail(error: Error): void {
    if (!this.isOver) this.reject(broken(this.address.url, error, this.isSent));
  }

  giveUp(why: string): void {
    if (this.isOver) return;
    this.fail(new Error(why));
    this.carrier?.cancel(this);
  }
}

/** The error of a request whose connection has failed. */
function broken(url: string, { code = "", message }: NodeJS.ErrnoException, isSent: boolean): TrineError {
  const detail = `${url}: ${message.trim() || code}`;
  // In TLS 1.3, a node refuses a client's certificate after the client has sent its request.
  const tlsCodes = isSent ? /ALERT_.*(CERT|UNKNOWN_CA)/ : /CERT|SSL|TLS|SIGNATURE|EPROTO/;
  if (tlsCodes.test(code)) return new TrineError("Tls", "not_done", detail);
  return isSent ? new TrineError("NoAnswer", "unknown", detail) : new TrineError("Unreachable", "not_done", detail);
}

export function errorOf({ code, outcome, detail, hint, retry_after_ms }: Failure): TrineError {
  // A newer node may have outcomes that this client does not know.
  const knownOutcome = outcome === "refused" || outcome === "not_done" ? outcome : "unknown";
  const advised = needsLevel({ code, hint }) ? `${detail}; ${UPGRADE_ADVICE}` : detail;
  return new TrineError(code, knownOutcome, advised, hint, retry_after_ms);
}

/** Returns a node's answer, or throws. Only a node can refuse: a proxy that restarts may answer with any status. */
export function read({ address, route, body }: Exchange, { status, text, data }: Reply): unknown {
  const { member, isNew } = traitsOf(route);
  let answer: Partial<Failure> | undefined;
  try {
    answer = parse(text) as Partial<Failure>;
  } catch {
    // A proxy or another program has answered.
  }
  const isSuccess = status === 200 && answer && typeof answer === "object" && (!member || member in answer);
  const isFailure = typeof answer?.code === "string" && typeof answer.outcome === "string";
  if (isSuccess || isFailure) address.seems = "node";
  if (isSuccess && data && body.asksRaw) readPayloads(answer as object, data);
  if (isSuccess) return answer;
  if (route === "queue/send-batch" && LACKS_BATCH_FIELD.test(answer?.detail ?? ""))
    throw tooOld(`${address.url} lacks a field of ${route}`);
  if (isFailure) throw errorOf(answer as Failure);

  const detail = `${address.url}/v1/${route} answers ${status}: ${answer?.detail ?? text.slice(0, 200)}`;
  const mayBeWrongPath = !(route in ROUTES) || address.url.endsWith("/v1");
  if (mayBeWrongPath && text.trim() === NO_SUCH_PATH) {
    throw new TrineError("UnknownCommand", "refused", `${detail}; check the route, and give the address without /v1`);
  }
  if (isNew && text.trim() === NO_SUCH_PATH) throw tooOld(`${address.url} lacks /v1/${route}`);
  if (status === 413) throw new TrineError("TooLarge", "refused", `${detail}; raise the proxy's limit on request bodies`);
  if (status >= 500 || INTERRUPTED.includes(status)) throw new TrineError("NoAnswer", "unknown", detail);
  address.seems ??= "wrong";
  const advice = `${detail}; check that this is the HTTP address of a node of Trine 0.6.0 or newer`;
  throw status < 300 ? new TrineError("NoAnswer", "unknown", advice) : new TrineError("Unreachable", "not_done", advice);
}
