// Ends a process whose event loop stays blocked by a job that has timed out. Runs in the background thread.

import { write } from "node:fs";

/** The time for the main thread to exit before it is killed. */
const EXIT_MS = 5_000;

/** `console` writes through the main thread, which is blocked. */
export function warn(text: string, onWritten = () => {}): void {
  // The standard error may be closed or full, which must not end the renewals.
  write(2, `trine: ${text}\n`, onWritten);
}

/** `process.exit` would end only this thread. */
export function endProcess(warning: string): void {
  // Only this stops native code that blocks. The first process of a container ignores it, though.
  setTimeout(() => process.kill(process.pid, "SIGKILL"), EXIT_MS);
  // An exit would drop a warning that is still on its way. But a full pipe must not prevent the exit.
  const written = new Promise<void>((resolve) => {
    warn(warning, resolve);
    setTimeout(resolve, EXIT_MS / 2);
  });
  void written.then(exitMainThread);
}

function exitMainThread(): void {
  try {
    // The inspector interrupts JavaScript that is running. It is used within the process, and opens no port.
    const { Session } = require("node:inspector") as typeof import("node:inspector");
    const session = new Session() as InstanceType<typeof Session> & { connectToMainThread(): void };
    session.connectToMainThread();
    session.post("Runtime.evaluate", { expression: "process.exit(1)" });
  } catch {
    // Node.js can be built without the inspector.
  }
}
