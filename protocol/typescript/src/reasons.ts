// The texts that a failure leaves with its job.

import { inspect, types } from "node:util";

/** Far more than a node keeps, and far less than a request may have. */
const TEXT_MAX = 32_768;
/** A node keeps the start of a reason, so a long message has to leave room for the place. */
const MESSAGE_MAX = 180;

/** A reason such as `TypeError: no such customer [at shop.js:41 in find]`, and the stack with all causes. */
export function describe(thrown: unknown): { reason: string; traceback: string } {
  try {
    const traceback = inspect(thrown).slice(0, TEXT_MAX);
    if (!(thrown instanceof Error || types.isNativeError(thrown)))
      return { reason: typeof thrown === "string" ? thrown.slice(0, TEXT_MAX) : traceback, traceback };
    const name = thrown.name === "Error" ? thrown.constructor.name : thrown.name;
    const cause = thrown.cause instanceof Error ? ` (caused by ${thrown.cause.name}: ${thrown.cause.message})` : "";
    return { reason: `${name}: ${thrown.message}${cause}`.slice(0, MESSAGE_MAX) + place(String(thrown.stack)), traceback };
  } catch {
    return { reason: "the handler has thrown a value that cannot be shown", traceback: "" };
  }
}

/** The innermost frame of the program. Failures are grouped by it, and one inside a library is the same for all its callers. */
function place(stack: string): string {
  for (const [frame, name, file, line] of stack.matchAll(/^ +at (?:async )?(?:(.+?) \()?.*?([^/\\(]+):(\d+):\d+\)?$/gm)) {
    if (!/node_modules|\bnode:/.test(frame)) return ` [at ${file}:${line}${name ? ` in ${name}` : ""}]`;
  }
  return "";
}
