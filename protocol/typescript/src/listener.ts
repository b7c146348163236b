// A subscription to a topic that lasts as long as its process: a temporary queue with a lease.
//
// A timer renews the subscription, and the program's loop receives from the queue. If the subscription has lapsed in between, or the
// cluster has ended it because the loop was too far behind, the loop gets a `Gap`. Only the answer to a renewal tells of that, so a lost
// answer counts as a gap too.

import { randomBytes } from "node:crypto";
import { listen } from "./call.js";
import { warnOnce } from "./check.js";
import { after, left, moment } from "./clock.js";
import { hasCode, isRefusal, type TrineError } from "./errors.js";
import type { Nodes, Request } from "./http.js";
import { decode } from "./json.js";
import { clearTimeout, setTimeout } from "./timers.js";
import type { Delivery } from "./wire.js";

/** The lease outlasts a failover and a few failed renewals. */
const LEASE_MS = 30_000;
const RENEW_MS = 5_000;
/** A loop without messages learns of a gap within this time. */
const POLL_MS = 5_000;
/** The messages of a lost answer come again after this time. */
const VISIBILITY_MS = 10_000;
const RECEIVE_MAX = 256;

export interface TopicMessage<Data> {
  gap: false;
  topic: string;
  routingKey: string;
  /** Reading this throws if the message is not JSON. */
  readonly data: Data;
  body: Buffer;
  headers: Record<string, string>;
}

/** The listener may have missed messages, and is subscribed again. Reload whatever the messages keep up to date. */
export interface Gap {
  gap: true;
  topic: string;
}

function messageOf<Data>(topic: string, { body, headers }: Delivery): TopicMessage<Data> {
  return {
    gap: false,
    topic,
    routingKey: headers["trine:routing_key"] ?? "",
    // One message that is not JSON must not end the loop of each listener.
    get data() {
      return decode<Data>(body);
    },
    body: body.base64 === undefined ? Buffer.from(body.text ?? "") : Buffer.from(body.base64, "base64"),
    headers,
  };
}

/**
 * Subscribes a queue. A subscription with a lease is repeated all the time, so only the first warning about a topic's filters is emitted.
 * @internal
 */
export async function subscribe(nodes: Nodes, request: Request<"topic/subscribe">, signal?: AbortSignal): Promise<void> {
  const { warning } = await nodes.call("topic/subscribe", request, { signal });
  if (warning) warnOnce("TRINE_FILTER_SYNTAX", `topic '${request.topic}': ${warning}`, `filters of ${request.topic}`);
}

export class Listener<Data = unknown> {
  /** The name of its temporary queue. */
  readonly queue: string;
  readonly #subscription: Request<"topic/subscribe">;
  /** Aborts at `close`, or with the refusal of a renewal. */
  readonly #ended = new AbortController();
  #leaseEnd = after(moment(), LEASE_MS);
  /** Whether a try since the last answered renewal may have been executed. */
  #hasLostAnswer = false;
  #hasGap = false;
  #timer?: NodeJS.Timeout;
  #renewal?: Promise<void>;
  #closing?: Promise<void>;
  #unlisten?: () => void;

  /** @internal */
  constructor(
    private readonly nodes: Nodes,
    readonly topic: string,
    filters?: string[],
  ) {
    this.queue = `${topic}.listener-${randomBytes(8).toString("hex")}`;
    this.#subscription = { topic, queue: this.queue, filters: filters?.slice(), lease_ms: LEASE_MS, temporary: true };
  }

  /** @internal */
  async start(signal?: AbortSignal): Promise<void> {
    await subscribe(this.nodes, this.#subscription, signal);
    signal?.throwIfAborted();
    this.#unlisten = signal && listen(signal, () => void this.#closeQuietly());
    this.#renewLater();
  }

  /**
   * Yields messages and gaps until `close`, through any outage. Throws a refusal, such as `NoSuchQueue` for a deleted topic. Leaving the
   * loop closes the listener.
   */
  async *[Symbol.asyncIterator](): AsyncGenerator<TopicMessage<Data> | Gap, void, undefined> {
    const { topic } = this;
    let deliveries: Delivery[] = [];
    try {
      while (!this.#closing) {
        const delivery = deliveries.shift();
        if (delivery) {
          yield messageOf(topic, delivery);
        } else if (this.#hasGap) {
          this.#hasGap = false;
          yield { gap: true, topic };
        } else {
          deliveries = await this.#receive();
        }
      }
    } catch (error) {
      if (!this.#closing) throw error;
    } finally {
      await this.#closeQuietly();
    }
  }

  /** Ends the subscription, and any loop over the listener. If this fails, the subscription ends with its lease. */
  close(): Promise<void> {
    this.#closing ??= this.#unsubscribe();
    return this.#closing;
  }

  /** @internal */
  async renew(): Promise<void> {
    const asked = moment();
    const noteFailure = (error?: TrineError) => {
      if (error?.outcome === "unknown") this.#hasLostAnswer = true;
    };
    try {
      const { made } = await this.nodes.call("topic/subscribe", this.#subscription, { onTry: noteFailure });
      // A try whose answer was lost may have made the subscription again. Even a listener that keeps up cannot rule that out, because an
      // operator can end a subscription too.
      if (made || left(this.#leaseEnd) <= 0 || this.#hasLostAnswer) this.#hasGap = true;
      this.#leaseEnd = after(asked, LEASE_MS);
      this.#hasLostAnswer = false;
    } catch (error) {
      noteFailure(error as TrineError);
      if (isRefusal(error)) this.#ended.abort(error);
    }
  }

  #renewLater(): void {
    if (this.#ended.signal.aborted) return;
    this.#timer = setTimeout(() => {
      this.#renewal = this.renew().then(() => this.#renewLater());
    }, RENEW_MS).unref();
  }

  async #receive(): Promise<Delivery[]> {
    const { nodes, queue } = this;
    const options = { signal: this.#ended.signal, deadline: Infinity };
    const request = { queue, count_max: RECEIVE_MAX, wait_ms: POLL_MS, visibility_ms: VISIBILITY_MS };
    const { messages } = await nodes.call("queue/receive", request, options);
    if (messages.length === 0) return messages;
    // No other process could take over a message, so its acknowledgement need not wait for the program.
    await nodes.call("queue/ack-batch", { queue, receipts: messages.map(({ receipt }) => receipt) }, options).catch((error) => {
      // An earlier try, or the end of the subscription, has removed the messages.
      if (!hasCode(error, "NotInFlight", "StaleReceipt")) throw error;
    });
    return messages;
  }

  async #unsubscribe(): Promise<void> {
    this.#ended.abort();
    this.#unlisten?.();
    clearTimeout(this.#timer);
    // A renewal that is under way has to end first, or it could subscribe the queue again.
    await this.#renewal;
    await this.nodes.call("topic/unsubscribe", { topic: this.topic, queue: this.queue });
  }

  #closeQuietly(): Promise<void> {
    return this.close().catch(() => undefined);
  }
}
