// The tree below a job, and the descendant that holds it up. A level is asked for only while it is open.

import { endedMapLevel, family, isInQueue, listedLevel, recordedLevel, tookMs } from "../lib/children.js";
import { h } from "../lib/dom.js";
import { age, count, counted, duration, sentence, visible } from "../lib/format.js";
import { isUnfinished, jobKey, jobRecord } from "../lib/jobs.js";
import { live, redraw } from "../lib/live.js";
import { here, href } from "../lib/route.js";
import { may } from "../lib/session.js";
import { badge, card, loaded, notice, progress } from "../parts/basics.js";
import { icon } from "../parts/icons.js";
import { jobLink, outcome } from "../parts/jobs.js";
import { failureText, openWaits } from "./steps.js";

/** A level shows this many children until the user asks for more. */
const FIRST = 10;

/** @typedef {JobLink & Partial<JobSummary>} Owner The job whose children a level has. For the items of a map, the job of the map. */

/**
 * The children that are open, and the levels that show all their children. Each is named by the way to it.
 * @type {Set<string>}
 */
const unfolded = new Set();

/** @param {string} way */
function toggle(way) {
  if (!unfolded.delete(way)) unfolded.add(way);
  redraw();
}

/**
 * What the queue knows of the children of a page's job. Undefined if the job has none, or has left the queue.
 * @param {JobLink} place
 * @param {Job} job
 */
export function familyOf(place, job) {
  const hasChildren = job.join || job.earlier_steps || job.steps?.some((step) => step.job);
  return hasChildren && isInQueue(job) && may("queue:look", place.queue) ? family(place) : undefined;
}

/** @param {JobLink} place @param {Job} job @param {JobRecord | undefined} record */
export function treeCard(place, job, record) {
  const owner = { ...place, sent_ms: record?.sent_ms };
  const listed = familyOf(place, job);
  const level = listed ? listed.data && listedLevel(listed, owner) : record && !isInQueue(job) && recordedLevel(record);
  if (!level) return listed?.error && card("Children", null, loaded(listed, String));
  if (listed && !level.counts) return null;
  return card(
    "Children",
    level.counts ? tally(level.counts) : "failed and slowest first",
    h("div.tree", list(level, owner, `${here().path}`)),
  );
}

/** "2,000 in all: 1 dead, 12 unfinished, 1,987 done" @param {ChildCounts} counts */
function tally({ members, sent, unfinished, dead, done }) {
  const numbers = { dead, unfinished, done, "ended otherwise": sent - dead - unfinished - done, "not sent yet": members - sent };
  const parts = Object.entries(numbers).flatMap(([words, number]) => (number > 0 ? `${count(number)} ${words}` : []));
  return parts.length === 1 ? parts[0] : `${count(members)} in all: ${parts.join(", ")}`;
}

/** @param {Child[]} text */
const remark = (...text) => h("p.note", text);

/** @param {Level} level @param {Owner} owner @param {string} way @returns {Child} */
function list(level, owner, way) {
  const { children, counts, isCut, isMixed, found } = level;
  const isSearching = found && !found.error && (!found.data || found.data.goesOn);
  const shown = unfolded.has(`${way} all`) ? children : children.slice(0, FIRST);
  const rest = children.length - shown.length;
  const search = (/** @type {string} */ text, /** @type {string} */ state = "") =>
    h("a", { href: href(["jobs"], { parent: `${owner.id}@${owner.queue}`, state }) }, text);
  const extent = counts
    ? `${count(shown.length)} of ${count(counts.sent)} are shown. `
    : `These are from the newest ${count(children.length)}. `;
  return [
    shown.length > 0 &&
      h(
        "ol",
        shown.map((child) => row(child, level, owner, `${way} ${jobKey(child)}`)),
      ),
    rest > 0 && remark(h("button.button.small", { type: "button", onclick: () => toggle(`${way} all`) }, `Show ${count(rest)} more`)),
    isCut && !isSearching && remark(extent, "Search for ", search("all children"), " or for ", search("the dead ones", "dead"), "."),
    isMixed && remark("The history does not tell these from the job's other children in the same queue."),
    found?.error && remark("The history cannot be read now. ", sentence(found.error.message)),
    children.length === 0 && !found?.error && remark(isSearching ? progress("Search") : "The history has none of them."),
  ];
}

/** @param {Branch} child */
const nameOf = ({ map, step, task, id }) => (map ? `Map '${visible(step ?? "")}'` : task ? visible(task) : `Job ${id}`);

/** @param {Branch} child */
function timeOf(child) {
  const ms = tookMs(child);
  if (ms === undefined) return "–";
  return isUnfinished(child) ? age(ms) : duration(ms);
}

/** @param {Branch} child @param {Level} level @param {Owner} owner @param {string} way */
function row(child, level, owner, way) {
  const { queue, map, step, place, task, state, children, detached, error } = child;
  // Only its record tells whether a child that the queue does not describe has children.
  const isUnknown = !map && (!isInQueue(child) || !level.counts) && !!child.sent_ms;
  const canOpen = (map || children || isUnknown) && may("queue:look", queue);
  const isOpen = canOpen && unfolded.has(way);
  const opener = { type: "button", class: isUnknown && "unknown", "aria-expanded": String(isOpen), onclick: () => toggle(way) };
  const origin = place === undefined ? step && `step '${visible(step)}'` : `no. ${count(place + 1)}`;
  return h(
    "li",
    { key: jobKey(child) },
    h(
      "div.branch",
      canOpen
        ? h("button", { ...opener, "aria-label": `Children of ${map ? nameOf(child) : `job ${child.id}`}` }, icon("right"))
        : h("span"),
      h(
        "div.what",
        (map || task) && h("strong", nameOf(child)),
        map ? h("span.muted", `in ${visible(queue)}`) : [jobLink(child), origin && h("span.muted", origin)],
        detached && badge("detached", "scheduled"),
        children && h("small", { class: children.dead > 0 && "toned dead" }, tally(children)),
        error && state !== "done" && h("code", failureText(error)),
      ),
      outcome(state),
      h("span.took", timeOf(child)),
    ),
    isOpen && h("div.below", below(child, level, owner, way)),
  );
}

/** @param {Branch} child @param {Level} level The one that has the child. @param {Owner} owner @param {string} way */
function below(child, level, owner, way) {
  const none = () => remark("It has no children.");
  if (isInQueue(child)) {
    const listed = family(child);
    const parent = child.map ? owner : { queue: child.queue, id: child.id, sent_ms: child.sent_ms };
    // An empty list may mean that it has just ended, or has moved to a dead-letter queue.
    if (listed.data?.children.length !== 0) return loaded(listed, () => list(listedLevel(listed, parent), parent, way), 1);
  }
  if (child.map) return list(endedMapLevel(child, owner, level), owner, way);
  const draw = (/** @type {JobShown} */ { job }) => {
    const recorded = job && recordedLevel(job);
    return recorded ? list(recorded, job, way) : none();
  };
  return loaded(jobRecord(child, jobKey(child)), draw, 1);
}

/** @type {Record<string, string | undefined>} */
const DOINGS = { waiting: "waits for a worker", delayed: "waits or sleeps", running: "is running", dead: "is dead" };

/**
 * Names the descendant for which a job waits, and the jobs and maps between the two.
 * @param {JobLink} place
 * @param {Job} job
 */
export function holdupNotice(place, job) {
  const waitsForChild = job.join || openWaits(job).some(({ kind }) => kind === "call");
  if (job.state !== "delayed" || !waitsForChild || !may("queue:look", place.queue)) return null;
  const way = live("queue/holdup", place).data?.way ?? [];
  const last = way.at(-1);
  if (!last) return null;
  const named = (/** @type {ChildJob} */ one) => (one.map ? nameOf(one) : [jobLink(one), one.task && ` (${visible(one.task)})`]);
  const doing = !last.unseen && !last.map && DOINGS[last.state];
  const between = way.slice(0, -1);
  return notice(
    last.state === "dead" ? "warning" : "info",
    ["It is held up by ", named(last), doing && `, which ${doing}`, "."],
    between.length > 0 &&
      h(
        "p.muted",
        `${counted(way.length, "level")} down, through `,
        between.map((one, index) => [index > 0 && " › ", named(one)]),
      ),
  );
}
