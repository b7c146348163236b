// Runs finished jobs again: one from its page, or all that a search finds. Each request sends new jobs, so each asks first.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import { isGivenUp, isUnfinished, jobKey, jobName } from "../lib/jobs.js";
import { may } from "../lib/session.js";
import { button, notice } from "../parts/basics.js";
import { ask, askAfter } from "../parts/dialog.js";
import { givenUpWarning, jobLink } from "../parts/jobs.js";

const WHAT_IS_SENT = "with the same body, tenant, key and priority, and without a delay or a parent";

/**
 * The last answer for each job that this tab has run again, by `jobKey`. The history does not link a job to its copy.
 * @type {Map<string, Rerun>}
 */
const reruns = new Map();

/** @param {string} [queue] Without it, any queue counts. */
const mayRerun = (queue) => may("queue:send", queue) && may("queue:take", queue);

/** @param {JobRecord} job */
export function rerunButton(job) {
  // A job that has moved can only run again from its last queue, to which its page links.
  if (!job.recorded || isUnfinished(job) || job.state === "moved" || !mayRerun(job.queue)) return null;
  const title = `Run ${jobName(job).toLowerCase()} of ${job.queue} again?`;
  const text = `This sends a new one ${WHAT_IS_SENT}. This one stays ${job.state === "dead" ? "dead" : "as it is"}.`;
  /** @param {boolean | undefined} givenUp */
  function question(givenUp = job.given_up) {
    const fields = givenUp && givenUpWarning("Its caller has given this job up.");
    ask({ title, text, fields, verb: givenUp ? "Run again anyway" : "Run again", destroys: givenUp }, () => rerun(job));
  }
  // The record on the page may be older than the caller's decision.
  return button("Run again", "play", () => askAfter(title, () => isGivenUp(job), question));
}

/** @param {JobRecord} job @returns {Promise<Done>} */
async function rerun({ queue, id, task }) {
  const answer = await call("job/rerun", { queue, id });
  reruns.set(jobKey({ queue, id }), answer);
  if (answer.duplicate) return { text: "Nothing was sent.", warning: "another job holds its unique key" };
  return `Sent ${jobName({ id: answer.job.id, task }).toLowerCase()} to ${answer.job.queue}.`;
}

/**
 * Links to the job that "Run again" has sent, or that was in its way.
 * @param {JobLink} place
 */
export function rerunNotice(place) {
  const answer = reruns.get(jobKey(place));
  if (!answer) return null;
  const link = jobLink(answer.job);
  if (answer.duplicate) return notice("warning", "It was not sent again. ", link, " holds its unique key.");
  const doubt = answer.given_up && " Its caller had gone on without it, and may have made up for it, for example with a refund.";
  return notice(doubt ? "warning" : "good", "It was sent again. ", "The new one is ", link, ".", doubt);
}

/** @param {JobFilter} filter */
export function rerunAllButton(filter) {
  if (!mayRerun(filter.queue) || isUnfinished({ state: filter.state ?? "" })) return null;
  const count = () => call("job/rerun-all", filter);
  return button(
    "Run all again",
    "play",
    () => askAfter("Run the found jobs again?", count, (plan) => askToRerunAll(filter, plan)),
    "small",
  );
}

/** @param {Reruns} plan */
const leftOut = ({ given_up, refused, first_refusal }) => [
  given_up > 0 && notice("warning", `Left out: ${counted(given_up, "job")} that a caller has given up.`),
  refused > 0 &&
    notice("warning", `Left out: ${counted(refused, "job")} that cannot run again.`, first_refusal && h("p", sentence(first_refusal))),
];

/** @param {JobFilter} filter @param {Reruns} plan */
function askToRerunAll(filter, plan) {
  const { count } = plan;
  const fields = leftOut(plan);
  if (count === 0) {
    ask({ title: "No job can run again", text: "The search finds no finished job that can be sent once more.", fields }, async () => "");
    return;
  }
  const jobs = counted(count, "job");
  const text = `This covers the finished jobs on all pages of the search, oldest first. Each is sent as a new job ${WHAT_IS_SENT}.`;
  /** @type {Promise<Done> | undefined} */
  let sending;
  // A request that has failed may have sent some of the jobs. So a second click shows its error again, and does not send them twice.
  ask({ title: `Run ${jobs} again?`, text, fields, verb: `Run ${jobs} again`, destroys: true }, () => {
    sending ??= rerunAll(filter, count);
    return sending;
  });
}

/** @param {JobFilter} filter @param {number} count @returns {Promise<Done>} */
async function rerunAll(filter, count) {
  const { sent } = await call("job/rerun-all", { ...filter, confirm: count }).catch((error) => {
    const doubt = error.code === "NoAnswer" ? " Some of the jobs may have been sent." : "";
    throw new Error(`${sentence(error.message)}${doubt} Go back to count them again.`);
  });
  const warning = sent < count ? `left out ${counted(count - sent, "job")} whose unique key another job holds` : undefined;
  return { text: `Sent ${counted(sent, "job")} again.`, warning };
}
