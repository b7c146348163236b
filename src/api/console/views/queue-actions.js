// What an operator does to a queue or a message. Whatever destroys asks first.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, counted } from "../lib/format.js";
import { partitionName, REASONS, STATE_NAMES, STATES } from "../lib/queues.js";
import { here } from "../lib/route.js";
import { may } from "../lib/session.js";
import { button } from "../parts/basics.js";
import { act, ask, field } from "../parts/dialog.js";

/** Messages that one request retries. */
const REDRIVE_MAX = 10_000;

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

/** @param {string} queue @param {"open" | "paused"} flow */
export function setFlow(queue, flow) {
  const change = async () => {
    await call("queue/set-flow", { queue, flow });
    return flow === "open" ? `Resumed ${queue}.` : `Paused ${queue}.`;
  };
  if (flow === "open") act(change);
  else
    ask(
      {
        title: `Pause ${queue}?`,
        text: "Consumers get no further messages until you resume it. The queue still accepts new ones.",
        verb: "Pause",
      },
      change,
    );
}

/** @param {Queue} counts */
export function purge(counts) {
  const { queue } = counts;
  const all = STATE_NAMES.reduce((sum, state) => sum + counts[state], 0);
  const shown = here().query.state ?? "ready";
  const options = STATE_NAMES.map((state) =>
    h("option", { value: state, selected: state === shown }, `${STATES[state]} messages (${count(counts[state])})`),
  );
  ask(
    {
      title: `Purge ${queue}?`,
      text: "This removes the messages for good. The queue and its policy stay.",
      fields: field("Remove", h("select", { name: "state" }, options, h("option", { value: "" }, `All messages (${count(all)})`))),
      verb: "Purge",
      destroys: true,
    },
    async ({ state }) => {
      const removed = await repeat(all, () => call("queue/purge", { queue, state: state || undefined }));
      return `Removed ${counted(removed, "message")} from ${queue}.`;
    },
  );
}

/**
 * Repeats a request while it has more to do, up to the messages that its user has seen: new ones may keep coming.
 * @param {number} most
 * @param {() => Promise<Progress>} request
 */
async function repeat(most, request) {
  for (let done = 0; ; ) {
    const { messages, more } = await request();
    done += messages;
    if (!more || messages === 0 || done >= most) return done;
  }
}

/**
 * @param {Queue} counts
 * @param {DeadGroup} [group] Without it, all dead messages.
 * @param {boolean} [mayHaveMore] Whether the count of the group leaves older messages out. The retry does not.
 */
export function retryAll({ queue, dead, policy }, group, mayHaveMore) {
  const known = counted(group?.count ?? dead, "dead message");
  const most = group && !mayHaveMore ? group.count : dead;
  const each = policy?.partitions > 1 && !/#\d+$/.test(queue) ? ` in each of ${policy?.partitions} partitions` : "";
  ask(
    {
      title: mayHaveMore ? `Retry at least ${known} of ${queue}, and up to ${count(dead)}?` : `Retry ${known} of ${queue}?`,
      text: ["They become ready with fresh attempts", group ? [", if they died of ", h("code", group.note ?? REASONS[group.reason])] : "."],
      fields: field(
        `Messages per second${each}`,
        h("input", { name: "rate", type: "number", min: 1, placeholder: "All at once" }),
        most > REDRIVE_MAX ? `With a rate, this retries the first ${count(REDRIVE_MAX)}.` : "A rate spares what has just recovered.",
      ),
      verb: "Retry",
    },
    async ({ rate }) => {
      const request = { queue, per_second: Number(rate) || undefined, ...(group && { reason: group.reason, note: group.note ?? "" }) };
      // A second request would double the rate.
      const retried = await repeat(rate ? 0 : most, () => call("queue/redrive", request));
      return `Retrying ${counted(retried, "message")}${rate ? `, ${rate} a second${each}` : ""}.`;
    },
  );
}

/** @param {string} queue @param {number} id @param {State} state @param {string} kind `bare` shows only the icons. */
export function jobButtons(queue, id, state, kind) {
  if (!may("queue:manage", queue)) return null;
  const [run, remove] = state === "dead" ? ["Retry", "Delete"] : ["Run now", "Cancel"];
  const ready = () =>
    act(async () => {
      await call("queue/run", { queue, job: { id } });
      return `Message ${id} is ready.`;
    });
  const cancel = () =>
    ask(
      {
        title: `${remove} message ${id} of ${queue}?`,
        text: `This removes the message for good.${state === "in_flight" ? " Its consumer can no longer acknowledge it." : ""}`,
        verb: `${remove} the message`,
        destroys: true,
      },
      async () => {
        await call("queue/cancel", { queue, job: { id } });
        return `Removed message ${id}.`;
      },
    );
  const label = (/** @type {string} */ verb) => (kind ? `${verb}: message ${id}` : undefined);
  return [
    (state === "dead" || state === "delayed") && button(run, state === "dead" ? "retry" : "play", ready, kind || "primary", label(run)),
    button(remove, state === "dead" ? "remove" : "cancel", cancel, `${kind} danger`, label(remove)),
  ];
}
