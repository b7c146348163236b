// What an operator does to a queue or to one message. Whatever destroys asks first.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { partitionName } from "../lib/queues.js";
import { may } from "../lib/session.js";
import { button } from "../parts/basics.js";
import { act, ask, field } from "../parts/dialog.js";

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
        if (state === "dead" && (await call("queue/state", { queue, job: { id } })).state !== "dead")
          throw new Error("the message has changed: it is no longer dead, and stays");
        await call("queue/cancel", { queue, job: { id } });
        return `Removed message ${id}.`;
      },
    );
  const label = (/** @type {string} */ verb) => (kind ? `${verb}: message ${id}` : undefined);
  return [
    state !== "ready" && state !== "in_flight" && button(run, state === "dead" ? "retry" : "play", ready, kind || "primary", label(run)),
    button(remove, state === "dead" ? "remove" : "cancel", cancel, `${kind} danger`, label(remove)),
  ];
}
