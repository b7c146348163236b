// The console's entry: draws the view that the address names.
//
// A view is a function from the address to a tree of elements (lib/dom.js). It gets its data from `live` (lib/live.js),
// which keeps asking /v1 for as long as the view uses the answer. Each answer draws the page again, and so does each
// second. parts/ has what several views share.

import { patch } from "./lib/dom.js";
import { onChange, redraw, drawAndDropUnused } from "./lib/live.js";
import { here } from "./lib/route.js";
import { access, mustSignIn } from "./lib/session.js";
import { closeDialog } from "./parts/dialog.js";
import { empty, heading } from "./parts/basics.js";
import { shell } from "./parts/shell.js";
import { cacheView } from "./views/cache.js";
import { jobsView } from "./views/jobs.js";
import { locksView, lockView } from "./views/locks.js";
import { messageView } from "./views/message.js";
import { nodeView } from "./views/nodes.js";
import { overview } from "./views/overview.js";
import { queueView } from "./views/queue.js";
import { queuesView } from "./views/queues.js";
import { schedulesView, scheduleView } from "./views/schedules.js";
import { signInView } from "./views/sign-in.js";
import { taskView } from "./views/task.js";
import { topicsView, topicView } from "./views/topics.js";
import { workersView } from "./views/workers.js";

const app = /** @type {HTMLElement} */ (document.getElementById("app"));

const noPage = () => [heading("No such page"), empty("search", "There is no such page", "The navigation lists the pages of the console.")];

/** @param {string[]} path @returns {Child} */
function view([section, name, part]) {
  switch (section) {
    case undefined:
      return overview();
    case "nodes":
      return name ? nodeView(name) : noPage();
    case "queues":
      if (!part) return name ? queueView(name) : queuesView();
      return /^[1-9]\d*$/.test(part) ? messageView(name, Number(part)) : noPage();
    case "jobs":
      return name && part ? taskView(name, part) : jobsView();
    case "workers":
      return workersView();
    case "topics":
      return name ? topicView(name) : topicsView();
    case "schedules":
      return name && part ? scheduleView(name, part) : schedulesView();
    case "locks":
      return name ? lockView(name) : locksView();
    case "cache":
      return cacheView(name);
    default:
      return noPage();
  }
}

let drawnPath = here().path.join("/");

function draw() {
  const { path } = here();
  drawAndDropUnused(() => {
    // A view depends on the user's permissions, so it waits for those.
    const isUserKnown = access().data !== undefined;
    const page = mustSignIn() ? signInView() : shell(path[0] ?? "", isUserKnown ? view(path) : null);
    patch(app, [page]);
  });
  const title = app.querySelector("h1");
  document.title = title ? `${title.textContent} · Trine` : "Trine";
  if (drawnPath !== path.join("/")) {
    drawnPath = path.join("/");
    closeDialog();
    // The keyboard stays where it is if its element has outlived the view, as in a list beside its details.
    if (!app.querySelector("main")?.contains(document.activeElement)) title?.focus();
    scrollTo(0, 0);
  }
}

onChange(draw);
addEventListener("hashchange", redraw);
// The key "/" jumps to the view's filter.
addEventListener("keydown", (event) => {
  const filter = app.querySelector(".filter input");
  if (event.key === "/" && filter instanceof HTMLElement && !document.activeElement?.matches("input, textarea, select")) {
    event.preventDefault();
    filter.focus();
  }
});
draw();
