// Removes, retries or buries many messages. Each question names their number, and the cluster changes no others.
//
// The messages are a whole state, a group with one cause, or the rows that the user has chosen. They are counted before the question, and
// the change passes on the moment of that count, so a message that arrives while the user reads the question stays. To bury a message is
// to make it dead. A job is half done if it has begun its steps.

import { h } from "../lib/dom.js";
import { count, counted, sentence } from "../lib/format.js";
import { isGivenUp } from "../lib/jobs.js";
import { partitionName, STATE_NAMES, STATES } from "../lib/queues.js";
import { changeAll, countAll, countHalfDone, selectionsOf } from "../lib/search.js";
import { notice } from "../parts/basics.js";
import { ask, askAfter, field } from "../parts/dialog.js";
import { givenUpWarning } from "../parts/jobs.js";

const ONLY_THESE = "A message that comes or changes its state from now on stays.";
export const CHILDREN_TOO = "The unfinished children of a removed job are stopped too, unless they are detached.";
const BURIED = "They become dead, so they make no further attempt until you retry them.";

/** @param {number} number @param {State} state */
const messagesIn = (number, state) => counted(number, `${STATES[state].toLowerCase()} message`);

/** @param {string | undefined} cause */
export const ofCause = (cause) => cause !== undefined && h("code.quoted", cause);

/**
 * @param {number} jobs
 * @param {string} [where]
 */
export function halfDoneWarning(jobs, where = "") {
  if (jobs === 0) return null;
  const title = `${counted(jobs, "job")}${where} ${jobs === 1 ? "is" : "are"} half done. `;
  return notice("warning", title, h("span.muted", "A job that is removed neither finishes its steps nor undoes them."));
}

/** @param {Criteria} criteria @param {() => boolean} isWanted */
async function countToRemove(criteria, isWanted) {
  const all = await countAll(criteria, isWanted);
  return { ...all, halfDone: all.messages > 0 ? await countHalfDone([criteria], isWanted) : 0 };
}

/** @param {string} placeholder */
export const rateField = (placeholder) =>
  field("Messages per second", h("input", { name: "rate", type: "number", min: 1, placeholder }), "A rate spares what has just recovered.");

/**
 * Tells how many of the messages that the question has named were left alone. The node's own `spared` would miss those that had left.
 * @param {number} named
 * @param {number} changed
 * @param {string} why
 */
const spared = (named, changed, why) => (named > changed ? ` Spared ${count(named - changed)} that ${why}.` : "");

/** @param {string} queue @param {number} named @param {Selected[]} selections */
async function remove(queue, named, selections) {
  const removed = await changeAll("queue/remove", selections);
  return `Removed ${counted(removed, "message")} from ${queue}.${spared(named, removed, "had changed or left meanwhile")}`;
}

/** @param {number} named @param {Selected[]} selections @param {string} [rate] */
async function retry(named, selections, rate) {
  const retried = await changeAll("queue/retry", selections, Number(rate) || undefined);
  const pace = rate ? `, ${rate} a second` : "";
  return `Retrying ${counted(retried, "message")}${pace}.${spared(named, retried, "had changed, had been given up by a caller, or cannot be retried")}`;
}

/** @param {number} named @param {Selected[]} selections */
async function bury(named, selections) {
  const buried = await changeAll("queue/bury", selections);
  return `Buried ${counted(buried, "message")}.${spared(named, buried, "had changed or left meanwhile")}`;
}

/** @param {Feed[]} feeds */
function underWayWarning(feeds) {
  const sentences = feeds.filter(({ waiting }) => waiting > 0).map((feed) => sentence(feed.sentence));
  return sentences.length > 0 && notice("warning", "More messages will still arrive. ", h("span.muted", sentences.join(" ")));
}

/** @param {Queue} data @param {string} shown The state that the question begins with. */
export function purge({ queue, feeds = [] }, shown) {
  // `undefined` stands for all states together.
  const states = [...STATE_NAMES, undefined];
  askAfter(
    `Purge ${queue}?`,
    (isWanted) => Promise.all(states.map((state) => countToRemove({ queue, state }, isWanted))),
    (counts) => {
      const options = states.map((state, index) => {
        const { messages, halfDone } = counts[index];
        const numbers = count(messages) + (halfDone ? `, ${count(halfDone)} of them half done` : "");
        return h("option", { value: index, selected: state === shown }, `${state ? STATES[state] : "All"} messages (${numbers})`);
      });
      ask(
        {
          title: `Purge ${queue}?`,
          text: `This removes the messages for good. ${ONLY_THESE} So do the queue and its policy. ${CHILDREN_TOO}`,
          fields: [
            field("Remove", h("select", { name: "state" }, options)),
            halfDoneWarning(counts.at(-1)?.halfDone ?? 0, " of this queue"),
            underWayWarning(feeds),
          ],
          verb: "Purge",
          destroys: true,
        },
        (values) => {
          const { messages, selection } = counts[Number(values.state)];
          return remove(queue, messages, [selection]);
        },
      );
    },
  );
}

/** @param {string} queue @param {State} state @param {string} cause */
export function deleteGroup(queue, state, cause) {
  askAfter(
    `Delete messages of ${queue}?`,
    (isWanted) => countToRemove({ queue, state, cause }, isWanted),
    ({ messages, halfDone, selection }) =>
      ask(
        {
          title: `Delete ${messagesIn(messages, state)} of ${queue}?`,
          text: `This removes those with this cause for good. ${ONLY_THESE} ${CHILDREN_TOO}`,
          fields: [ofCause(cause), halfDoneWarning(halfDone)],
          verb: "Delete",
          destroys: true,
        },
        () => remove(queue, messages, [selection]),
      ),
  );
}

/** @param {string} queue @param {State} state @param {string} [cause] Without it, all messages in the state. */
export function retryGroup(queue, state, cause) {
  askAfter(
    `Retry messages of ${queue}?`,
    (isWanted) => countAll({ queue, state, cause }, isWanted),
    ({ messages, selection }) =>
      ask(
        {
          title: `Retry ${messagesIn(messages, state)} of ${queue}?`,
          text:
            state === "dead"
              ? "They become ready with fresh attempts. A job that its caller has given up stays dead."
              : "They become ready without the rest of their back-off.",
          fields: [ofCause(cause), rateField("All at once")],
          verb: "Retry",
        },
        ({ rate }) => retry(messages, [selection], rate),
      ),
  );
}

/** @param {string} queue @param {string} cause */
export function buryGroup(queue, cause) {
  askAfter(
    `Bury messages of ${queue}?`,
    (isWanted) => countAll({ queue, state: "retrying", cause }, isWanted),
    ({ messages, selection }) => {
      const title = `Bury ${messagesIn(messages, "retrying")} of ${queue}?`;
      ask({ title, text: `${BURIED} ${ONLY_THESE}`, fields: ofCause(cause), verb: "Bury" }, () => bury(messages, [selection]));
    },
  );
}

/** @param {Found[]} rows */
const idList = (rows) => rows.map(({ id, partition }) => (partition === undefined ? id : `${id} in #${partition}`)).join(", ");

/** @param {Found[]} rows */
const ids = (rows) => h("code.quoted", idList(rows));

/** @param {string} queue @param {Found[]} rows @param {() => void} done */
export function deleteChosen(queue, rows, done) {
  const title = `Delete ${counted(rows.length, "message")} of ${queue}?`;
  const text = `This removes those with these ids for good. One that has changed its state since the list showed it stays. ${CHILDREN_TOO}`;
  const selections = selectionsOf(queue, rows);
  askAfter(
    title,
    (isWanted) => countHalfDone(selections, isWanted),
    (halfDone) => {
      const fields = [ids(rows), halfDoneWarning(halfDone)];
      ask({ title, text, fields, verb: "Delete", destroys: true }, () => remove(queue, rows.length, selections).finally(done));
    },
  );
}

/**
 * A retry that names ids also runs the jobs that were given up, which any other spares.
 * @param {string} queue
 * @param {Found[]} rows
 * @param {() => boolean} isWanted
 */
async function givenUpAmong(queue, rows, isWanted) {
  const givenUp = [];
  for (const row of rows.filter(({ state }) => state === "dead")) {
    const answer = isWanted() && (await isGivenUp({ queue: partitionName(queue, row.partition), id: row.id }));
    if (answer === undefined) return givenUpWarning("The console cannot tell whether a caller has given any of them up.");
    if (answer) givenUp.push(row);
  }
  return givenUp.length > 0 && givenUpWarning(`Given up by a caller: ${idList(givenUp)}.`);
}

/** @param {string} queue @param {Found[]} rows @param {() => void} done */
export function retryChosen(queue, rows, done) {
  const title = `Retry ${counted(rows.length, "message")} of ${queue}?`;
  const text = "Those with these ids become ready.";
  askAfter(
    title,
    (isWanted) => givenUpAmong(queue, rows, isWanted),
    (warning) => {
      const question = { title, text, fields: [ids(rows), warning], verb: warning ? "Retry anyway" : "Retry", destroys: !!warning };
      ask(question, () => retry(rows.length, selectionsOf(queue, rows)).finally(done));
    },
  );
}

/** @param {string} queue @param {Found[]} rows @param {() => void} done */
export function buryChosen(queue, rows, done) {
  const title = `Bury ${counted(rows.length, "message")} of ${queue}?`;
  ask({ title, text: BURIED, fields: ids(rows), verb: "Bury" }, () => bury(rows.length, selectionsOf(queue, rows)).finally(done));
}
