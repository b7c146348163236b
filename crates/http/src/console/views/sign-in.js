// The form that asks for an access token. It takes the place of the whole page if the node needs a token, or the user wants to give one.

import { ApiError, token } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { redraw } from "../lib/live.js";
import { access, showSignIn, signIn } from "../lib/session.js";
import { notice } from "../parts/basics.js";
import { field } from "../parts/dialog.js";
import { brand } from "../parts/shell.js";

/** Why the last token was refused. */
let complaint = "";

/** @param {Event & { target: HTMLFormElement }} event */
async function submit(event) {
  event.preventDefault();
  const text = String(new FormData(event.target).get("token")).trim();
  try {
    // The browser might refuse to send any other character in a header, which would look like a node that does not answer.
    if (!/^[ -~]+$/.test(text)) throw new ApiError("Unauthenticated", "a token has only ASCII characters");
    await signIn(text);
    complaint = "";
  } catch (error) {
    complaint = sentence(/** @type {Error} */ (error).message);
  }
  redraw();
}

export function signInView() {
  const { data, error } = access();
  const problem = complaint || (token() && error && "The node no longer accepts your token.");
  const mayGoOnWithout = !error && data && (!data.restricted || data.granted.length > 0);
  return h(
    "main.sign-in",
    { key: "sign-in" },
    h("div.brand", brand()),
    h(
      "form.card",
      { onsubmit: submit },
      h("h1", { tabindex: -1 }, "Sign in"),
      h("p.muted", "The console shows what your token may see, and offers what it may do."),
      field(
        "Access token",
        h("input", { name: "token", type: "password", required: true, autofocus: true, autocomplete: "current-password" }),
      ),
      h("div", { role: "alert" }, problem && notice("bad", "", problem)),
      h("button.button.primary", "Sign in"),
      mayGoOnWithout && h("button.button", { type: "button", onclick: () => showSignIn(false) }, "Go on without a token"),
    ),
    h("p.muted", "This tab keeps the token until it closes. ", h("code", "trine access token NAME"), " makes a new one."),
  );
}
