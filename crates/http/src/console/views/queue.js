// One queue: what fails and why it waits, its messages, its traffic and its consumers.
//
// From the top, the view has notices, a tile for each state, and two columns. The tiles are tabs: the left column has the messages of the
// chosen one, or those of a search.

import { HOUR_MS, perSecond } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, count, sentence, short, visible } from "../lib/format.js";
import { startedAtMs, live } from "../lib/live.js";
import { canRetry, countOf, STATE_NAMES, STATES, TRAFFIC, WAIT_MS_MIN, wholeName } from "../lib/queues.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, button, card, facts, figure, forbidden, heading, loaded, notice, sinceWhen } from "../parts/basics.js";
import { chart, spans } from "../parts/chart.js";
import { table } from "../parts/table.js";
import { causesCard, waitingInSteps, waitsCard } from "./causes.js";
import { purge } from "./changes.js";
import { lastMove, sourcesNotice, sourcesOf } from "./dead-letters.js";
import { finished } from "./finished.js";
import { lossesOf, lossNotices } from "./losses.js";
import { messages, searchField } from "./messages.js";
import { policy } from "./policy.js";
import { sendTest, setFlow } from "./queue-actions.js";
import { publish } from "./topics.js";

/** The causes that stop a queue until somebody acts. */
const STUCK = ["NoQuorum", "Paused", "Draining", "LimitReached", "NobodyAsks"];
/** The causes that a busy queue has between any two deliveries. */
const USUAL = ["NobodyAsks", "NothingReady", "Next", "Retrying"];
/** The causes that have a tile or a notice of their own. */
const SHOWN_ELSEWHERE = ["DeadMessages", "Failing", "Looping", "Loss"];
const CAUSES_MAX = 6;
/**
 * The list that has each kind of feed.
 * @type {Record<string, string>}
 */
const FEED_LISTS = { topic: "topics", dead_letters: "queues", move: "queues" };

/** @param {string} queue */
export function queueView(queue) {
  const whole = wholeName(queue);
  /** @type {[string, string][]} */
  const trail = [["Queues", "#/queues"]];
  if (whole !== queue) trail.push([whole, href(["queues", whole])]);
  if (!may("queue:look", queue)) return [heading(queue, { trail }), h("section.card", forbidden(`queue:look ${queue}`, "this queue"))];
  const shown = live("queue/show", { queue });
  const { data } = shown;
  const lastHour = live("queue/traffic", { queue }, { everyMs: 5_000 });
  const series = traffic(lastHour.data);
  const sources = (may("queue:look", whole) && sourcesOf(queue).data?.queues) || [];
  const isTopic = data?.kind === "topic";
  const { query } = here();
  const showsFinished = query.state === "finished";
  const state = showsFinished ? undefined : (STATE_NAMES.find((name) => name === query.state) ?? "ready");
  const isSearch = !!query.find;
  const searchesAllStates = isSearch && !query.only;
  // The ready messages of a dead-letter queue have failed elsewhere.
  const hasFailed = state && (canRetry(state) || (state === "ready" && sources.length > 0));
  return [
    heading(queue, {
      trail,
      badges: data && [
        isTopic && badge("topic"),
        data.flow !== "open" && badge(data.flow, "warning"),
        data.policy?.partitions > 1 && badge(`${data.policy?.partitions} partitions`),
      ],
      actions: data && actions(data, state ?? "ready"),
    }),
    isTopic && notice("info", "This is the backlog of a topic. ", h("a", { href: href(["topics", queue]) }, "Show its subscriptions")),
    failures(shown),
    lossNotices(queue, lossesOf(queue)),
    sources.length > 0 && sourcesNotice(sources),
    explanation(queue, shown, series, sources.length > 0),
    data && lastMove(data),
    tiles(queue, data, lastHour, searchesAllStates ? "" : (state ?? "finished")),
    h(
      "div.split",
      h(
        "div.stack",
        may("queue:take", queue) && searchField(),
        !isSearch && hasFailed && data && countOf(data, state) > 0 && causesCard(queue, state, countOf(data, state)),
        !isSearch && state === "scheduled" && waitsCard(queue),
        isSearch || state ? messages(queue, searchesAllStates ? undefined : state, data, state) : finished(queue),
      ),
      h(
        "div.stack",
        chart("Traffic", ["per second", spans(series)], series, TRAFFIC, short),
        !isTopic && consumers(queue),
        data && feedsCard(data),
        policy(shown),
        attributes(data?.profile),
      ),
    ),
  ];
}

/**
 * The rates of the last hour, with zeros for the periods without traffic, which a node leaves out. The last period is under way, and counts
 * once half of it has passed.
 * @param {QueueTraffic | undefined} lastHour
 * @returns {Series}
 */
function traffic(lastHour) {
  if (!lastHour) return { everyMs: 1, samples: [] };
  const { since_ms, now_ms, every_ms } = lastHour;
  const known = new Map(lastHour.samples.map(({ at_ms, ...counts }) => [at_ms, counts]));
  const samples = [];
  const recordedSinceMs = Math.min(since_ms || now_ms, lastHour.samples[0]?.at_ms ?? now_ms);
  const firstMs = Math.max(recordedSinceMs, now_ms - HOUR_MS);
  for (let atMs = firstMs - (firstMs % every_ms); atMs + every_ms / 2 <= now_ms; atMs += every_ms) {
    const ms = Math.min(every_ms, now_ms - atMs);
    samples.push({ atMs: atMs + ms, figures: perSecond(known.get(atMs) ?? { sent: 0, acknowledged: 0, failed: 0 }, ms) });
  }
  return { everyMs: every_ms, samples };
}

/**
 * `current` names the chosen tile, and is empty for none.
 * @param {string} queue
 * @param {Queue | undefined} data
 * @param {Live<QueueTraffic>} lastHour
 * @param {string} current
 */
function tiles(queue, data, lastHour, current) {
  /** @param {string} name @param {string} title @param {number | undefined} number @param {Child} remark */
  const tile = (name, title, number, remark) =>
    h(
      "a.tile",
      { class: name, href: href(["queues", queue], { state: name, span: here().query.span }), "aria-current": name === current && "page" },
      h("span", h("span.dot"), title),
      h("strong", number === undefined ? "–" : count(number)),
      remark && h("small", remark),
    );
  /** @type {Partial<Record<State, Child>>} */
  const remarks = {
    ready: !!data?.ready && `oldest ${age(data.oldest_ready_ms)}`,
    scheduled: data && countOf(data, "scheduled") > 0 && waitingInSteps(queue),
  };
  const done = lastHour.data?.samples.reduce((sum, sample) => sum + sample.acknowledged, 0);
  return h(
    "nav.tiles.six",
    { "aria-label": "Messages by state" },
    STATE_NAMES.map((name) => tile(name, STATES[name], data && countOf(data, name), remarks[name])),
    tile("finished", "Finished", done, "in the last hour"),
  );
}

/** @param {Queue} data @param {State} state The state that a purge suggests. */
function actions(data, state) {
  const { queue, kind, flow } = data;
  return [
    may("queue:send", queue) &&
      (kind === "topic" ? button("Publish", "send", () => publish(queue)) : button("Send a test message", "send", () => sendTest(queue))),
    may("queue:manage", queue) && [
      flow === "open"
        ? button("Pause", "pause", () => setFlow(data, "paused"))
        : button("Resume", "play", () => setFlow(data, "open"), "primary"),
      button("Purge", "remove", () => purge(data, state), "danger"),
    ],
  ];
}

/** @param {Live<Queue>} shown */
function failures(shown) {
  const { queue = "", failing, looping, policy, profile } = shown.data ?? {};
  const isWhole = policy?.partitions > 1 && wholeName(queue) === queue;
  // The sum of partitions does not tell which one has the message.
  const address = isWhole ? href(["queues", queue], { by: "id", find: String(looping?.id) }) : href(["queues", queue, looping?.id ?? 0]);
  return [
    !!failing &&
      notice(
        "bad",
        ["Most attempts fail, ", sinceWhen(startedAtMs(shown, failing.for_ms)), ". "],
        h("span.muted", `${failing.failed} of the last ${failing.attempts} have failed.`),
        h("p", h("code", failing.reason)),
      ),
    !!looping &&
      notice(
        "bad",
        [h("a", { href: address }, `Message ${looping.id}`), " fails again and again. "],
        h(
          "span.muted",
          `It has no limit of attempts, and has failed ${count(looping.attempts)} times `,
          sinceWhen(startedAtMs(shown, looping.for_ms)),
          ".",
        ),
        h("p", h("code", looping.reason)),
      ),
    !!profile?.trouble && notice("warning", "The dead-letter queue refuses its messages. ", h("span.muted", sentence(profile.trouble))),
  ];
}

/**
 * The notice that says why messages wait, from the causes that the node names.
 * @param {string} queue
 * @param {Live<Queue>} shown
 * @param {Series} series
 * @param {boolean} isDeadLetterQueue Such a queue needs no consumer.
 */
function explanation(queue, shown, { samples }, isDeadLetterQueue) {
  const { data } = shown;
  const fails = !!(data?.failing || data?.looping);
  const keepsUp = samples.slice(-2).some(({ figures }) => figures.acknowledged) && (data?.oldest_ready_ms ?? 0) < WAIT_MS_MIN;
  const explained = live("queue/explain", { queue });
  const shownElsewhere = data?.profile?.moves[0]?.state === "running" ? [...SHOWN_ELSEWHERE, "Moving"] : SHOWN_ELSEWHERE;
  const causes = explained.data?.causes.filter(({ name }) => !shownElsewhere.includes(name)) ?? [];
  const isUsual = causes.every(({ name }) => USUAL.includes(name));
  const lacksConsumers = causes.some(({ name }) => name === "NobodyAsks") && (data?.oldest_ready_ms ?? 0) >= WAIT_MS_MIN;
  const loses = lossesOf(queue).some(({ expected }) => !expected);
  // Beside a notice of failures or losses, "the consumers keep up" would mislead. Only a lack of consumers is worth adding.
  const hasWorseNews = (fails || loses) && !lacksConsumers;
  if (isUsual && (isDeadLetterQueue || hasWorseNews)) return null;
  return loaded(
    explained,
    () => {
      if (keepsUp && isUsual) return notice("good", "The consumers keep up with this queue.");
      const said = causes.slice(0, CAUSES_MAX).map((cause) => (cause.queue === queue ? "" : `${cause.queue}: `) + sentence(cause.sentence));
      const tone = causes.some((cause) => STUCK.includes(cause.name)) ? "warning" : "info";
      const pause = data?.paused_ms !== undefined && ["It has been paused ", sinceWhen(startedAtMs(shown, data.paused_ms)), ". "];
      return notice(tone, said[0] ?? "Nothing holds this queue up.", " ", h("span.muted", pause, said.slice(1).join(" ")));
    },
    1,
  );
}

/** @param {string} queue */
function consumers(queue) {
  return card(
    "Consumers",
    h("a", { href: href(["workers"], { queue: wholeName(queue) }) }, "Show workers"),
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

/** @param {Queue} data */
function feedsCard({ feeds = [], more_feeds, flow }) {
  if (feeds.length === 0) return null;
  /** @param {Feed} feed */
  function source({ kind, name, error }) {
    const title = name ? visible(name) : h("span.muted", "hidden from you");
    const link = name && kind in FEED_LISTS && h("a.row", { href: href([FEED_LISTS[kind], name]) }, title);
    return [
      h("span.named", link || title, badge(kind.replaceAll("_", " "))),
      error && h("small.failure", { title: error }, sentence(error)),
    ];
  }
  return card("Fed by", null, [
    table(
      "Fed by",
      [
        { title: "Source", class: "main fills", cell: source },
        { title: "Waiting", class: "number", cell: (feed) => figure(feed.waiting) },
      ],
      feeds,
      (feed) => `${feed.kind} ${feed.name ?? feeds.indexOf(feed)}`,
    ),
    flow === "draining" && h("p.remark", "Messages wait at their source until the queue is open again."),
    more_feeds && h("p.remark", "There may be more."),
  ]);
}

/** @param {Profile} [profile] */
function attributes(profile) {
  const all = Object.entries(profile?.attributes ?? {});
  return all.length > 0 && card("Attributes", null, facts(all.map(([name, value]) => [visible(name), visible(value) || "–"])));
}
