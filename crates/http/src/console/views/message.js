// One job or message: its state and why, its body, its children, its stream, its steps, its attempts and its traceback.
//
// `queue/state` tells most of that, and a search adds the `content`. If the job has left its queue, the list of the last finished jobs may
// still say how it has `ended`. The history adds its `record`, but the page has to work without one: plain messages usually have none.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { age, count, duration, instant, sentence, visible } from "../lib/format.js";
import { jobHref, jobName, jobRecord } from "../lib/jobs.js";
import { live, msSinceAnswer } from "../lib/live.js";
import { REASONS, STATES, wholeName } from "../lib/queues.js";
import { href } from "../lib/route.js";
import { find } from "../lib/search.js";
import { may } from "../lib/session.js";
import { badge, card, facts, forbidden, heading, loaded, moment, notice, sinceWhen } from "../parts/basics.js";
import { block, show } from "../parts/data.js";
import { completeness, givenUpWarning, outcome } from "../parts/jobs.js";
import { followedStream, streamCard } from "./events.js";
import { endOf, finishedJobs } from "./finished.js";
import { jobButtons, signalButton } from "./queue-actions.js";
import { celeryLink, relativesCard, withheldRemark } from "./record.js";
import { rerunButton, rerunNotice } from "./reruns.js";
import { dueIn, openWaits, steps } from "./steps.js";
import { timelineCard } from "./timeline.js";
import { familyOf, holdupNotice, treeCard } from "./tree.js";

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
  const { messages } = await find({ queue, ids: [id] }, undefined, 1);
  return Object.assign(job, { content: messages.find((message) => message.id === id) ?? before?.content });
}

/** @param {string} queue @param {number} id */
export function messageView(queue, id) {
  const shown = live("queue/state", { queue, id }, { load: (before) => load(queue, id, before) });
  const jobState = shown.data?.state;
  const isRetrying = jobState === "delayed" && shown.data?.content?.state === "retrying";
  // Undefined once the job has left its queue.
  const state = isRetrying ? "retrying" : STATE_OF_JOB[jobState ?? ""];
  const history = shown.data && may("queue:look", queue) ? jobRecord({ queue, id }, `${id} ${queue}`, stageOf(shown.data)) : undefined;
  const record = history?.data?.job;
  // Until the history answers, the page would say of a finished job that it may never have existed.
  const awaitsHistory = !state && history && !history.data && !history.error;
  const ended =
    jobState && !state && !awaitsHistory && !record?.recorded && may("queue:take", queue)
      ? finishedJobs(queue).data?.jobs.find((job) => job.id === id)
      : undefined;
  const looping = state && may("queue:look", queue) ? live("queue/show", { queue }).data?.looping : undefined;
  const stream = shown.data && followedStream({ queue, id });
  const task = shown.data?.content?.task ?? record?.task ?? ended?.task;
  const end = record?.recorded ? record.state : ended && jobState === "gone" ? endOf(ended) : jobState;
  return [
    heading(jobName({ id, task }), {
      about: task && visible(task),
      trail: [
        ["Queues", "#/queues"],
        [queue, href(["queues", queue], { state })],
      ],
      badges: state ? badge(STATES[state], state) : end && !awaitsHistory && outcome(end),
      actions: [
        (!state || state === "dead") && record && rerunButton(record),
        state && shown.data && !shown.data.moved_to && [signalButton(queue, id, shown.data), jobButtons(queue, { id, task }, state, "")],
      ],
    }),
    loaded(
      awaitsHistory ? { ...shown, data: undefined } : shown,
      (job) => [
        looping?.id === id &&
          notice("bad", "It fails again and again. ", h("span.muted", "It has no limit of attempts."), h("p", h("code", looping.reason))),
        !state && record?.recorded ? endNotice(record) : stateNotice(job, ended, history?.data),
        record && rerunNotice(record),
        holdupNotice({ queue, id }, job),
        state && record?.given_up && givenUpWarning("Its caller has given this job up."),
        history?.error && historyTrouble(history.error),
        state &&
          state !== "dead" &&
          job.content?.failure &&
          lastFailure(job.content.failure, state === "retrying" ? {} : job.content.headers),
        h(
          "div.split",
          h("div.stack", contentCards({ queue, id }, job, record?.recorded ? record : undefined, stream, msSinceAnswer(shown))),
          h(
            "div.stack",
            card("Details", null, details(queue, job, ended, record, msSinceAnswer(shown)), record && withheldRemark(record)),
            record && relativesCard(record),
            job.content && headersCard(job.content),
          ),
        ),
      ],
      6,
    ),
  ];
}

/**
 * @param {JobLink} place
 * @param {Job} job
 * @param {JobRecord | undefined} record
 * @param {Live<FollowedStream> | undefined} stream
 * @param {number} passedMs The age of the answer `job`.
 */
function contentCards(place, job, record, stream, passedMs) {
  // The history cuts long texts, so what the queue still has goes first.
  const result = job.result ?? (record?.result && { text: record.result });
  const isInTimeline = record?.attempts.some(({ traceback }) => traceback?.trim() === job.traceback?.trim());
  return [
    job.traceback && !isInTimeline && card("Traceback", null, block(job.traceback)),
    job.progress && dataCard("Progress", job.progress),
    treeCard(place, job, record),
    stream && streamCard(stream),
    record && timelineCard(record, !job.steps?.length),
    bodyCard(place.queue, job, record),
    !!job.steps?.length && steps(place, job, passedMs, familyOf(place, job)?.data),
    result && dataCard("Result", result),
    !record?.attempts.length && !!job.message?.history.length && attempts(job.message),
  ];
}

/** @param {string} queue @param {Job} job @param {JobRecord | undefined} record */
function bodyCard(queue, { content }, record) {
  if (!may("queue:take", queue)) return card("Body", null, forbidden(`queue:take ${queue}`, "bodies"));
  if (content) return dataCard("Body", content.body);
  if (!record) return null;
  const title = record.task ? "Arguments" : "Body";
  return record.arguments ? dataCard(title, { text: record.arguments }) : card(title, null, h("p.remark", "The history has none."));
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

/** @param {JobLink | undefined} target */
const movedTo = (target) => target && h("p", "It has moved to ", h("a", { href: jobHref(target) }, visible(target.queue)), ".");

/** @param {JobRecord} record */
function endNotice({ state, summary, error, moved_to, steps }) {
  // A refunded order is done too, and must not look like one that was shipped.
  const failed = steps.find((step) => step.state === "failed");
  if (state === "done" && failed) return notice("info", sentence(summary), ` It went on after its step '${failed.name}' had failed.`);
  if (state === "done") return notice("good", sentence(summary));
  const tone = state === "failed" || state === "dead" ? "bad" : "info";
  return notice(tone, sentence(summary), error && !summary.includes(error) && h("p", h("code", error)), movedTo(moved_to));
}

/** @param {import("../lib/api.js").ApiError} error */
const historyTrouble = (error) =>
  error.code !== "NoAnswer" && notice("warning", "Its history cannot be read now. ", sentence(error.message));

/** @param {Job} job @param {FinishedJob | undefined} ended @param {JobShown | undefined} history */
function stateNotice({ state, summary, message, moved_to }, ended, history) {
  const dead = message?.dead;
  const moved = movedTo(moved_to);
  if (dead) {
    const limit = dead.reason === "max_deliveries" && h("span.muted", " A message's own limit goes before that of its queue.");
    return notice("bad", `${REASONS[dead.reason] ?? dead.reason}.`, limit, dead.note && h("p", h("code", dead.note)), moved);
  }
  if (state !== "gone") return notice(state === "done" ? "good" : "info", sentence(summary), moved);
  const fate = ended ? "Its details are from the list of the last jobs." : "It was acknowledged or removed, or it never existed.";
  const extent = history && !ended && h("p.muted", "It has no record. ", completeness(history.complete_since_ms));
  return notice(ended && endOf(ended) === "done" ? "good" : "info", "The message is not in its queue. ", moved || [fate, extent]);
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

/**
 * @param {string} queue
 * @param {Job} job
 * @param {FinishedJob | undefined} ended
 * @param {JobRecord | undefined} record
 * @param {number} passedMs
 */
function details(queue, { state, message, content, unique, join }, ended, record, passedMs) {
  const task = content?.task ?? record?.task ?? ended?.task;
  const { sent_ms, ended_ms, schedule } = record ?? {};
  const endedMs = message ? undefined : (ended_ms ?? ended?.ended_ms);
  const stayMs = sent_ms && endedMs ? endedMs - sent_ms : ended?.age_ms;
  const wait = state === "delayed" ? content?.wait : undefined;
  return facts([
    ["Queue", h("a", { href: href(["queues", queue]) }, queue)],
    ["Task", task && record ? h("a", { href: href(["jobs", wholeName(queue), task]) }, visible(task)) : task],
    ["Schedule", schedule && h("a", { href: href(["schedules", queue, schedule]) }, visible(schedule))],
    ["Sent", sent_ms && instant(sent_ms)],
    // The age of a job starts over whenever it wakes.
    wait ? ["Waiting", sinceWhen(wait.since_ms)] : ["Age", message && age(message.age_ms + passedMs)],
    ["Died", message?.dead && moment(message.dead.since_ms)],
    ["Ended", endedMs && moment(endedMs)],
    ["Time in the queue", stayMs !== undefined && duration(stayMs)],
    ["Last attempt ran for", ended?.duration_ms !== undefined && duration(ended.duration_ms)],
    [state === "running" ? "Times out in" : "Due in", message && dueIn({ ...message, wait }, passedMs)],
    ["Attempts", record?.recorded ? record.attempt_count : (message?.deliveries ?? ended?.attempts)],
    ["Consumer", message?.consumer],
    ["Priority", content?.priority],
    ["Key", content?.key ?? record?.key],
    ["Tenant", content?.tenant ?? record?.tenant],
    ["Unique key", unique ?? record?.unique],
    ["Celery id", celeryLink(record?.task_id)],
    ["Trace id", record?.trace_id && h("code", record.trace_id)],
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
              h("strong", end === "timed_out" ? "Timed out" : "Failed"),
              consumer && h("span.muted", ` · ${consumer}`),
              moment(ended_ms),
            ),
            reason && h("code", reason),
          ),
        ),
    ),
  );
}
