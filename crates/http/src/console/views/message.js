// One message: its state and why, its body, its steps, its attempts and its traceback.
//
// `queue/state` tells most of that, and a search adds the `content`. If the job has left its queue, the list of the last finished jobs may
// still say how it has `ended`.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, count, duration, sentence, visible } from "../lib/format.js";
import { live, msSinceAnswer } from "../lib/live.js";
import { REASONS, STATES } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { find } from "../lib/search.js";
import { may } from "../lib/session.js";
import { badge, card, facts, forbidden, heading, loaded, moment, notice, sinceWhen } from "../parts/basics.js";
import { block, show } from "../parts/data.js";
import { finishedJobs, outcome } from "./finished.js";
import { jobButtons, signalButton } from "./queue-actions.js";
import { dueIn, openWaits, steps } from "./steps.js";

/**
 * The state of the message of a job that is in its queue.
 * @type {Record<string, State | undefined>}
 */
const STATE_OF_JOB = { waiting: "ready", delayed: "scheduled", running: "in_flight", dead: "dead" };

/**
 * A text that changes whenever the job moves on. It has the waits, because a job may go from one to the next without a new attempt.
 * @param {Job} job
 */
const stageOf = (job) => JSON.stringify([job.state, job.message?.deliveries, openWaits(job).map(({ name }) => name)]);

/**
 * A job's state has no body and no last failure, so a search fetches them whenever `stageOf` changes. The page keeps them after the job has
 * left its queue.
 * @param {string} queue
 * @param {number} id
 * @param {Job | undefined} before
 */
async function load(queue, id, before) {
  const mayTake = may("queue:take", queue);
  const job = await call("queue/state", { queue, job: { id } });
  const state = STATE_OF_JOB[job.state];
  const isKnown = before?.content && stageOf(before) === stageOf(job);
  if (isKnown || !state || !mayTake) return Object.assign(job, { content: before?.content });
  const { messages } = await find({ queue, ids: [id] }, undefined, 1, state);
  return Object.assign(job, { content: messages.find((message) => message.id === id) ?? before?.content });
}

/** @param {string} queue @param {number} id */
export function messageView(queue, id) {
  const shown = live("queue/state", { queue, id }, { load: (before) => load(queue, id, before) });
  const jobState = shown.data?.state;
  const isRetrying = jobState === "delayed" && shown.data?.content?.state === "retrying";
  // Undefined once the job has left its queue.
  const state = isRetrying ? "retrying" : STATE_OF_JOB[jobState ?? ""];
  const ended = jobState && !state && may("queue:take", queue) ? finishedJobs(queue).data?.jobs.find((job) => job.id === id) : undefined;
  const looping = state && may("queue:look", queue) ? live("queue/show", { queue }).data?.looping : undefined;
  return [
    heading(`Message ${id}`, {
      trail: [
        ["Queues", "#/queues"],
        [queue, href(["queues", queue], { state })],
      ],
      badges: jobState && (state ? badge(STATES[state], state) : outcome(jobState === "gone" && ended ? ended.outcome : jobState)),
      actions: state && shown.data && !shown.data.moved_to && [signalButton(queue, id, shown.data), jobButtons(queue, id, state, "")],
    }),
    loaded(
      shown,
      (job) => [
        looping?.id === id &&
          notice("bad", "It fails again and again. ", h("span.muted", "It has no limit of attempts."), h("p", h("code", looping.reason))),
        stateNotice(job, ended),
        state &&
          state !== "dead" &&
          job.content?.failure &&
          lastFailure(job.content.failure, state === "retrying" ? {} : job.content.headers),
        h(
          "div.split",
          h("div.stack", contentCards(queue, job, msSinceAnswer(shown))),
          h("div.stack", card("Details", null, details(queue, job, ended, msSinceAnswer(shown))), job.content && headersCard(job.content)),
        ),
      ],
      6,
    ),
  ];
}

/** @param {string} queue @param {Job} job @param {number} passedMs The age of that answer. */
function contentCards(queue, job, passedMs) {
  return [
    job.traceback && card("Traceback", null, block(job.traceback)),
    job.content
      ? dataCard("Body", job.content.body)
      : !may("queue:take", queue) && card("Body", null, forbidden(`queue:take ${queue}`, "bodies")),
    !!job.steps?.length && steps(job.steps, passedMs),
    job.progress && dataCard("Progress", job.progress),
    job.result && dataCard("Result", job.result),
    !!job.message?.history.length && attempts(job.message),
  ];
}

/** @param {string} title @param {Data} content */
export const dataCard = (title, content) => card(title, show(content).kind, show(content).block);

/** @param {Content} content */
export function headersCard(content) {
  const rows = Object.entries(content.headers);
  return card(
    "Headers",
    null,
    rows.length ? facts(rows.map(([name, value]) => [name, h("code", value)])) : h("p.remark", "The message has none."),
  );
}

/** @param {Job} job @param {FinishedJob | undefined} ended */
function stateNotice({ state, summary, message, moved_to }, ended) {
  const dead = message?.dead;
  const moved =
    moved_to && h("p", "It has moved to ", h("a", { href: href(["queues", moved_to.queue, moved_to.id]) }, visible(moved_to.queue)), ".");
  if (dead) {
    const limit = dead.reason === "max_deliveries" && h("span.muted", " A message's own limit goes before that of its queue.");
    return notice("bad", `${REASONS[dead.reason] ?? dead.reason}.`, limit, dead.note && h("p", h("code", dead.note)), moved);
  }
  if (state !== "gone") return notice(state === "done" ? "good" : "info", sentence(summary), moved);
  const fate = ended ? "Its details are from the list of the last jobs." : "It was acknowledged or removed, or it never existed.";
  return notice(ended?.outcome === "done" ? "good" : "info", "The message is not in its queue. ", moved || fate);
}

/** @param {Failure} failure @param {Record<string, string>} headers Those of a dead letter name the message that has died. */
function lastFailure({ reason, at_ms }, headers) {
  // Such as "41@mail".
  const origin = headers["trine:died_of"] ? headers["trine:earlier"] : undefined;
  const [, id, queue] = origin?.match(/^(\d+)@(.+)/) ?? [];
  if (!id) return notice("warning", ["Its last failure", at_ms && [" was ", moment(at_ms)]], h("p", h("code", reason)));
  const link = h("a", { href: href(["queues", queue, id]) }, "attempts and traceback");
  const title = [`It died in ${visible(queue)}`, at_ms && [", and came here ", moment(at_ms)], ". "];
  return notice("warning", title, h("span.muted", "That queue keeps its ", link, "."), h("p", h("code", reason)));
}

/** @param {string} queue @param {Job} job @param {FinishedJob | undefined} ended @param {number} passedMs */
function details(queue, { state, message, content, unique, join }, ended, passedMs) {
  const wait = state === "delayed" ? content?.wait : undefined;
  return facts([
    ["Queue", h("a", { href: href(["queues", queue]) }, queue)],
    ["Task", content?.task ?? ended?.task],
    // The age of a job starts over whenever it wakes.
    wait ? ["Waiting", sinceWhen(wait.since_ms)] : ["Age", message && age(message.age_ms + passedMs)],
    ["Died", message?.dead && moment(message.dead.since_ms)],
    ["Ended", ended && moment(ended.ended_ms)],
    ["Time in the queue", ended && duration(ended.age_ms)],
    ["Last attempt ran for", ended?.duration_ms !== undefined && duration(ended.duration_ms)],
    [state === "running" ? "Times out in" : "Due in", message && dueIn({ ...message, wait }, passedMs)],
    ["Attempts", message?.deliveries ?? ended?.attempts],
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
