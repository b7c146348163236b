// Which answers of the cluster excuse a timeout. The shared scenarios have real outages.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { describe, test } from "node:test";
import { internalPath } from "./setup.mjs";

const { Elections } = createRequire(import.meta.url)(internalPath("elections.js"));

/** The only group has `b` as its leader. `roles` has the role of each node that answers. */
function isExcused(roles) {
  const nodes = ["a", "b", "c"].map((node) => ({
    node,
    answers: node in roles,
    replicas: roles[node] ? [{ group: 0, role: roles[node] }] : [],
  }));
  const elections = new Elections({ call: async () => ({ groups: [{ group: 0, leader: "b", term: 7 }], nodes }) });
  return elections.wasGroupAway(elections.beginAttempt());
}

describe("a timeout beside a silent node", { concurrency: true }, () => {
  test("uses an attempt while a follower names that node as its leader", async () => {
    assert.equal(await isExcused({ a: "candidate", c: "follower" }), false);
  });

  test("uses no attempt if only a node without a replica names it", async () => {
    assert.equal(await isExcused({ a: "outside", c: "candidate" }), true);
  });

  test("uses no attempt if the leader answers, and has stepped down", async () => {
    assert.equal(await isExcused({ a: "follower", b: "follower" }), true);
  });
});
