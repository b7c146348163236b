// What the scenarios of all clients do not cover. The tests share one process, so that the package is built once.

import "./installed.mjs";
import "./client.mjs";
import "./worker.mjs";
