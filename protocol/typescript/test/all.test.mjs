// What the scenarios of all clients do not cover. The tests share one process, so that the package is built once.

import { after } from "node:test";
import "./installed.mjs";
import "./batches.mjs";
import "./cache.mjs";
import "./children.mjs";
import "./client.mjs";
import "./deploys.mjs";
import "./drain.mjs";
import "./elections.mjs";
import "./events.mjs";
import "./failover.mjs";
import "./fills.mjs";
import "./floods.mjs";
import "./guards.mjs";
import "./guest.mjs";
import "./history.mjs";
import "./jobs.mjs";
import "./level.mjs";
import "./logs.mjs";
import "./long-jobs.mjs";
import "./near.mjs";
import "./outages.mjs";
import "./permissions.mjs";
import "./step-failures.mjs";
import "./steps.mjs";
import "./streams.mjs";
import "./topics.mjs";
import "./traces.mjs";
import "./values.mjs";
import "./worker.mjs";

// An idle client must not keep a process alive.
after(() => {
  setTimeout(() => {
    console.error(`the process stays alive for ${process.getActiveResourcesInfo()}`);
    process.exit(1);
  }, 60_000).unref();
});
