// What the history adds to the page of a job, besides the timeline: its parent and its moves, and what is left out.

import { h } from "../lib/dom.js";
import { jobKey } from "../lib/jobs.js";
import { href } from "../lib/route.js";
import { card, facts } from "../parts/basics.js";
import { jobLink } from "../parts/jobs.js";

/** A job may have moved many times, and further links are folded. */
const LINKS_SHOWN = 8;

/** @param {JobLink[]} jobs */
function links(jobs) {
  const lines = jobs.map((job) => h("p", { key: jobKey(job) }, jobLink(job)));
  const rest = lines.slice(LINKS_SHOWN);
  return lines.length > 0 && [lines.slice(0, LINKS_SHOWN), rest.length > 0 && h("details", h("summary", `${rest.length} more`), rest)];
}

/**
 * Each retry of a Celery task is another job with the same id, so an id leads to a search.
 * @param {string | undefined} id
 */
export const celeryLink = (id) => id && h("a", { href: href(["jobs"], { by: "unique", find: id }) }, id);

/** @param {JobRecord} job */
export function relativesCard({ parent, parent_task_id, earlier, moved_to }) {
  /** @type {[string, Child][]} */
  const rows = [
    ["Parent", parent ? links([parent]) : celeryLink(parent_task_id)],
    ["Moved from", links(earlier)],
    ["Moved to", moved_to && links([moved_to])],
  ];
  return rows.some(([, value]) => value) && card("Related jobs", null, facts(rows));
}

/** @param {JobRecord} job */
export const withheldRemark = ({ withheld }) =>
  withheld.length > 0 && h("p.remark", `Your permissions do not cover its ${new Intl.ListFormat("en").format(withheld)}.`);
