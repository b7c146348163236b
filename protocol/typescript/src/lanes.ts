// Chooses how an exchange travels to one address: on which stream, or else as an ordinary HTTP request.
//
// Frames wait behind each other. So the calls that keep a lease or end a job have a *lane* of their own, and so do uploads. A lane opens a
// stream at its first call, and another when that is full.

import type { Address } from "./addresses.js";
import { now } from "./clock.js";
import type { Exchange } from "./exchange.js";
import { post } from "./post.js";
import { traitsOf } from "./routes.js";
import { Stream, type StreamOwner } from "./stream.js";

/** For how long an address that has refused an upgrade is not asked again. */
const ASK_AGAIN_MS = { lasting: 30_000, passing: 1_000 };
/** A larger request counts as an upload, whatever its route. */
const SMALL_BYTES_MAX = 64 << 10;
/** `trine.request` takes any text as a route. One that is not this plain means what it does in a URL. */
const PLAIN_ROUTE = /^[a-z/-]{1,100}$/;

type Lane = "urgent" | "upload" | "other";

function laneOf({ route, body }: Exchange): Lane {
  const { newWork, isUrgent } = traitsOf(route);
  if (newWork === "send" || newWork === "write" || body.bytes > SMALL_BYTES_MAX) return "upload";
  return isUrgent ? "urgent" : "other";
}

export class Lanes {
  /** `unknown` until the first upgrade has ended. */
  upgrades: "unknown" | "granted" | "refused" = "unknown";
  /** The streams that are not retired. */
  readonly #streams: Record<Lane, Set<Stream>> = { urgent: new Set(), upload: new Set(), other: new Set() };
  #askAgainAt = 0;

  constructor(private readonly address: Address) {}

  carry(exchange: Exchange): void {
    const stream = PLAIN_ROUTE.test(exchange.route) ? this.#streamIn(laneOf(exchange)) : undefined;
    if (stream) stream.carry(exchange);
    else post(exchange);
  }

  noteRefusal(refusal: keyof typeof ASK_AGAIN_MS): void {
    this.upgrades = "refused";
    this.#askAgainAt = now() + ASK_AGAIN_MS[refusal];
  }

  closeIdle(): void {
    for (const streams of Object.values(this.#streams)) {
      for (const stream of streams) if (stream.load === 0) stream.retire();
    }
  }

  #streamIn(lane: Lane): Stream | undefined {
    const isRefused = this.upgrades === "refused";
    // After a refusal, no call waits for an upgrade, because a proxy may never answer it. The streams that are open stay in use.
    if (isRefused && now() >= this.#askAgainAt) this.#open(lane, { isAwaited: false });
    for (const stream of this.#streams[lane]) {
      const mayWaitForUpgrade = !isRefused && stream.isAwaited;
      if (stream.hasRoom() && (stream.isOpen || mayWaitForUpgrade)) return stream;
    }
    return isRefused ? undefined : this.#open(lane, { isAwaited: true });
  }

  #open(lane: Lane, options: { isAwaited: boolean }): Stream {
    this.#askAgainAt = now() + ASK_AGAIN_MS.passing;
    const owner: StreamOwner = {
      onOpen: () => {
        this.upgrades = "granted";
      },
      onRefusal: (refusal) => this.noteRefusal(refusal),
      onRetired: () => this.#streams[lane].delete(stream),
      onUnsent: (exchange) => this.carry(exchange),
    };
    const stream = new Stream(this.address, owner, options);
    this.#streams[lane].add(stream);
    return stream;
  }
}
