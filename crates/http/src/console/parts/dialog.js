// Actions: the question before one, and the message after it.
//
// `act` runs a harmless action at once, `ask` has the user confirm one, and `askAfter` first loads the figures for the question. The page
// has only one dialog, which each question fills anew.

import { h, patch } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { notice, progress } from "./basics.js";
import { icon } from "./icons.js";

const TOAST_MS = 6_000;
const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("dialog"));
const toasts = /** @type {HTMLElement} */ (document.getElementById("toasts"));

/** @type {Tree[]} */
let shownToasts = [];
let nextKey = 0;

/** @param {Tree[]} all */
function showToasts(all) {
  shownToasts = all;
  patch(toasts, all);
}

/** @param {"good" | "warning" | "bad"} tone @param {string} text */
function toast(tone, text) {
  const own = h("div.toast", { key: nextKey++, class: tone }, icon(tone), h("span", text));
  showToasts([...shownToasts.slice(-2), own]);
  setTimeout(() => showToasts(shownToasts.filter((other) => other !== own)), tone === "good" ? TOAST_MS : 2 * TOAST_MS);
}

/** @param {Done} done */
function report(done) {
  const { text, warning = "" } = typeof done === "string" ? { text: done } : done;
  if (warning) toast("warning", `${text} ${sentence(warning)}`);
  else if (text) toast("good", text);
}

/**
 * Does what destroys nothing, and shows the result.
 * @param {() => Promise<Done>} action Returns what it has done: nothing if it asks first.
 */
export function act(action) {
  action()
    .then(report, (error) => toast("bad", sentence(error.message)))
    .finally(refresh);
}

export const closeDialog = () => dialog.close();

/** @param {string} label @param {Tree} control @param {string} [hint] */
export const field = (label, control, hint) => h("label.field", h("span", label), control, hint && h("small", hint));

/**
 * Asks before an action. An error leaves the question open.
 * @param {{ title: string, text: Child, fields?: Child, verb?: string, destroys?: boolean }} question Without a verb, the user can only go back.
 * @param {(values: Record<string, string>) => Promise<Done>} action Gets the fields by name, and returns what it has done: nothing if it asks again.
 */
export function ask({ title, text, fields, verb, destroys }, action) {
  const key = nextKey++;
  /** @param {boolean} isBusy @param {string} [error] */
  function draw(isBusy, error) {
    patch(dialog, [
      h(
        "form",
        { key, onsubmit: isBusy ? (/** @type {Event} */ event) => event.preventDefault() : submit },
        h("h2", { id: "dialog-title" }, title),
        h("p.muted", text),
        fields,
        h("div", { role: "alert" }, error && notice("bad", "", sentence(error))),
        h(
          "footer",
          h("button.button", { type: "button", onclick: closeDialog, autofocus: destroys }, "Go back"),
          verb && h("button.button", { class: destroys ? "destroys" : "primary", "aria-disabled": isBusy && "true" }, verb),
        ),
      ),
    ]);
  }
  /** @param {Event & { target: HTMLFormElement }} event */
  async function submit(event) {
    event.preventDefault();
    const form = event.target;
    // While the action runs, the user may close this question and open another, which the end of the action must not close or overwrite.
    const isOpen = () => dialog.open && form.isConnected;
    draw(true);
    try {
      const done = await action(/** @type {Record<string, string>} */ (Object.fromEntries(new FormData(form))));
      report(done);
      if (isOpen()) closeDialog();
    } catch (error) {
      const { message } = /** @type {Error} */ (error);
      if (isOpen()) draw(false, message);
      else toast("bad", sentence(message));
    }
    refresh();
  }
  draw(false);
  open();
}

function open() {
  // Only opening gives the focus to the new content.
  dialog.close();
  dialog.showModal();
}

/**
 * Finds out what a question has to name, while the dialog waits.
 * @template T
 * @param {string} title
 * @param {(isWanted: () => boolean) => Promise<T>} load
 * @param {(found: T) => void} question
 */
export async function askAfter(title, load, question) {
  const back = h("button.button", { type: "button", onclick: closeDialog }, "Go back");
  patch(dialog, [h("form", { key: nextKey++ }, h("h2", { id: "dialog-title" }, title), progress("Counting"), h("footer", back))]);
  open();
  const form = dialog.firstChild;
  // The user may go back, or open another question, while this one loads. It must not then pop up, under a click meant for the other.
  const isWanted = () => dialog.open && dialog.firstChild === form;
  try {
    const found = await load(isWanted);
    if (isWanted()) question(found);
  } catch (error) {
    if (isWanted()) closeDialog();
    toast("bad", sentence(/** @type {Error} */ (error).message));
  }
}
