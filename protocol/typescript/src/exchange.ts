// One request to one address, and the meaning of its answer: a success, a refusal, a request that was certainly not executed, or one that may
// have been. `call.ts` decides what follows.

import type { Address } from "./addresses.js";
import { needsLevel, TrineError, tooOld, UPGRADE_ADVICE } from "./errors.js";
import { parse } from "./json.js";
import { ROUTES } from "./routes.js";
import { clearTimeout, patience, realClock, setImmediate } from "./timers.js";
import type { Failure } from "./wire.js";

const CONNECT_MS = 3_000;
/** A proxy may answer with these after it has passed the request on. With any other 3xx or 4xx, it has not. */
const INTERRUPTED = [408, 499];
/** A node's answer to an unknown path. It has no code, and other servers say the same, so it refuses only a path that may be wrong. */
const NO_SUCH_PATH = '{"detail":"Not Found"}';

/** After a blocked event loop, timers fire before the answers are read that have come meanwhile. This one lets them be read. */
export function afterReading(ms: number, call: () => void, clock = realClock): NodeJS.Timeout {
  return clock.setTimeout(() => setImmediate(call), ms);
}

/** Limits the wait for a connection, a probe or an answer. */
export function giveUpAfter(ms: number, giveUp: () => void): NodeJS.Timeout {
  return afterReading(Math.max(ms, patience.ms), giveUp);
}

export interface Exchange {
  address: Address;
  isSent: boolean;
  answered: Promise<[status: number, text: string]>;
  giveUp(why: string): void;
  /** Tells the node that nobody waits any more, and still reads an answer that is under way. */
  hangUp(): void;
}

export function post(address: Address, route: string, body: string, limitMs: number): Exchange {
  const request = address.open("POST", `/v1/${route}`);
  let isOver = false;
  const giveUp = (why: string) => {
    if (!isOver) request.destroy(new Error(why));
  };
  const timers = [giveUpAfter(limitMs, () => giveUp(`no answer in ${limitMs} ms`))];
  const unwatch = address.watch(() => giveUp("the node is silent"));

  // The request counts as sent once it has a connection. Until then, a failure certainly has no effect.
  const markSent = () => {
    exchange.isSent = true;
  };
  request.on("socket", (socket) => {
    if (request.reusedSocket || !socket.connecting) {
      markSent();
      return;
    }
    const connectTimer = giveUpAfter(CONNECT_MS, () => {
      if (socket.connecting) giveUp("no connection");
    });
    timers.push(connectTimer);
    socket.once(address.url.startsWith("https:") ? "secureConnect" : "connect", markSent);
  });

  const answered = new Promise<[number, string]>((resolve, reject) => {
    const fail = (error: NodeJS.ErrnoException) => reject(broken(address.url, error, exchange.isSent));
    request.on("error", fail);
    request.end(body);
    request.on("response", (response) => {
      let text = "";
      response.setEncoding("utf8");
      response.on("error", fail);
      response.on("data", (chunk) => {
        text += chunk;
      });
      response.on("end", () => resolve([response.statusCode ?? 0, text]));
    });
  }).finally(() => {
    isOver = true;
    for (const timer of timers) clearTimeout(timer);
    unwatch();
  });
  const exchange: Exchange = { address, isSent: false, answered, giveUp, hangUp: () => request.socket?.end() };
  return exchange;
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

/** Returns a node's answer, which has `member`, or throws. Only a node can refuse: a proxy that restarts may answer with any status. */
export function read(address: Address, route: string, status: number, text: string, member?: string): unknown {
  let answer: Partial<Failure> | undefined;
  try {
    answer = parse(text) as Partial<Failure>;
  } catch {
    // A proxy or another program has answered.
  }
  const isSuccess = status === 200 && answer && typeof answer === "object" && (!member || member in answer);
  const isFailure = typeof answer?.code === "string" && typeof answer.outcome === "string";
  if (isSuccess || isFailure) address.seems = "node";
  if (isSuccess) return answer;
  if (isFailure) throw errorOf(answer as Failure);

  const detail = `${address.url}/v1/${route} answers ${status}: ${answer?.detail ?? text.slice(0, 200)}`;
  const traits = ROUTES[route as keyof typeof ROUTES];
  const mayBeWrongPath = !traits || address.url.endsWith("/v1");
  if (mayBeWrongPath && text.trim() === NO_SUCH_PATH) {
    throw new TrineError("UnknownCommand", "refused", `${detail}; check the route, and give the address without /v1`);
  }
  if (traits?.isNew && text.trim() === NO_SUCH_PATH) throw tooOld(`${address.url} lacks /v1/${route}`);
  if (status === 413) throw new TrineError("TooLarge", "refused", `${detail}; raise the proxy's limit on request bodies`);
  if (status >= 500 || INTERRUPTED.includes(status)) throw new TrineError("NoAnswer", "unknown", detail);
  address.seems ??= "wrong";
  const advice = `${detail}; check that this is the HTTP address of a node of Trine 0.5.0 or newer`;
  throw status < 300 ? new TrineError("NoAnswer", "unknown", advice) : new TrineError("Unreachable", "not_done", advice);
}
