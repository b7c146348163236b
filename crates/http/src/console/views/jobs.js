// The search for waiting, running and finished jobs in all queues. The address has its criteria.
//
// A search may read the whole history. So it begins when the form is submitted, and not with each letter, and is not refreshed.

import { h } from "../lib/dom.js";
import { duration, visible } from "../lib/format.js";
import { foundJobs, retention } from "../lib/jobs.js";
import { refresh } from "../lib/live.js";
import { here, replace, withQuery } from "../lib/route.js";
import { may } from "../lib/session.js";
import { card, empty, forbidden, heading } from "../parts/basics.js";
import { field } from "../parts/dialog.js";
import { icon } from "../parts/icons.js";
import { jobList } from "../parts/jobs.js";
import { rerunAllButton } from "./reruns.js";

const PAGE = 25;
const NAMES = { unique: "Unique key or Celery id", id: "Id" };
const STATES = "waiting delayed running finished done failed dead retried acknowledged cancelled replaced removed moved".split(" ");
/** The criteria that links of other views bring along. */
const SCOPES = ["queue", "task", "schedule", "parent"];
const TIMES = { since: "Sent since", until: "Sent before", ended_since: "Ended since", ended_until: "Ended before" };

/** What the search can go by. A text or a task tells what is in a body. */
const fields = () => (may("queue:take") ? { text: "Text", ...NAMES, task: "Task" } : NAMES);

function chosenField() {
  const names = Object.keys(fields());
  return names.find((name) => name === here().query.by) ?? names[0];
}

// A field keeps what was typed while it has the focus, so after "Back" it would show another search than the results.
addEventListener("hashchange", () => document.forms.namedItem("finder")?.reset());

export function jobsView() {
  if (!may("queue:look")) return [heading("Jobs"), h("section.card", forbidden("queue:look", "jobs"))];
  return [heading("Jobs"), searchForm(), results()];
}

function results() {
  const { find, queue, task, schedule, state, tenant, since, until, ended_since, ended_until, parent, roots, after } = here().query;
  const by = chosenField();
  // Up to 15 digits are exact as a number.
  if (find && by === "id" && !/^[1-9]\d{0,14}$/.test(find))
    return h("section.card", empty("search", "That is no id", "An id is a number, such as 41."));
  const sought = by === "id" ? { ids: [Number(find)] } : { [by]: find };
  const filter = {
    queue,
    task,
    schedule,
    state,
    tenant,
    parent: parentOf(parent),
    since_ms: msOf(since),
    until_ms: msOf(until),
    ended_since_ms: msOf(ended_since),
    ended_until_ms: msOf(ended_until),
    ...(find ? sought : {}),
  };
  const isSearch = Object.values(filter).some(Boolean);
  const criteria = { ...filter, roots: roots && !filter.parent ? true : undefined };
  const found = foundJobs({ ...criteria, after }, PAGE, !isSearch && !after);
  const title = isSearch ? "Found jobs" : "Latest jobs";
  const other = after ? "further " : "";
  const none = () => empty("search", isSearch ? `No ${other}job matches` : `No ${other}jobs`, whatIsKept(queue));
  const rerunAll = isSearch && !!found.data?.jobs.length && rerunAllButton(criteria);
  return card(title, ["newest first", !filter.parent && rootsSwitch(!!roots), rerunAll], jobList(title, found, none));
}

/**
 * The address names a parent as in "41@mail".
 * @param {string | undefined} text
 */
function parentOf(text) {
  const [, id, queue] = text?.match(/^([1-9]\d{0,14})@(.+)/s) ?? [];
  return id ? { queue, id: Number(id) } : undefined;
}

/** @param {boolean} hasOnlyRoots */
const rootsSwitch = (hasOnlyRoots) =>
  h(
    "nav.switch",
    { "aria-label": "Jobs to list" },
    h("a", { href: withQuery({ roots: undefined }), "aria-current": !hasOnlyRoots && "true" }, "All"),
    h("a", { href: withQuery({ roots: "1" }), "aria-current": hasOnlyRoots && "true", title: "Jobs without a parent" }, "Only roots"),
  );

/** @param {string} name @param {string} value */
function scopeText(name, value) {
  const parent = name === "parent" && parentOf(value);
  return parent ? `Only the children of job ${parent.id} of ${visible(parent.queue)}` : `Only the ${name} ${visible(value)}`;
}

/**
 * Why a finished job may be missing.
 * @param {string | undefined} queue
 */
function whatIsKept(queue) {
  const kept = retention(queue).data;
  if (!kept) return null;
  const jobs = kept.messages ? "finished jobs and messages" : "the finished jobs of tasks";
  const what = kept.keep_ms ? `${jobs} for ${duration(kept.keep_ms)}${kept.values ? "" : ", without their arguments"}` : "no finished jobs";
  return [`${queue ? "This" : "By default, a"} queue keeps ${what}. `, h("code", "trine job retention"), " changes that."];
}

/** @param {string | undefined} time */
const msOf = (time) => Math.max(0, Date.parse(time ?? "")) || undefined;

/**
 * The address has times in UTC, so that a colleague in another time zone gets the same jobs.
 * @param {string} local
 */
const utcTime = (local) => new Date(local).toJSON() ?? undefined;

/** @param {string} name */
function timeInput(name) {
  const ms = msOf(here().query[name]);
  const value = ms && new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toJSON()?.slice(0, 16);
  return h("input", { type: "datetime-local", name, value });
}

/** @param {string} name @param {string[][]} options Values with their titles. @param {string} chosen */
function select(name, options, chosen) {
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) => target.form?.requestSubmit();
  return h(
    "select",
    { name, onchange },
    options.map(([value, title]) => h("option", { value, selected: value === chosen }, title)),
  );
}

/** @param {Event & { target: HTMLFormElement }} event */
function submit(event) {
  event.preventDefault();
  const { find, by, state, tenant, ...others } = /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(event.target)));
  const times = Object.fromEntries(Object.keys(TIMES).map((name) => [name, utcTime(others[name])]));
  const address = withQuery({ find: find.trim(), by: by === "text" ? undefined : by, state, tenant: tenant.trim(), ...times });
  if (address === location.hash) refresh();
  else replace(address);
}

function searchForm() {
  const { query } = here();
  const by = chosenField();
  const placeholder = by === "text" ? "An order number, an address or an error" : "Its exact value";
  const box = { type: "search", name: "find", value: query.find ?? "", placeholder, spellcheck: "false", autocapitalize: "off" };
  const states = [["", "Any"], ...STATES.map((state) => [state, state[0].toUpperCase() + state.slice(1)])];
  const scopes = SCOPES.filter((name) => query[name]).map((name) =>
    h(
      "a.button.small",
      { href: withQuery({ [name]: undefined }), title: name === "parent" ? "Look at all jobs" : `Look in every ${name}` },
      h("span", scopeText(name, query[name] ?? "")),
      icon("cancel"),
    ),
  );
  return h(
    "form.card.finder",
    { name: "finder", role: "search", onsubmit: submit },
    h(
      "div.search",
      h("label.filter", icon("search"), h("input", { ...box, "aria-label": "Find a job" }), h("kbd", { "aria-hidden": "true" }, "/")),
      h("button.button.primary", "Search"),
    ),
    h(
      "div.criteria",
      field("Find by", select("by", Object.entries(fields()), by)),
      field("State", select("state", states, query.state ?? "")),
      field(
        "Tenant",
        h("input", { name: "tenant", value: query.tenant ?? "", placeholder: "Any", spellcheck: "false", autocapitalize: "off" }),
      ),
      Object.entries(TIMES).map(([name, label]) => field(label, timeInput(name))),
    ),
    scopes.length > 0 && h("div.actions", scopes),
  );
}
