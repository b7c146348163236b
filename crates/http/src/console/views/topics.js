// The topics, and one topic with its subscriptions, followed by the questions that declare, publish, subscribe and unsubscribe.
//
// A topic keeps its backlog in a queue of the same name, so the permissions of queues apply to it.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, count, counted, sentence, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, card, empty, facts, figure, forbidden, heading, loaded } from "../parts/basics.js";
import { ask, field } from "../parts/dialog.js";
import { filter, pager, table } from "../parts/table.js";
import { lossesOf, lossNotices } from "./losses.js";

const PAGE = 50;

/** @param {TopicLine} line */
const badges = ({ blocked, backlog, backlog_max }) => [
  blocked > 0 && badge("blocked", "warning"),
  backlog >= backlog_max && badge("full", "bad"),
];

/** @param {string} name @param {boolean} required */
const nameInput = (name, required) => h("input", { name, required, spellcheck: "false", autocapitalize: "off" });

export function topicsView() {
  if (!may("queue:look")) return [heading("Topics"), h("section.card", forbidden("queue:look", "topics"))];
  const { prefix, after } = here().query;
  const state = live("topic/list", { prefix, after, count_max: PAGE }, { slot: "table" });
  return [
    heading("Topics", { actions: may("queue:manage") && button("Declare a topic", "topics", declare) }),
    h("section.card", h("header", filter("prefix", "Filter by the start of the name")), loaded(state, topicTable, 5)),
  ];
}

/** @param {Page<TopicLine>} page */
function topicTable({ items, next }) {
  const { prefix, after } = here().query;
  if (items.length === 0 && prefix) return empty("search", "No topic matches", `No name begins with “${prefix}”.`);
  if (items.length === 0 && !after)
    return empty("topics", "No topics yet", "A topic copies each message to its subscribed queues.", "trine topic declare events");
  const name = (/** @type {TopicLine} */ line) =>
    h("span.named", h("a.row", { href: href(["topics", line.topic]) }, visible(line.topic)), badges(line));
  return [
    table(
      "Topics",
      [
        { title: "Topic", class: "main", cell: name },
        { title: "Subscriptions", class: "number", cell: (line) => figure(line.subscriptions_total) },
        { title: "Blocked", class: "number wide", cell: (line) => figure(line.blocked, "dead") },
        { title: "Backlog", class: "number", cell: (line) => figure(line.backlog) },
      ],
      items,
      (line) => line.topic,
    ),
    pager(counted(items.length, "topic"), next),
  ];
}

/** @param {string} topic */
export function topicView(topic) {
  /** @type {[string, string][]} */
  const trail = [["Topics", "#/topics"]];
  if (!may("queue:look", topic)) return [heading(topic, { trail }), h("section.card", forbidden(`queue:look ${topic}`, "this topic"))];
  const state = live("topic/show", { topic });
  const actions = [
    may("queue:send", topic) && button("Publish", "send", () => publish(topic)),
    may("queue:take", topic) && may("queue:send") && button("Subscribe a queue", "queues", () => subscribe(topic)),
  ];
  return [
    heading(topic, { trail, badges: state.data && badges(state.data), actions: state.data && actions }),
    lossNotices(topic, lossesOf(topic)),
    loaded(state, (shown) => [card("Subscriptions", null, subscriptionTable(shown)), backlogCard(shown)], 6),
  ];
}

/** @param {Topic} shown */
const backlogCard = ({ topic, backlog, backlog_max, refuse_unrouted, adopted }) =>
  card(
    "Backlog",
    h("a", { href: href(["queues", topic]) }, "Messages and limits"),
    facts([
      ["Messages that some queue has yet to get", count(backlog)],
      ["Publishers are refused at", count(backlog_max)],
      ["A message that matches no subscription", refuse_unrouted ? "is refused" : "is dropped"],
      ["Adopted messages, kept for new subscriptions", adopted > 0 && count(adopted)],
    ]),
  );

/** @param {Topic} shown */
function subscriptionTable({ topic, subscriptions, refuse_unrouted, adopted }) {
  const verb = refuse_unrouted ? "refuses" : "drops";
  if (subscriptions.length === 0 && adopted > 0)
    return empty("topics", "No subscriptions", "The topic keeps its adopted messages until a queue subscribes.");
  if (subscriptions.length === 0)
    return empty("topics", "No subscriptions", `The topic ${verb} every new message until a queue subscribes.`);
  /** @param {Subscription} line */
  const name = ({ queue, temporary, error }) => [
    h(
      "span.named",
      h("a.row", { href: href(["queues", queue]) }, visible(queue)),
      temporary && badge("temporary"),
      error && badge("blocked", "warning"),
    ),
    error && h("small.failure", { title: error }, sentence(error)),
  ];
  /** @param {Subscription} line */
  const filters = (line) =>
    line.filters.length ? line.filters.map((text) => h("div", h("code", visible(text)))) : h("span.muted", "all messages");
  /** @param {Subscription} line */
  function action(line) {
    const mayEnd = may("queue:manage", topic) || (may("queue:take", topic) && may("queue:send", line.queue));
    return mayEnd && button("Unsubscribe", "cancel", () => unsubscribe(topic, line), "small bare danger", `Unsubscribe: ${line.queue}`);
  }
  return table(
    "Subscriptions",
    [
      { title: "Queue", class: "main fills", cell: name },
      { title: "Filters", class: "wide", cell: filters },
      {
        title: "Lease",
        class: "number wide",
        cell: ({ lease_left_ms }) => (lease_left_ms === undefined ? h("span.zero", "–") : age(lease_left_ms)),
      },
      { title: "Delivered", class: "number wide", cell: (line) => figure(line.delivered) },
      { title: "Backlog", class: "number", cell: (line) => figure(line.backlog) },
      { title: "Actions", class: "buttons", cell: action },
    ],
    subscriptions,
    (line) => line.queue,
  );
}

function declare() {
  const fields = field("Name", nameInput("topic", true));
  ask({ title: "Declare a topic", text: "It needs a name that no declared queue has.", fields, verb: "Declare" }, async ({ topic }) => {
    await call("topic/declare", { topic });
    return `Declared ${topic}.`;
  });
}

/** @param {string} topic */
export function publish(topic) {
  ask(
    {
      title: `Publish a message to ${topic}`,
      text: "Each subscribed queue whose filters match gets a copy.",
      fields: [
        field("Routing key", nameInput("routing_key", false), "Words between dots, such as order.paid."),
        field("Body", h("textarea", { name: "body", rows: 6, spellcheck: "false" }, '{"test": true}')),
      ],
      verb: "Publish",
    },
    async ({ routing_key, body }) => {
      const { id, subscriptions } = await call("topic/publish", { topic, routing_key, body: { text: body } });
      const warning = subscriptions === 0 ? "no subscription matches its routing key, so nobody gets it" : undefined;
      return { text: `Published message ${id} to ${topic}.`, warning };
    },
  );
}

/** @param {string} topic */
function subscribe(topic) {
  const hint = "One on each line, or none for all messages. * stands for one word, and # for any number of words.";
  ask(
    {
      title: `Subscribe a queue to ${topic}`,
      text: "It gets the messages that are published from now on. If it is subscribed already, this replaces its filters.",
      fields: [
        field("Queue", nameInput("queue", true)),
        field("Filters", h("textarea", { name: "filters", rows: 3, spellcheck: "false" }), hint),
      ],
      verb: "Subscribe",
    },
    async ({ queue, filters }) => {
      const lines = filters.split("\n").map((line) => line.trim());
      const { made, warning } = await call("topic/subscribe", { topic, queue, filters: lines.filter(Boolean) });
      return { text: made ? `Subscribed ${queue} to ${topic}.` : `Changed the subscription of ${queue}.`, warning };
    },
  );
}

/** @param {string} topic @param {Subscription} line */
function unsubscribe(topic, { queue, backlog, temporary }) {
  const own = temporary
    ? "The queue is temporary, so its own messages and its history are removed too."
    : "The queue keeps what it has got.";
  ask(
    {
      title: `Unsubscribe ${queue} from ${topic}?`,
      text: `This drops all that still waits in the topic for it, which is now ${counted(backlog, "message")}. ${own}`,
      verb: "Unsubscribe",
      destroys: true,
    },
    async () => {
      const { dropped } = await call("topic/unsubscribe", { topic, queue });
      return `Unsubscribed ${queue}${dropped ? `, and dropped ${counted(dropped, "message")}` : ""}.`;
    },
  );
}
