// Tells whether a group of the cluster was without a leader during an attempt that has timed out. Runs in the background thread.
//
// The handler's own calls cannot show that: a node holds a request while it waits for a leader, just as it does for a lock that is taken. So
// the worker asks the cluster, in a *look*. An outage that goes on shows as a group without a leader, and one that is over as a new Raft term.

import { AWAY_MS, pause } from "./call.js";
import { now } from "./clock.js";
import type { Nodes } from "./http.js";
import type { ClusterShown, GroupSummary } from "./wire.js";

/** An attempt begins with a look if the last one is this old. Otherwise an election of long ago would excuse the next timeout. */
const LOOK_AGAIN_MS = 30_000;
/** The asked node waits a second for the others, and before that perhaps as long for another client's look. */
const LOOK_MS = 3_000;

/** What a look has found. */
interface View {
  hasLeaders: boolean;
  hasSilentNode: boolean;
}

/** A leader that answers speaks for itself. For a silent one, a follower's word counts, because only its link to the asked node may be broken. */
function hasLeader({ group, leader }: GroupSummary, { nodes }: ClusterShown): boolean {
  const named = nodes.find(({ node }) => node === leader);
  if (!named) return false;
  const [witnesses, role] = named.answers ? [[named], "leader"] : [nodes, "follower"];
  return witnesses.some(({ replicas }) => replicas.some((replica) => replica.group === group && replica.role === role));
}

export class Elections {
  /** The term of each group's last known leader. Is absent until a look has had an answer. */
  #terms?: Map<number, number>;
  #lookedAt = -Infinity;
  /** When a look has last found a new leader. */
  #electedAt = -Infinity;

  constructor(private readonly nodes: Nodes) {}

  /** Returns the time for `wasGroupAway`. */
  beginAttempt(): number {
    const began = now();
    if (began >= this.#lookedAt + LOOK_AGAIN_MS) {
      this.#lookedAt = began;
      void this.#look();
    }
    return began;
  }

  /** Has to follow a request that was served. That has moved the client off a node that is cut off, which sees no leaders. */
  async wasGroupAway(began: number): Promise<boolean> {
    let view = await this.#look();
    if (!view || view.hasSilentNode || !view.hasLeaders) {
      // A leader that has just lost its majority has yet to step down, and one that has just died is still named.
      await pause(AWAY_MS);
      view = (await this.#look()) ?? view;
    }
    // Calls need a moment to reach a new leader, so an election just before the attempt counts too.
    return this.#electedAt >= began - AWAY_MS || view?.hasLeaders === false;
  }

  /** Returns nothing if no node has answered, which the renewals of the job have to judge. */
  async #look(): Promise<View | undefined> {
    const cluster = await this.nodes.call("cluster/show", {}, { deadline: LOOK_MS }).catch(() => undefined);
    // A busy machine can cause this, so it is no sign of an election.
    if (!cluster) return undefined;
    const isFirst = !this.#terms;
    this.#terms ??= new Map();
    const led = cluster.groups.filter((group) => hasLeader(group, cluster));
    for (const { group, term } of led) {
      if (!isFirst && term !== this.#terms.get(group)) this.#electedAt = now();
      this.#terms.set(group, term);
    }
    return { hasLeaders: led.length === cluster.groups.length, hasSilentNode: cluster.nodes.some(({ answers }) => !answers) };
  }
}
