// The frame around every view: navigation, the cluster's health, the user, and the notice that the node is gone.

import { token, TurnedAway } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { age, counted } from "../lib/format.js";
import { here, href } from "../lib/route.js";
import { access, showSignIn, signOut } from "../lib/session.js";
import { loaded, notice } from "./basics.js";
import { icon } from "./icons.js";

const THEME = "trine-theme";
/** @type {[section: string, title: string, symbol: import("./icons.js").Icon][]} */
const SECTIONS = [
  ["", "Overview", "overview"],
  ["queues", "Queues", "queues"],
  ["jobs", "Jobs", "jobs"],
  ["workers", "Workers", "workers"],
  ["topics", "Topics", "topics"],
  ["schedules", "Schedules", "schedules"],
  ["locks", "Locks", "locks"],
  ["cache", "Cache", "cache"],
];

const root = document.documentElement;
root.dataset.theme = localStorage.getItem(THEME) ?? "";

/** Switches between the opposite of the system's theme, and no choice, which follows the system. */
function switchTheme() {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  root.dataset.theme = root.dataset.theme === other ? "" : other;
  localStorage.setItem(THEME, root.dataset.theme);
}

export const brand = () => [h("img", { src: "icon.svg", alt: "", width: 26, height: 26 }), "Trine"];

/** @param {string} section @param {Child} view Absent until the node has said who the user is. */
export function shell(section, view) {
  const state = cluster();
  const identity = access().data?.identity;
  const skip = () => document.querySelector("h1")?.focus();
  // A new key gives each address fresh elements. The cache keeps its own, so that its list stays in place from one key to the next.
  const key = section === "cache" ? section : href(here().path);
  return h(
    "div.shell",
    { key: "shell" },
    h("button.button.skip", { onclick: skip }, "Skip to the content"),
    h(
      "header.side",
      h("a.brand", { href: "#/" }, brand()),
      h(
        "nav.sections",
        { "aria-label": "Sections" },
        SECTIONS.map(([name, title, symbol]) =>
          h("a", { href: `#/${name}`, "aria-current": name === section && "page" }, icon(symbol), title),
        ),
      ),
      health(state),
      h(
        "div.tools",
        h("a", { href: "../docs" }, icon("book"), h("span", "API reference")),
        h("button", { onclick: switchTheme }, icon("theme"), h("span", "Light or dark")),
        identity &&
          (token()
            ? h("button", { onclick: signOut }, icon("leave"), h("span", `Sign out ${identity}`))
            : h("button", { onclick: () => showSignIn(true) }, icon("person"), h("span", "Sign in"))),
      ),
    ),
    h(
      "main",
      h("div.lost", { role: "alert" }, state.error?.code === "NoAnswer" && connectionNotice(state)),
      h("div.view", { key }, view ?? loaded(access(), () => null, 6)),
    ),
  );
}

/** @param {Live<Cluster>} state */
function healthSummary({ data, error }) {
  if (error?.code === "NoAnswer") return { tone: "bad", text: "No connection" };
  if (!data) return { tone: "", text: "Connecting" };
  if (data.problems.length) return { tone: "bad", text: counted(data.problems.length, "problem") };
  if (data.warnings.length) return { tone: "warning", text: counted(data.warnings.length, "warning") };
  return { tone: "good", text: "Nodes ready" };
}

/** @param {Live<Cluster>} state */
function health(state) {
  const { data, error } = state;
  const { tone, text } = healthSummary(state);
  const up = data?.nodes.filter((node) => node.answers).length;
  return h(
    "a.health",
    { href: "#/", class: tone },
    h("span.dot"),
    h("strong", text),
    h("small", data && !error ? `${up} of ${counted(data.nodes.length, "node")} · via ${data.node}` : "\u00a0"),
  );
}

/** @param {Live<Cluster>} state */
function connectionNotice({ data, atMs, error }) {
  if (error instanceof TurnedAway) return notice("bad", "This page is not up to date", h("p", error.message));
  const others = data?.nodes.filter((node) => node.node !== data.node && node.answers) ?? [];
  const link = (/** @type {ClusterNode} */ node) =>
    h("a", { href: `${location.protocol}//${node.http}/console/${location.hash}` }, node.node);
  return notice(
    "bad",
    `${data?.node ?? "The node"} does not answer`,
    h(
      "p",
      data && ["This page is ", h("span", { "aria-live": "off" }, age(Date.now() - atMs)), " old. "],
      "The console keeps trying.",
      others.length > 0 && [" It also runs on ", others.map((node, index) => [index > 0 && ", ", link(node)]), "."],
    ),
  );
}
