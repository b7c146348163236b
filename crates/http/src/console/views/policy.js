// The policy and the limits of a queue, and the form that changes them.
//
// `SETTINGS` lists each setting with its `Kind`, which shows its value, writes it into the form and reads it back. Only the settings whose
// texts the user has changed are sent. If they would remove messages, a second question comes first.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, counted, duration, visible } from "../lib/format.js";
import { wholeName } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { button, card, facts, loaded } from "../parts/basics.js";
import { ask, field } from "../parts/dialog.js";
import { CHILDREN_TOO } from "./changes.js";

/**
 * How a setting is shown, and how a form has it: as one text for each control.
 * @typedef {object} Kind
 * @property {(value: any) => Child} show
 * @property {(value: any) => string[]} write Gets undefined for a setting that the queue lacks.
 * @property {(texts: string[], before: any) => unknown} read Empty texts stand for the default. Only `WEIGHTS` uses `before`.
 * @property {(props: Props[], texts: string[]) => Tree} [control] By default one line of text.
 */

/**
 * A number with a unit, such as "90 s". The form has the largest unit that leaves it exact.
 * @param {(number: number) => string} show
 * @param {Record<string, number>} units The largest first.
 * @param {string} example
 * @returns {Kind}
 */
const amount = (show, units, example) => ({
  show,
  write(value) {
    const [unit, size] = Object.entries(units).find(([, size]) => value % size === 0) ?? ["", 1];
    return [value ? `${value / size} ${unit}`.trim() : ""];
  },
  read([text]) {
    const [, number, unit] = text.toLowerCase().match(/^\s*(\d+(?:\.\d+)?)\s*([a-z]*)\s*$/) ?? [];
    const size = Object.entries(units).find(([name]) => name.toLowerCase() === unit)?.[1];
    if (/^\s*0?\s*$/.test(text)) return 0;
    if (!size) throw new Error(`“${text}” is not like “${example}”`);
    return Math.round(Number(number) * size);
  },
});
const COUNT = amount(count, { "": 1 }, "100");
const TIME = amount(duration, { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1_000, ms: 1 }, "30 s”, “5 min” or “2 h");
const SIZE = amount(bytes, { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 }, "64 MiB");

/** @param {Props} props @param {Record<string, string>} words @param {string} chosen */
const select = (props, words, chosen) =>
  h(
    "select",
    { name: props.name },
    Object.entries(words).map(([value, title]) => h("option", { value, selected: value === chosen }, title)),
  );

/** @param {Record<string, string>} words The default first. @param {(word: string) => unknown} parse @returns {Kind} */
function choice(words, parse = String) {
  const [byDefault] = Object.keys(words);
  return {
    // The card leaves out a choice that has its default.
    show: (value) => String(value) !== byDefault && (words[value] ?? value),
    write: (value) => [String(value ?? byDefault)],
    read: ([word]) => parse(word),
    control: ([props], [chosen]) => select(props, words, chosen),
  };
}

/** @param {string} word Stands before the input. @param {Props} props @param {string} label @param {string} placeholder */
const part = (word, props, label, placeholder) => h("span.parts", word, h("input", { ...props, "aria-label": label, placeholder }));

/** @type {Kind} */
const BACK_OFF = {
  show({ fixed_ms, linear, exponential }) {
    if (linear) return `${duration(linear.step_ms)} longer each time, up to ${duration(linear.max_ms)}`;
    if (exponential) return `doubles from ${duration(exponential.first_ms)} to ${duration(exponential.max_ms)}`;
    return fixed_ms ? duration(fixed_ms) : "none";
  },
  write: ({ fixed_ms, linear, exponential } = {}) => [
    linear ? "linear" : exponential ? "exponential" : "fixed",
    ...TIME.write(fixed_ms ?? linear?.step_ms ?? exponential?.first_ms),
    ...TIME.write((linear ?? exponential)?.max_ms),
    ...COUNT.write(exponential?.jitter_percent),
  ],
  read([growth, first, longest, jitter]) {
    const first_ms = TIME.read([first], 0);
    if (growth === "fixed") return { fixed_ms: first_ms };
    const max_ms = TIME.read([longest], 0);
    if (!first_ms || !max_ms) throw new Error("a wait that grows needs a first and a longest one");
    return growth === "linear"
      ? { linear: { step_ms: first_ms, max_ms } }
      : { exponential: { first_ms, max_ms, jitter_percent: COUNT.read([jitter], 0) } };
  },
  control: ([growth, first, longest, jitter], [chosen]) =>
    h(
      "span.parts.back-off",
      select(growth, { fixed: "Fixed", linear: "Linear", exponential: "Doubling" }, chosen),
      part("wait", first, "First wait", "none"),
      part("up to", longest, "Longest wait", ""),
      part("jitter %", jitter, "Jitter in percent", "0"),
    ),
};

/** @type {Kind} */
const RATE = {
  show: (rate) => `${count(rate.count)} in ${duration(rate.per_ms)}`,
  write: (rate) => [...COUNT.write(rate?.count), ...TIME.write(rate?.per_ms)],
  read: ([number, period]) => ({ count: COUNT.read([number], 0), per_ms: TIME.read([period], 0) || undefined }),
  control: ([number, period]) => h("span.parts", h("input", number), part("in", period, "Period", "1 s")),
};

/** @type {Kind} */
const WEIGHTS = {
  show: (weights) =>
    Object.entries(weights)
      .map(([tenant, weight]) => `${visible(tenant)} × ${weight}`)
      .join(", "),
  write: (weights = {}) => [
    Object.entries(weights)
      .map((pair) => pair.join(" = "))
      .join("\n"),
  ],
  read([text], before = {}) {
    const pair = (/** @type {string} */ line) => {
      const [, tenant, weight] = line.match(/^(.*?) ?= *(\d+)\s*$/) ?? [];
      if (!weight) throw new Error(`“${line}” is not like “tenant = 3”`);
      return [tenant, Number(weight)];
    };
    // A tenant that a request does not name would keep its weight, so one whose line is deleted gets the default of 1.
    const defaults = Object.keys(before).map((tenant) => [tenant, 1]);
    const entered = text.split("\n").filter(Boolean).map(pair);
    const all = Object.fromEntries([...defaults, ...entered]);
    return Object.fromEntries(Object.entries(all).filter(([tenant, weight]) => weight !== before[tenant]));
  },
  control: ([{ name }], [text]) => h("textarea", { name, rows: 2, spellcheck: "false", placeholder: "tenant = 3" }, text),
};

/** @type {Kind} */
const QUEUE = {
  show: (name) => h("a", { href: href(["queues", name]) }, visible(name)),
  write: (name = "") => [name],
  read: ([name]) => name,
};

const ALL_ENDS = ["dead", "cancelled", "done"];

/** @type {Kind} */
const ENDS = {
  show: (ends) => ends.join(", "),
  write: (ends = []) => [ends.join(", ")],
  read([text]) {
    const ends = text.toLowerCase().match(/[^\s,]+/g) ?? ALL_ENDS;
    const unknown = ends.find((end) => !ALL_ENDS.includes(end));
    if (unknown) throw new Error(`“${unknown}” is none of ${ALL_ENDS.join(", ")}`);
    return [...new Set(ends)];
  },
};

/** @type {[name: string, title: string, kind: Kind, byDefault?: string][]} */
const SETTINGS = [
  ["max_deliveries", "Attempts", COUNT, "no limit"],
  ["visibility_ms", "Visibility timeout", TIME, "30 s"],
  ["back_off", "Back-off", BACK_OFF],
  ["dead_to", "Dead-letter queue", QUEUE, "none"],
  ["dead_ms_max", "Dead messages go after", TIME, "never"],
  ["events_to", "Ends of jobs go to", QUEUE, "no topic"],
  ["events", "Published ends", ENDS, ALL_ENDS.join(", ")],
  ["rate", "Rate of deliveries", RATE, "no limit"],
  ["burst", "Burst after an idle time", COUNT, "1"],
  ["in_flight_max", "Most in flight", COUNT, "no limit"],
  ["limit_by", "Rate and most in flight hold for", choice({ queue: "the whole queue", key: "each key", tenant: "each tenant" })],
  ["key_in_flight_max", "Most in flight of one key", COUNT, "1"],
  ["messages_max", "Most messages", COUNT, "no limit"],
  ["bytes_max", "Most bytes", SIZE, "no limit"],
  ["overflow", "A full queue", choice({ reject: "rejects the new message", drop_oldest: "drops its oldest" })],
  ["dedup_window_ms", "Deduplication window", TIME, "5 min"],
  ["age_ms_max", "Ready messages expire after", TIME, "never"],
  ["expired", "Expired messages", choice({ drop: "are dropped", bury: "become dead" })],
  ["ageing_ms", "Priority rises every", TIME, "never"],
  ["fair", "Tenants take turns", choice({ false: "no", true: "yes" }, (word) => word === "true")],
  ["weights", "Weights of tenants", WEIGHTS],
];

/** A topic refuses all other settings. */
const OF_TOPICS = ["messages_max", "bytes_max", "age_ms_max", "overflow", "dedup_window_ms"];

/** @param {Queue} shown */
const settingsFor = ({ kind }) => SETTINGS.filter(([name]) => kind !== "topic" || OF_TOPICS.includes(name));

/**
 * The defaults that the card shows although a node leaves them out of its answer, because they matter to every queue.
 * @type {Record<string, string>}
 */
const USUAL = {
  max_deliveries: "no limit, unless a message brings one",
  visibility_ms: "30 s",
  back_off: "none, unless a message brings one",
};

/** @param {Queue} shown @returns {Record<string, any>} */
const settingsOf = ({ policy, limits, profile }) => ({
  ...policy,
  ...limits,
  dead_to: profile?.dead_to,
  events_to: profile?.events_to,
  events: profile?.events_to && profile.events,
});

/**
 * A sentence for each way in which the changes remove messages that the queue has now.
 * @param {Queue} shown
 * @param {Record<string, any>} changes
 */
function lossesOf(shown, changes) {
  const { age_ms_max, expired, dead_ms_max, overflow, messages_max, bytes_max } = Object.assign(settingsOf(shown), changes);
  const changesAny = (/** @type {string[]} */ ...names) => names.some((name) => name in changes);
  const losses = [];

  const dropsExpired = changesAny("age_ms_max", "expired") && expired !== "bury" && age_ms_max > 0;
  if (dropsExpired && shown.oldest_ready_ms >= age_ms_max) {
    losses.push(`Of ${counted(shown.ready, "ready message")}, those older than ${duration(age_ms_max)} expire at once.`);
  }
  if (changesAny("dead_ms_max") && dead_ms_max > 0 && shown.dead > 0) {
    losses.push(`Of ${counted(shown.dead, "dead message")}, those that died more than ${duration(dead_ms_max)} ago go at once.`);
  }

  const dropsOldest = changesAny("overflow", "messages_max", "bytes_max") && overflow === "drop_oldest";
  const total = shown.ready + shown.in_flight + shown.delayed + shown.dead;
  const all = counted(total, "message");
  if (dropsOldest && messages_max > 0 && total >= messages_max) {
    losses.push(`The next message drops the oldest ${count(total - messages_max + 1)} of its ${all}.`);
  }
  if (dropsOldest && bytes_max > 0 && shown.bytes >= bytes_max) {
    losses.push(`The next message drops the oldest of its ${all}, until ${bytes(shown.bytes)} are down to ${bytes(bytes_max)}.`);
  }
  return losses;
}

/** @param {string} queue @param {Record<string, any>} settings */
async function amend(queue, settings) {
  await call("queue/amend", { queue, settings });
  const { dead_to } = settings;
  const target = dead_to && may("queue:look", dead_to) && (await call("queue/show", { queue: dead_to }).catch(() => undefined));
  const warning = target?.declared === false ? ` Dead messages stay here until ${dead_to} is declared.` : "";
  return `Changed ${counted(Object.keys(settings).length, "setting")} of ${queue}.${warning}`;
}

/** @param {Queue} shown */
function edit(shown) {
  const { queue, declared } = shown;
  const before = settingsOf(shown);
  const fields = settingsFor(shown).map(([name, title, { write, control }, placeholder]) => {
    const texts = write(before[name]);
    const props = texts.map((value, index) => ({ name: `${name} ${index}`, value, placeholder, autocomplete: "off", spellcheck: "false" }));
    return field(title, control?.(props, texts) ?? h("input", props[0]));
  });
  ask(
    {
      title: `Change the policy of ${queue}`,
      text: `Only what you change is sent, and an empty field means the default.${declared ? "" : " This declares the queue."}`,
      fields: h("div.settings", fields),
      verb: "Save",
    },
    async (values) => {
      const changes = settingsFor(shown).flatMap(([name, title, { write, read }]) => {
        const old = write(before[name]);
        const texts = old.map((_, index) => values[`${name} ${index}`]);
        try {
          return texts.every((text, index) => text === old[index]) ? [] : [[name, read(texts, before[name])]];
        } catch (error) {
          throw new Error(`${title}: ${/** @type {Error} */ (error).message}`);
        }
      });
      if (changes.length === 0) return "Nothing has changed.";
      const settings = Object.fromEntries(changes);
      const losses = lossesOf(await call("queue/show", { queue }), settings);
      if (losses.length === 0) return amend(queue, settings);
      const text = `${losses.join(" ")} They are gone for good, and the rule holds for later messages too. ${CHILDREN_TOO}`;
      ask({ title: `Lose messages of ${queue}?`, text, verb: "Save and lose them", destroys: true }, () => amend(queue, settings));
      return "";
    },
  );
}

/** @param {Live<Queue>} state */
export function policy(state) {
  const { data } = state;
  // Partitions share the policy of their queue.
  const mayEdit = data && may("queue:manage", data.queue) && wholeName(data.queue) === data.queue;
  return card(
    "Policy",
    mayEdit && button("Change", "edit", () => edit(data), "small", "Change the policy"),
    loaded(state, (shown) => {
      const values = settingsOf(shown);
      return [
        facts(settingsFor(shown).map(([name, title, { show }]) => [title, values[name] === undefined ? USUAL[name] : show(values[name])])),
        !shown.declared && h("p.remark", "The queue is not declared, so these are the defaults."),
        shown.kind === "topic" && h("p.remark", "Attempts, rates and dead letters are settings of each subscribed queue."),
        !!values.max_deliveries && h("p.remark", "A message may bring its own limit of attempts."),
      ];
    }),
  );
}
