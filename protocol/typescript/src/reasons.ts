// The texts that a failure leaves with its job.

import { inspect, types } from "node:util";

/** Far more than a node keeps, and far less than a request may have. */
const TEXT_MAX = 32_768;
/** A node keeps the start of a reason, so a long message has to leave room for the source location. */
const MESSAGE_MAX = 180;
/** A line of a stack, such as `at async find (/app/shop.js:41:9)`. Captures the function, the file without its folder, and the line. */
const FRAME = /^ +at (?:async )?(?:(.+?) \()?.*?([^/\\(]+):(\d+):\d+\)?$/gm;

/** A reason such as `TypeError: no such customer [at shop.js:41 in find]`, and the stack with all causes. */
export function describe(thrown: unknown): { reason: string; traceback: string } {
  try {
    const traceback = inspect(thrown).slice(0, TEXT_MAX);
    if (!(thrown instanceof Error || types.isNativeError(thrown))) {
      const reason = typeof thrown === "string" ? thrown.slice(0, TEXT_MAX) : traceback;
      return { reason, traceback };
    }
    // A subclass that sets no name inherits "Error".
    const name = thrown.name === "Error" ? thrown.constructor.name : thrown.name;
    const cause = thrown.cause instanceof Error ? ` (caused by ${thrown.cause.name}: ${thrown.cause.message})` : "";
    const message = `${name}: ${thrown.message}${cause}`.slice(0, MESSAGE_MAX);
    return { reason: message + sourceLocation(String(thrown.stack)), traceback };
  } catch {
    return { reason: "the handler has thrown a value that cannot be shown", traceback: "" };
  }
}

/** The innermost frame of the program. Failures are grouped by it, and one inside a library is the same for all its callers. */
function sourceLocation(stack: string): string {
  for (const [frame, name, file, line] of stack.matchAll(FRAME)) {
    const isInLibrary = /node_modules|\bnode:/.test(frame);
    if (isInLibrary) continue;
    const inFunction = name ? ` in ${name}` : "";
    return ` [at ${file}:${line}${inFunction}]`;
  }
  return "";
}
