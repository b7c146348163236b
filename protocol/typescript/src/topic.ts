// A topic, which copies each message to its subscribed queues.

import { inspect } from "node:util";
import { type Body, encodeRequest } from "./body.js";
import { checkOptions, ms } from "./check.js";
import { checkSafeguards } from "./conditions.js";
import { type Context, inSpan } from "./context.js";
import type { OpenIds } from "./dedup.js";
import type { Abortable, Nodes } from "./http.js";
import { encode } from "./json.js";
import { Listener, subscribe } from "./listener.js";
import { type JobOptions, MESSAGE_OPTIONS, message } from "./options.js";
import type { Sent } from "./send.js";
import type { Task } from "./task.js";
import { traced } from "./trace.js";
import type * as wire from "./wire.js";

/** The room for the traces of all messages in a batch, which cannot be split. A node allows more than this beyond the promised 1 MiB. */
const BATCH_TRACE_BYTES_MAX = 256 << 10;
const PUBLISH_OPTIONS = [...MESSAGE_OPTIONS, "at", "routingKey", "dedupId"];

export interface TopicOptions extends Abortable {
  /**
   * Whether a message that matches no subscription is refused with `InvalidArgument`, instead of being dropped. If absent, the setting
   * stays, which is false at first.
   */
  refuseUnrouted?: boolean;
}

export interface Published extends Sent {
  /** The number of queues that get the message. With 0, it is dropped. */
  subscriptions?: number;
}

export interface PublishOptions extends Omit<JobOptions, "unique"> {
  /** Words between dots, which the filters of subscriptions match. */
  routingKey?: string;
  /** A second message with this id is not stored within the topic's window. By default the client makes one up, which makes retries safe. */
  dedupId?: string;
}

export interface ListenOptions extends Abortable {
  /** Only the messages whose routing key matches one of these. The word `*` matches one word, and `#` any number of words. */
  filters?: string[];
}

export interface SubscribeOptions extends ListenOptions {
  /** The subscription ends unless the call is repeated within so many milliseconds. */
  lease?: number;
  /** The messages of the queue are removed when the subscription ends. Its name has to begin with `TOPIC.listener-`. */
  temporary?: boolean;
}

export interface TopicSummary {
  name: string;
  subscriptionCount: number;
  /** The subscriptions whose queues do not take their next message. */
  blocked: number;
  /** The messages that some queue has yet to get. */
  backlog: number;
  /** The backlog at which publishers get `QueueFull`. */
  backlogMax: number;
}

export interface TopicSubscription {
  queue: string;
  filters: string[];
  /** Milliseconds until its lease ends, if it has one. */
  leaseLeft?: number;
  temporary: boolean;
  delivered: number;
  backlog: number;
  /** Why the queue does not take its next message. */
  error?: string;
}

export interface TopicStatus extends TopicSummary {
  subscriptions: TopicSubscription[];
  /** As in `TopicOptions`. */
  refuseUnrouted?: boolean;
  /** The adopted messages that it keeps for new subscriptions. */
  adopted?: number;
}

function summary({ topic, subscriptions_total, blocked, backlog, backlog_max }: wire.TopicSummary): TopicSummary {
  return { name: topic, subscriptionCount: subscriptions_total, blocked, backlog, backlogMax: backlog_max };
}

/** @internal */
export async function listTopics(nodes: Nodes, prefix: string, signal?: AbortSignal): Promise<TopicSummary[]> {
  const topics: TopicSummary[] = [];
  let after: string | undefined;
  do {
    const page = await nodes.call("topic/list", { prefix, after }, { signal });
    topics.push(...page.items.map(summary));
    after = page.next;
  } while (after !== undefined);
  return topics;
}

export class Topic<Data = unknown> {
  /** @internal */
  constructor(
    private readonly context: Context,
    readonly name: string,
  ) {
    if (typeof name !== "string" || !name) throw new TypeError(`the name of a topic is a text, not ${inspect(name)}`);
  }

  /** Creates the topic, unless it exists. */
  async declare(options?: TopicOptions): Promise<void> {
    const request = { topic: this.name, refuse_unrouted: options?.refuseUnrouted };
    await this.context.nodes.call("topic/declare", request, { signal: options?.signal });
  }

  /** Publishes data as JSON. When this resolves, a majority of the nodes has it on disk. The topic has to be declared. */
  async publish(data: Data, { signal, ...options }: PublishOptions & Abortable = {}): Promise<Published> {
    const [sent] = await this.publishMany([{ ...options, data }], { signal });
    return sent as Published;
  }

  /** Publishes all messages or none: 256 at most, with 1 MiB in all. */
  async publishMany(messages: Iterable<{ data: Data } & PublishOptions>, options: Abortable = {}): Promise<Published[]> {
    checkOptions(options, "publishMany", ["signal"]);
    const routed = Array.from(messages, ({ data, ...own }) => this.#routed({ body: encode(data), ...message(own) }, own));
    return routed.length === 0 ? [] : this.#publish(routed, options.signal);
  }

  /** Publishes a job of a task. The worker of each subscribed queue runs its own handler for the task's name. */
  async publishTask<Args, Result>(
    task: Task<Args, Result>,
    data: Args,
    { signal, ...options }: PublishOptions & Abortable = {},
  ): Promise<Published> {
    const publish = () => this.#publish([this.#routed(task.pack(data, options), options)], signal);
    const [sent] = await inSpan(this.context, { task: task.name, queue: this.name }, publish);
    return sent as Published;
  }

  /** Gives a queue the messages that are published from now on, or replaces the options of its subscription. */
  async subscribe(queue: string, options: SubscribeOptions = {}): Promise<void> {
    checkOptions(options, "subscribe", ["filters", "lease", "temporary", "signal"]);
    const { filters, lease, temporary, signal } = options;
    await subscribe(this.context.nodes, { topic: this.name, queue, filters, lease_ms: ms(lease), temporary }, signal);
  }

  /** Ends the subscription of a queue, if it has one, and drops the messages that are still on their way to it. */
  async unsubscribe(queue: string, options?: Abortable): Promise<void> {
    await this.context.nodes.call("topic/unsubscribe", { topic: this.name, queue }, { signal: options?.signal });
  }

  /** Subscribes this process until the listener is closed, or the signal aborts. If the process dies, that ends within 30 s. */
  async listen(options: ListenOptions = {}): Promise<Listener<Data>> {
    checkOptions(options, "listen", ["filters", "signal"]);
    const listener = new Listener<Data>(this.context.nodes, this.name, options.filters);
    await listener.start(options.signal);
    return listener;
  }

  async show(options?: Abortable): Promise<TopicStatus> {
    const shown = await this.context.nodes.call("topic/show", { topic: this.name }, { signal: options?.signal });
    const subscriptions = shown.subscriptions.map(({ lease_left_ms, ...rest }) => ({ ...rest, leaseLeft: lease_left_ms }));
    return { ...summary(shown), subscriptions, refuseUnrouted: shown.refuse_unrouted, adopted: shown.adopted };
  }

  /** Removes the topic, if it exists, with its subscriptions and its backlog. */
  async delete(options?: Abortable): Promise<void> {
    for (;;) {
      const { more } = await this.context.nodes.call("topic/delete", { topic: this.name }, { signal: options?.signal });
      if (!more) return;
    }
  }

  #routed(packed: wire.Message, options: PublishOptions): wire.RoutedMessage {
    checkOptions(options, "publish", PUBLISH_OPTIONS);
    checkSafeguards(options);
    // The copy keeps later changes of the caller out of a request that waits for a slot.
    const headers = packed.headers && { ...packed.headers };
    return { ...packed, headers, routing_key: options.routingKey, dedup_id: options.dedupId };
  }

  async #publish(messages: wire.RoutedMessage[], signal?: AbortSignal): Promise<Published[]> {
    const bytesMax = BATCH_TRACE_BYTES_MAX / messages.length;
    for (const routed of messages) {
      routed.headers = traced(this.context, routed.headers, { forNode: routed.routing_key !== undefined, bytesMax });
    }
    // With a made-up id, a message can be a duplicate only of a try whose answer was lost.
    const hasOwnId = messages.map(({ dedup_id }) => dedup_id !== undefined);
    const request = { topic: this.name, messages };
    let ids: OpenIds | undefined;
    let body: Body | undefined;
    const compose = () => {
      if (body) return body;
      for (const [index, routed] of messages.entries()) {
        if (routed.dedup_id !== undefined) continue;
        ids ??= this.context.dedupIds.open(this.name, messages.length);
        routed.dedup_id = ids.at(index);
      }
      body = encodeRequest(request);
      return body;
    };
    const { results } = await this.context.nodes.call("topic/publish-batch", request, { signal, compose }).finally(() => ids?.close());
    return results.map(({ id, duplicate, subscriptions }, index) => ({
      id: String(id),
      duplicate: duplicate && hasOwnId[index] === true,
      subscriptions,
    }));
  }
}
