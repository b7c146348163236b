// The main thread's handle to the background thread, whose program is in `thread.ts`.
//
// That thread takes jobs and renews leases, so that a handler which blocks the event loop loses neither. This class starts it, sends it
// commands, passes its events on to their workers and leases, and ends it when nobody has needed it for a while.

import { createHook } from "node:async_hooks";
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import { activeJob, noteActiveJob } from "./active-job.js";
import type { Connection } from "./http.js";
import { outsideLog } from "./logs.js";
import { type Command, Outbox, type ThreadEvent } from "./messages.js";
import { type PackedEvents, packCommands, unpackEvents } from "./packing.js";
import { suspectFlag } from "./suspects.js";
import { source } from "./thread-source.js";
import { clearTimeout, patience, setTimeout } from "./timers.js";
import { readTlsDefaults } from "./tls.js";

/** An unused thread ends after this time. */
const IDLE_MS = 30_000;

type Listener = (event: ThreadEvent) => void;

export class BackgroundThread {
  hasEnded = false;
  readonly id: number;
  readonly ready: Promise<void>;
  readonly outbox: Outbox<Command>;
  /** Who gets the events of each lease, by its id. */
  readonly leases = new Map<number, Listener>();
  /** Who gets the events of each worker, by its id. */
  readonly workers = new Map<number, Listener>();
  readonly #port: MessagePort;
  readonly #thread: Worker;
  readonly #activeJobHook = createHook({ before: noteActiveJob });
  #onReady = () => {};
  #idleTimer?: NodeJS.Timeout;
  #users = 0;
  #lastId = 0;

  constructor(connection: Connection) {
    const { port1: ownPort, port2: threadPort } = new MessageChannel();
    this.#port = ownPort;
    this.outbox = new Outbox((commands) => ownPort.postMessage(packCommands(commands)));
    this.ready = new Promise((resolve) => {
      this.#onReady = resolve;
    });
    const { NODE_OPTIONS: _, ...env } = process.env;
    const usesTls = connection.urls.some((url) => url.startsWith("https:"));
    const tlsDefaults = usesTls ? readTlsDefaults() : undefined;
    // The thread has no listener for errors, so one ends the process, as it must: nothing renews the leases any more.
    this.#thread = new Worker(source, {
      eval: true,
      // The program's loaders and agents stay out of the thread, whether it names them in its flags or in NODE_OPTIONS.
      execArgv: [],
      env,
      workerData: { connection, port: threadPort, activeJob, suspectFlag, tlsDefaults, patienceMs: patience.ms },
      transferList: [threadPort],
    });
    this.id = this.#thread.threadId;
    // Only `retain` keeps the process alive.
    this.#thread.unref();
    ownPort.on("message", (events) => this.#dispatch(events));
    ownPort.unref();
  }

  /** An id for a lock or a worker. These are negative, because the thread gives the positive ones to jobs. */
  newId(): number {
    this.#lastId--;
    return this.#lastId;
  }

  /** Keeps the thread and the process alive until the returned function is called. */
  retain(): () => void {
    this.#users++;
    this.#port.ref();
    clearTimeout(this.#idleTimer);
    return () => this.#release();
  }

  /** From now on, the thread can tell which job blocks the event loop. Each callback of the program pays for that. */
  trackActiveJob(): void {
    this.#activeJobHook.enable();
  }

  /** Sends a command before the caller can block the event loop. */
  sendNow(command: Command): void {
    this.outbox.add(command);
    this.outbox.flush();
  }

  /** Reads the events that wait behind a blocked event loop. */
  catchUp(): void {
    for (;;) {
      const received = receiveMessageOnPort(this.#port);
      if (!received) return;
      // The caller is a handler, but the events are about any job, and their listeners may log.
      outsideLog(() => this.#dispatch(received.message));
    }
  }

  #release(): void {
    this.#users--;
    if (this.#users !== 0) return;
    this.#port.unref();
    this.#activeJobHook.disable();
    this.#idleTimer = setTimeout(() => this.#terminate(), IDLE_MS).unref();
  }

  #terminate(): void {
    this.hasEnded = true;
    void this.#thread.terminate();
  }

  #dispatch(events: PackedEvents): void {
    for (const event of unpackEvents(events)) {
      if (event.type === "ready") {
        this.#onReady();
        continue;
      }
      if (event.type === "ping") {
        // A busy loop that checks its signal gets here too, through `catchUp`. It still counts as blocking, because the outbox sends
        // the pong only when the event loop turns.
        this.outbox.add({ type: "pong" });
        continue;
      }
      const listener = "worker" in event ? this.workers.get(event.worker) : this.leases.get(event.id);
      listener?.(event);
    }
  }
}
