// What an operator does to a queue or to one message. Whatever destroys asks first.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { counted } from "../lib/format.js";
import { isGivenUp, jobName } from "../lib/jobs.js";
import { live } from "../lib/live.js";
import { partitionName } from "../lib/queues.js";
import { may } from "../lib/session.js";
import { button, notice } from "../parts/basics.js";
import { parsed } from "../parts/data.js";
import { act, ask, askAfter, field } from "../parts/dialog.js";
import { givenUpWarning } from "../parts/jobs.js";
import { CHILDREN_TOO, halfDoneWarning } from "./changes.js";
import { openWaits } from "./steps.js";

/** @param {string} [queue] Without it, the user names one. */
export function sendTest(queue) {
  ask(
    {
      title: queue ? `Send a test message to ${queue}` : "Send a test message",
      text: "Consumers get it like any other message.",
      fields: [
        !queue && field("Queue", h("input", { name: "queue", required: true, spellcheck: "false", autocapitalize: "off" })),
        field("Body", h("textarea", { name: "body", rows: 6, spellcheck: "false" }, '{"test": true}')),
        field("Delay in seconds", h("input", { name: "delay", type: "number", min: 0, placeholder: "None" })),
      ],
      verb: "Send",
    },
    async (values) => {
      const name = queue ?? values.queue;
      const sent = await call("queue/send", {
        queue: name,
        body: { text: values.body },
        delay_ms: Number(values.delay) * 1_000 || undefined,
      });
      return `Sent message ${sent.id} to ${partitionName(name, sent.partition)}.`;
    },
  );
}

/** @param {Queue} shown @param {"open" | "paused"} flow */
export function setFlow({ queue, kind }, flow) {
  const change = async () => {
    const { warning } = await call("queue/set-flow", { queue, flow });
    return { text: flow === "open" ? `Resumed ${queue}.` : `Paused ${queue}.`, warning };
  };
  if (flow === "open") act(change);
  else
    ask(
      {
        title: `Pause ${queue}?`,
        text: `${kind === "topic" ? "Its queues" : "Consumers"} get no further messages until you resume it. It still accepts new ones.`,
        verb: "Pause",
      },
      change,
    );
}

/** @param {string} queue @param {number} id @param {Job} job */
export function signalButton(queue, id, job) {
  if (!may("queue:send", queue) || !(job.steps?.length || job.content?.task)) return null;
  if (may("queue:look", queue) && live("queue/show", { queue }, { everyMs: 15_000 }).data?.kind === "topic") return null;
  const awaited = openWaits(job).filter(({ kind }) => kind === "wait");
  const nameProps = { name: "name", required: true, list: "signals", spellcheck: "false", autocapitalize: "off" };
  const question = {
    title: `Send a signal to job ${id}`,
    text: "The job gets the value at its wait with this name, now or later. Only the first signal of a name counts.",
    fields: [
      field("Name", h("input", { ...nameProps, value: awaited.at(-1)?.name })),
      h(
        "datalist",
        { id: "signals" },
        awaited.map(({ name }) => h("option", { value: name })),
      ),
      field("Value as JSON", h("textarea", { name: "value", rows: 3, spellcheck: "false", placeholder: "null" })),
    ],
    verb: "Send",
  };
  const send = async (/** @type {Record<string, string>} */ { name, value }) => {
    const text = value.trim() || "null";
    if (parsed(text) === undefined) throw new Error('the value is not JSON: put a text in double quotes, as in "Ann"');
    const { duplicate, late } = await call("queue/signal", { queue, job: { id }, name, value: { text } });
    if (duplicate || late) throw new Error(`the signal has no effect: ${late ? "its wait has timed out" : "the job has one of this name"}`);
    return `Sent the signal '${name}' to job ${id}.`;
  };
  return button("Send signal", "send", () => ask(question, send));
}

/**
 * Names the first of some steps.
 * @param {Step[]} steps
 */
const named = ([first, ...others]) => `'${first.name}'${others.length > 0 ? ` and ${others.length} more` : ""}`;

/**
 * Asks first if the job waits in its steps, because running it now ends its sleeps for good, and none of its other waits. Also asks if its
 * caller has given it up.
 * @param {string} queue
 * @param {{ id: number, task?: string }} job
 * @param {State} state
 */
async function runNow(queue, job, state) {
  const { id } = job;
  const request = { queue, job: { id } };
  const run = (/** @type {string} */ outcome) => call("queue/run", request).then(() => `${jobName(job)} ${outcome}.`);
  // The page may be seconds old, and a job that it shows as retrying may have died and been given up since.
  const givenUp = await isGivenUp({ queue, id });
  if (givenUp !== false) {
    const fields = givenUpWarning(
      givenUp ? "Its caller has given this job up." : "The console cannot tell whether a caller has given this job up.",
    );
    ask({ title: `Retry job ${id} of ${queue}?`, text: "It becomes ready.", fields, verb: "Retry anyway", destroys: true }, () =>
      run("is ready"),
    );
    return "";
  }
  const waits = state === "scheduled" ? openWaits(await call("queue/state", request)) : [];
  if (waits.length === 0) return run("is ready");
  const sleeps = waits.filter(({ kind }) => kind === "sleep");
  const others = waits.filter(({ kind }) => kind !== "sleep");
  const endsSleep = sleeps.length > 0;
  const text = [
    endsSleep ? `This ends its sleep ${named(sleeps)} early, so the steps after it run now.` : "The job will run and then wait again.",
    others.length > 0 && ` This does not end its wait in ${named(others)}, which needs a signal or the end of a called job.`,
  ];
  const question = { title: `Run job ${id} now?`, text, verb: endsSleep ? "End the sleep" : "Run it anyway", destroys: endsSleep };
  ask(question, () => run(endsSleep ? "no longer sleeps" : "will run and then wait again"));
  return "";
}

/** @param {Descendants | undefined} below */
function descendantsWarning(below) {
  if (!below || (below.count === 0 && below.at_least))
    return notice("warning", "The console cannot tell how many other jobs this stops. ", h("span.muted", CHILDREN_TOO));
  if (below.count === 0) return null;
  const title = `This also stops ${below.at_least ? "at least " : ""}${counted(below.count, "job")} below it. `;
  return notice("warning", title, h("span.muted", "Its unfinished and dead descendants are cancelled. Detached ones go on."));
}

/**
 * @param {string} queue
 * @param {{ id: number, task?: string }} job
 * @param {State} state
 * @param {string} kind As for `button`; empty in a heading.
 */
export function jobButtons(queue, job, state, kind) {
  if (!may("queue:manage", queue)) return null;
  const { id } = job;
  const noun = job.task ? "job" : "message";
  const isDead = state === "dead";
  const runVerb = isDead ? "Retry" : "Run now";
  const removeVerb = isDead ? "Delete" : "Cancel";
  const ready = () => act(() => runNow(queue, job, state));
  const title = `${removeVerb} ${noun} ${id} of ${queue}?`;
  const cancel = () => askAfter(title, () => Promise.all([call("queue/state", { queue, job: { id } }), countBelow()]), askToCancel);
  // A job can be cancelled although its descendants cannot be counted.
  const countBelow = () => call("queue/descendants", { queue, id }).catch(() => undefined);
  const askToCancel = (/** @type {[Job, Descendants | undefined]} */ [{ steps }, below]) =>
    ask(
      {
        title,
        fields: [descendantsWarning(below), halfDoneWarning(steps?.length ? 1 : 0)],
        text: `This removes the ${noun} for good.${state === "in_flight" ? " Its consumer can no longer acknowledge it." : ""}`,
        verb: `${removeVerb} the ${noun}`,
        destroys: true,
      },
      async () => {
        if (isDead) {
          // Somebody may have retried the job while the user read the question, and a cancel would remove it in any state.
          const current = await call("queue/state", { queue, job: { id } });
          if (current.state !== "dead") throw new Error(`the ${noun} has changed: it is no longer dead, and stays`);
        }
        await call("queue/cancel", { queue, job: { id } });
        return `Removed ${noun} ${id}.`;
      },
    );
  // In a table, each row has these buttons, so a screen reader needs the id.
  const label = (/** @type {string} */ verb) => (kind ? `${verb}: ${noun} ${id}` : undefined);
  return [
    state !== "ready" && state !== "in_flight" && button(runVerb, isDead ? "retry" : "play", ready, kind || "primary", label(runVerb)),
    button(removeVerb, isDead ? "remove" : "cancel", cancel, `${kind} danger`, label(removeVerb)),
  ];
}
