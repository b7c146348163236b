// One queue: why it waits, its messages, its traffic, its consumers and its policy.

import { h } from "../lib/dom.js";
import { age, bytes, count, duration, sentence, short, visible } from "../lib/format.js";
import { live } from "../lib/live.js";
import { rate, STATE_NAMES, STATES, TRAFFIC, WAIT_MS_MIN } from "../lib/queues.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, card, facts, figure, forbidden, heading, loaded, notice } from "../parts/basics.js";
import { chart } from "../parts/chart.js";
import { table } from "../parts/table.js";
import { messages } from "./messages.js";
import { purge, sendTest, setFlow } from "./queue-actions.js";

/** The causes that stop a queue until somebody acts. */
const STUCK = ["NoQuorum", "Paused", "Draining", "LimitReached", "NobodyAsks"];
/** Those that a busy queue has between any two deliveries. */
const PASSING = ["NobodyAsks", "NothingReady", "Next"];
const CAUSES_MAX = 6;

/** @param {string} queue */
export function queueView(queue) {
  const whole = queue.match(/^(.+)#\d+$/)?.[1];
  /** @type {[string, string][]} */
  const trail = whole
    ? [
        ["Queues", "#/queues"],
        [whole, href(["queues", whole])],
      ]
    : [["Queues", "#/queues"]];
  if (!may("queue:look", queue)) return [heading(queue, { trail }), h("section.card", forbidden(`queue:look ${queue}`, "this queue"))];
  const shown = live("queue/show", { queue }, { sample });
  const { data } = shown;
  const state = STATE_NAMES.find((name) => name === here().query.state) ?? "ready";
  return [
    heading(queue, {
      trail,
      badges: data && [
        data.flow !== "open" && badge(data.flow, "warning"),
        data.policy?.partitions > 1 && badge(`${data.policy?.partitions} partitions`),
      ],
      actions: data && actions(data),
    }),
    why(queue, shown),
    h(
      "nav.tiles",
      { "aria-label": "Messages by state" },
      STATE_NAMES.map((name) =>
        h(
          "a.tile",
          { class: name, href: href(["queues", queue], { state: name }), "aria-current": name === state && "page" },
          h("span", h("span.dot"), STATES[name]),
          h("strong", data ? count(data[name]) : "–"),
          name === "ready" && !!data?.ready && h("small", `oldest ${age(data.oldest_ready_ms)}`),
        ),
      ),
    ),
    h(
      "div.split",
      h("div.stack", messages(queue, state, data)),
      h(
        "div.stack",
        chart("Traffic", "per second", shown.samples, TRAFFIC, short),
        consumers(queue),
        card("Policy", null, loaded(shown, policy)),
        attributes(data?.profile),
      ),
    ),
  ];
}

/** @param {Queue} now @param {Queue} before @param {number} seconds @returns {Figures} */
const sample = (now, before, seconds) => ({
  sent: rate(now.sent, before.sent, seconds),
  acknowledged: rate(now.acknowledged, before.acknowledged, seconds),
  failed: rate(now.failed, before.failed, seconds),
});

/** @param {Queue} data */
function actions(data) {
  const { queue, flow } = data;
  return [
    may("queue:send", queue) && button("Send a test message", "send", () => sendTest(queue)),
    may("queue:manage", queue) && [
      flow === "open"
        ? button("Pause", "pause", () => setFlow(queue, "paused"))
        : button("Resume", "play", () => setFlow(queue, "open"), "primary"),
      button("Purge", "remove", () => purge(data), "danger"),
    ],
  ];
}

/** @param {string} queue @param {Live<Queue>} shown */
function why(queue, { data, samples }) {
  const keepsUp = !!samples.at(-1)?.figures.acknowledged && (data?.oldest_ready_ms ?? 0) < WAIT_MS_MIN;
  return loaded(
    live("queue/explain", { queue }),
    (explained) => {
      // The dead messages have their own tile.
      const causes = explained.causes.filter(({ name }) => name !== "DeadMessages");
      if (keepsUp && causes.every(({ name }) => PASSING.includes(name))) return notice("good", "The consumers keep up with this queue.");
      const told = causes.slice(0, CAUSES_MAX).map((cause) => (cause.queue === queue ? "" : `${cause.queue}: `) + sentence(cause.sentence));
      const tone = causes.some((cause) => STUCK.includes(cause.name)) ? "warning" : "info";
      return notice(tone, told[0] ?? "Nothing holds this queue up.", " ", h("span.muted", told.slice(1).join(" ")));
    },
    1,
  );
}

/** @param {string} queue */
function consumers(queue) {
  return card(
    "Consumers",
    null,
    loaded(
      live("queue/consumers", { queue }),
      ({ items, more }) => {
        if (items.length === 0) return h("p.remark", "Nobody holds a message or waits for one.");
        return [
          table(
            "Consumers",
            [
              { title: "Name", class: "main fills", cell: ({ consumer }) => consumer || h("span.muted", "without a name") },
              { title: "Holds", class: "number", cell: (line) => figure(line.in_flight) },
              { title: "Asks", class: "number", cell: (line) => figure(line.waiting) },
            ],
            items,
            (line) => line.consumer,
          ),
          more && h("p.remark", "There are more."),
        ];
      },
      1,
    ),
  );
}

/** @param {Profile} [profile] */
function attributes(profile) {
  const all = Object.entries(profile?.attributes ?? {});
  return all.length > 0 && card("Attributes", null, facts(all.map(([name, value]) => [visible(name), visible(value) || "–"])));
}

/** @param {Record<string, any>} rule */
function backOff({ fixed_ms, linear, exponential }) {
  if (linear) return `${duration(linear.step_ms)} longer each time, up to ${duration(linear.max_ms)}`;
  if (exponential) return `doubles from ${duration(exponential.first_ms)} to ${duration(exponential.max_ms)}`;
  return fixed_ms ? duration(fixed_ms) : "none";
}

/**
 * Writes the settings that are objects.
 * @type {Record<string, (value: any) => string>}
 */
const WRITERS = {
  back_off: backOff,
  rate: (rate) => `${count(rate.count)} in ${duration(rate.per_ms)}`,
  weights: (weights) =>
    Object.entries(weights)
      .map(([tenant, weight]) => `${visible(tenant)} × ${weight}`)
      .join(", "),
};

/** The defaults that matter to every queue. A node leaves them out. */
const DEFAULTS = { max_deliveries: "no limit", back_off: {}, visibility_ms: 30_000 };

/**
 * The title and the text of a setting. The unit of a number is in its name, so a new setting needs no code here.
 * @param {string} name
 * @param {unknown} value
 * @returns {[string, string]}
 */
function setting(name, value) {
  const words = name.split("_");
  const title = words.filter((word) => word !== "ms").join(" ");
  const number = words.includes("ms") ? duration : words.includes("bytes") ? bytes : count;
  /** @type {Record<string, (value: any) => string>} */
  const byType = { number, boolean: (flag) => (flag ? "yes" : ""), string: (word) => word.replaceAll("_", " ") };
  return [title.charAt(0).toUpperCase() + title.slice(1), (WRITERS[name] ?? byType[typeof value] ?? JSON.stringify)(value)];
}

/** @param {Queue} data */
function policy({ declared, policy, limits, profile }) {
  return [
    facts([
      ...Object.entries({ ...DEFAULTS, ...policy, ...limits }).map(([name, value]) => setting(name, value)),
      ["Dead-letter queue", profile?.dead_to && h("a", { href: href(["queues", profile.dead_to]) }, visible(profile.dead_to))],
    ]),
    !declared && h("p.remark", "The queue is not declared, so these are the defaults. A message may bring its own."),
  ];
}
