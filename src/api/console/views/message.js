// One message: its state and why, its body, its attempts and its traceback.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, count, sentence } from "../lib/format.js";
import { live, since } from "../lib/live.js";
import { REASONS, STATES } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, card, facts, forbidden, heading, loaded, moment, notice } from "../parts/basics.js";
import { block, show } from "../parts/data.js";
import { jobButtons } from "./queue-actions.js";

/**
 * The state of the message of a job that is in its queue.
 * @type {Record<string, State | undefined>}
 */
const STATE_OF_JOB = { waiting: "ready", delayed: "delayed", running: "in_flight", dead: "dead" };

/**
 * A job's state has no body, so a peek brings that once. It stays when the job leaves.
 * @param {string} queue
 * @param {number} id
 * @param {Job | undefined} before
 */
async function load(queue, id, before) {
  const mayPeek = may("queue:take", queue);
  const job = await call("queue/state", { queue, job: { id } });
  const state = STATE_OF_JOB[job.state];
  if (before?.content || !state || !mayPeek) return Object.assign(job, { content: before?.content });
  const { messages } = await call("queue/peek", { queue, state, after: `0.${id - 1}`, count_max: 1 });
  return Object.assign(job, { content: messages.find((message) => message.id === id) });
}

/** @param {string} queue @param {number} id */
export function messageView(queue, id) {
  const shown = live("queue/state", { queue, id }, { load: (before) => load(queue, id, before) });
  const word = shown.data?.state;
  const state = STATE_OF_JOB[word ?? ""];
  return [
    heading(`Message ${id}`, {
      trail: [
        ["Queues", "#/queues"],
        [queue, href(["queues", queue], { state })],
      ],
      badges: word && (state ? badge(STATES[state], state) : badge(word, word === "done" ? "good" : "")),
      actions: state && jobButtons(queue, id, state, ""),
    }),
    loaded(
      shown,
      (job) => [
        why(job),
        h(
          "div.split",
          h(
            "div.stack",
            job.traceback && card("Traceback", null, block(job.traceback)),
            job.content
              ? data("Body", job.content.body)
              : !may("queue:take", queue) && card("Body", null, forbidden(`queue:take ${queue}`, "bodies")),
            job.progress && data("Progress", job.progress),
            job.result && data("Result", job.result),
            !!job.message?.history.length && attempts(job.message),
          ),
          h("div.stack", card("Details", null, details(queue, job, since(shown))), job.content && headers(job.content)),
        ),
      ],
      6,
    ),
  ];
}

/** @param {string} title @param {Data} content */
export const data = (title, content) => card(title, show(content).kind, show(content).block);

/** @param {Content} content */
export function headers(content) {
  const rows = Object.entries(content.headers);
  return card(
    "Headers",
    null,
    rows.length ? facts(rows.map(([name, value]) => [name, h("code", value)])) : h("p.remark", "The message has none."),
  );
}

/** @param {Job} job */
function why({ state, summary, message }) {
  const dead = message?.dead;
  if (dead) return notice("bad", REASONS[dead.reason] ?? dead.reason, dead.note && h("p", h("code", dead.note)));
  if (state === "gone") return notice("info", "The message is not in its queue. ", "It was acknowledged or removed, or it never existed.");
  return notice(state === "done" ? "good" : "info", sentence(summary));
}

/** @param {string} queue @param {Job} job @param {number} passedMs */
function details(queue, { state, message, content, unique, join }, passedMs) {
  return facts([
    ["Queue", h("a", { href: href(["queues", queue]) }, queue)],
    ["Age", message && age(message.age_ms + passedMs)],
    ["Died", message?.dead && moment(message.dead.since_ms)],
    [state === "running" ? "Times out in" : "Due in", message?.due_in_ms && age(message.due_in_ms - passedMs)],
    ["Attempts", message?.deliveries],
    ["Consumer", message?.consumer],
    ["Priority", content?.priority],
    ["Key", content?.key],
    ["Tenant", content?.tenant],
    ["Unique key", unique],
    ["Members", join && `${count(join.done)} of ${count(join.members)} done, ${count(join.dead)} dead`],
  ]);
}

/** @param {Course} message */
function attempts({ history }) {
  return card(
    "Failed attempts",
    "newest first",
    h(
      "ol.attempts",
      [...history]
        .reverse()
        .map(({ end, reason, consumer, ended_ms }) =>
          h(
            "li",
            h(
              "div",
              h("strong", end === "timed_out" ? "Timed out" : "Returned"),
              consumer && h("span.muted", ` · ${consumer}`),
              moment(ended_ms),
            ),
            reason && h("code", reason),
          ),
        ),
    ),
  );
}
