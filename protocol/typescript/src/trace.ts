// The headers that carry a trace from a sender to its job.
//
// A tracer copies them from the request that the program serves, so whoever made that request chooses their size and their text. They must
// not decide whether a job is sent. So a job gets only those that are well-formed and fit beside its own.

import { warnOnce } from "./check.js";
import { type Context, scope } from "./context.js";

type Headers = Record<string, string>;

export const HEADERS_MAX = 64;
export const HEADERS_BYTES_MAX = 4_096;
/** A node adds one header to some jobs, for `again`, a routing key or a calling job. The last is the longest, with the name of a queue. */
const NODE_HEADER_BYTES_MAX = 560;
/** The size of `trine-item` or `trine:detached`, with its value. */
const MARK_BYTES_MAX = 20;
/** These come first if there is no room for all. */
const W3C_HEADERS = ["traceparent", "tracestate"];
const PRINTABLE = /^[\t -~]+$/;
/** Headers such as `trine:again` change what becomes of a job. */
const RESERVED = /^trine[:-]/;

export interface Room {
  /** The node will add a header of its own. */
  forNode?: boolean;
  /** It will also add so many short ones, which mark a child as an item of a map or as detached. */
  marks?: number;
  /** A limit for the trace, apart from that of all headers. */
  bytesMax?: number;
}

export function mayHaveTrace({ tracing }: Context): boolean {
  return tracing.inject !== undefined || scope.getStore()?.headers.traceparent !== undefined;
}

/** Adds as much of the current trace as fits, unless the headers have a trace of their own. */
export function traced(context: Context, own?: Headers, room: Room = {}): Headers | undefined {
  if (own?.traceparent || !mayHaveTrace(context)) return own;
  const trace = currentTrace(context);
  if (trace.length === 0) return own;

  // JSON drops the headers that are `undefined`.
  const headers = Object.entries(own ?? {}).filter(([, value]) => value !== undefined);
  const { forNode, marks = 0 } = room;
  const countMax = HEADERS_MAX - (forNode ? 1 : 0) - marks;
  let bytesLeft = HEADERS_BYTES_MAX - (forNode ? NODE_HEADER_BYTES_MAX : 0) - marks * MARK_BYTES_MAX;
  for (const [name, value] of headers) bytesLeft -= Buffer.byteLength(name + value);
  bytesLeft = Math.min(bytesLeft, room.bytesMax ?? Infinity);

  for (const [name, value] of trace) {
    if (own?.[name] !== undefined) continue;
    const bytes = name.length + value.length;
    if (headers.length < countMax && bytes <= bytesLeft) {
      headers.push([name, value]);
      bytesLeft -= bytes;
    } else if (name === "traceparent") {
      // The other headers have no meaning without this one.
      break;
    }
  }
  return Object.fromEntries(headers);
}

/** The well-formed headers of the trace, from the most important one to the baggage. */
function currentTrace(context: Context): [name: string, value: string][] {
  const headers = injected(context);
  const { traceparent, tracestate } = scope.getStore()?.headers ?? {};
  // Without a trace from the tracer, a job that a handler sends continues the trace of that handler's job.
  if (traceparent && !headers.traceparent) {
    headers.traceparent = traceparent;
    if (tracestate) headers.tracestate = tracestate;
  }
  const wellFormed = Object.entries(headers).filter(isWellFormed);
  return wellFormed.sort(([one], [other]) => rank(one) - rank(other));
}

function injected({ tracing }: Context): Headers {
  const headers: Headers = {};
  try {
    const returned: unknown = tracing.inject?.(headers);
    // The rejection of an async hook would end the process.
    if (returned instanceof Promise) returned.catch(warnOfHook);
    return headers;
  } catch (error) {
    warnOfHook(error);
    return {};
  }
}

function warnOfHook(error: unknown): void {
  const why = error instanceof Error ? error.message : "it has thrown a value that is no Error";
  warnOnce("TRINE_TRACING", `tracing.inject has failed, so a job is sent without its trace: ${why}`, "tracing.inject");
}

function isWellFormed([name, value]: [string, unknown]): boolean {
  return typeof value === "string" && PRINTABLE.test(value) && PRINTABLE.test(name) && !RESERVED.test(name);
}

function rank(name: string): number {
  if (W3C_HEADERS.includes(name)) return W3C_HEADERS.indexOf(name);
  return name === "baggage" ? W3C_HEADERS.length + 1 : W3C_HEADERS.length;
}
