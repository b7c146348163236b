// Collects what an attempt logs, for the history of its job. `log-reports.ts` sends it.
//
// A line belongs to the attempt in whose scope it is written. The console stays untouched until an attempt with the option `logs` starts.
// From then on, its methods copy each line and pass the call on. They are never restored, because other code may have wrapped them since.

import { Writable } from "node:stream";
import { format } from "node:util";
import { scope } from "./context.js";

/** What a node keeps of an attempt. */
const LOG_BYTES_MAX = 8 << 10;
/** The most that a log gives up in order to begin with a whole line. */
const PARTIAL_LINE_BYTES_MAX = 1 << 10;
/** The character before those that are reported tells whether they begin with a whole line. */
const KEPT_CHARS = LOG_BYTES_MAX + 1;
/** The methods that print, with their levels. Others, such as `table`, `trace` and `assert`, call these. */
const LEVELS = [
  ["debug", "DEBUG"],
  ["log", "INFO"],
  ["info", "INFO"],
  ["warn", "WARN"],
  ["error", "ERROR"],
] as const;

type Print = (...values: unknown[]) => void;

const wrappers = new WeakSet<Print>();
/** Is set while a call of the console runs. The program may have redirected that to another method, or to a `jobLogStream`. */
let isPrinting = false;

/** The end of what one attempt has logged. */
export class AttemptLog {
  #text = "";
  /** The attempt has ended, although its code may go on logging. */
  isClosed = false;

  add(text: string): void {
    this.#text += text;
    // A slice alone would keep the whole string alive.
    if (this.#text.length > 2 * KEPT_CHARS) this.#text = Buffer.from(this.#text.slice(-KEPT_CHARS)).toString();
  }

  /** Returns what is to be reported. The way through UTF-8 also replaces lone surrogates, which a node refuses. */
  close(): string {
    const bytes = Buffer.from(this.#text);
    this.#text = "";
    this.isClosed = true;
    let start = Math.max(0, bytes.length - LOG_BYTES_MAX);
    if (start > 0) start += Math.max(0, bytes.subarray(start - 1, start + PARTIAL_LINE_BYTES_MAX).indexOf("\n"));
    while (isInsideCharacter(bytes[start])) start++;
    return bytes.toString("utf8", start);
  }
}

function isInsideCharacter(byte = 0): boolean {
  return (byte & 0xc0) === 0x80;
}

function currentLog(): AttemptLog | undefined {
  const log = scope.getStore()?.log;
  return isPrinting || log?.isClosed ? undefined : log;
}

/** Call it for each attempt, because the program may have replaced a method since the last one. */
export function captureConsole(): void {
  for (const [name, level] of LEVELS) {
    // Unlike an assignment, this does not throw if the console is frozen.
    if (!wrappers.has(console[name])) Reflect.set(console, name, wrap(console[name], level));
  }
}

/** A proxy keeps the properties of the method, which may be the mock of a test. */
function wrap(print: Print, level: string): Print {
  const wrapper = new Proxy(print, {
    apply(_, self, values) {
      const log = currentLog();
      if (!log) return Reflect.apply(print, self, values);
      isPrinting = true;
      try {
        addLine(log, level, values);
        return Reflect.apply(print, self, values);
      } finally {
        isPrinting = false;
      }
    },
  });
  wrappers.add(wrapper);
  return wrapper;
}

function addLine(log: AttemptLog, level: string, values: unknown[]): void {
  try {
    log.add(`${new Date().toISOString()} ${level} ${format(...values)}\n`);
  } catch {
    // A value cannot be shown. Whether that throws is up to the program's own console.
  }
}

/**
 * A stream for loggers that do not use the console. What an attempt with the option `logs` writes to it goes to the log of that attempt,
 * and anything else is dropped. The logger has to write at once, and not from another thread or a buffer.
 *
 * - pino: `pino({}, pino.multistream([process.stdout, jobLogStream()]))`
 * - winston: `logger.add(new winston.transports.Stream({ stream: jobLogStream() }))`
 */
export function jobLogStream(): Writable {
  return new Writable({
    decodeStrings: false,
    write(chunk: string | Buffer, _encoding, done) {
      currentLog()?.add(chunk.toString());
      done();
    },
  });
}

/** Runs code whose lines do not belong to the calling attempt. */
export function outsideLog(run: () => void): void {
  const caller = scope.getStore();
  if (caller?.log) scope.run({ ...caller, log: undefined }, run);
  else run();
}
