// The lease of a delivery or of a lock, as its holder in the main thread sees it. The background thread renews it: see `renewal.ts`.

import type { BackgroundThread } from "./background.js";
import { foundAway } from "./call.js";
import { left, type Moment, now } from "./clock.js";
import { LostError } from "./errors.js";
import type { ThreadEvent } from "./messages.js";

export const TOO_LATE = "no node has renewed it in time";

export class Lease {
  /** Why the holder has to stop. */
  reason?: Error;
  isLost = false;
  /** The timeout of a job. Its timer cannot fire inside a busy loop, so `isStopped` checks it too. */
  timeout?: { at: number; expire(): void; restart(extraMs?: number): void };
  #controller?: AbortController;
  #isOver = false;
  #isUnserved = false;

  constructor(
    private readonly thread: BackgroundThread,
    /** Names the job or the lock in errors. */
    private readonly what: string,
    public until: Moment,
    /** The addresses of a lock's client. An outage there may excuse a job that fails with the loss of the lock. */
    private readonly urls?: string[],
  ) {}

  /** Is made on first use. Most jobs never ask for their signal, which costs more than all else in an empty one. */
  get signal(): AbortSignal {
    if (this.#controller) return this.#controller.signal;
    this.#controller = new AbortController();
    if (this.reason) this.#controller.abort(this.reason);
    // A holder that has blocked the event loop, or was frozen, learns of a loss as soon as it asks.
    return Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => this.isStopped() },
      throwIfAborted: { value: () => this.check() },
    });
  }

  /** A holder that has never asked for its signal cannot have ended early because of it. */
  get hasSignal(): boolean {
    return this.#controller !== undefined;
  }

  /** Whether the holder has to stop. The answer is up to date even if the event loop has been blocked. */
  isStopped(): boolean {
    if (!this.#isOver && !this.reason) this.#refresh();
    return this.reason !== undefined;
  }

  /** Throws if the holder has to stop. */
  check(): void {
    if (this.isStopped()) throw this.reason;
  }

  onEvent(event: ThreadEvent): void {
    if (event.type === "held") {
      this.until = event.until;
      this.#isUnserved = false;
    } else if (event.type === "unserved") {
      this.#isUnserved = true;
    } else if (event.type === "lost") {
      this.#lose(event.why);
    }
  }

  /** Tells the holder to stop. The first reason stays. */
  abort(reason: Error): void {
    this.reason ??= reason;
    this.#controller?.abort(this.reason);
  }

  /** The holder has finished, so the end of the lease is no loss. */
  end(): void {
    this.#isOver = true;
  }

  #refresh(): void {
    if (this.timeout && now() >= this.timeout.at) this.timeout.expire();
    // Read the renewals that have arrived before judging the lease by the clock.
    this.thread.catchUp();
    if (left(this.until) <= 0) this.#lose(TOO_LATE);
  }

  #lose(why: string): void {
    if (this.#isOver) return;
    this.isLost = true;
    const error = new LostError(`${this.what} is lost: ${why}`);
    if (this.urls && why === TOO_LATE) foundAway.set(error, this.#isUnserved ? this.urls : []);
    this.abort(error);
  }
}
