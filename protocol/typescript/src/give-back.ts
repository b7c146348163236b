// Returns what a request has won after its call had stopped waiting. Nobody would use it, and it would be stuck until its lease ends.

import type { Answer, Nodes, Request } from "./http.js";
import type { Routes } from "./wire.js";

/** After this time, the lease has to expire by itself. */
const GIVE_BACK_MS = 2_000;

/**
 * A deletion ends a fill lease, so that the others need not wait for it to expire. Another client may have written the key since the fill
 * began, and the condition keeps the deletion from removing that value.
 */
export async function endFillLease(nodes: Nodes, key: string, deadline: number): Promise<void> {
  if (deadline > 0) await nodes.call("cache/delete", { key, if_exists: false }, { once: true, deadline }).catch(() => {});
}

/** The route is one that `wins`. */
export function giveBack(nodes: Nodes, route: keyof Routes, request: object, answer: unknown): void {
  const options = { deadline: GIVE_BACK_MS };
  if (route === "lock/acquire") {
    const { lock, client } = request as Request<typeof route>;
    const { token } = answer as Answer<typeof route>;
    nodes.call("lock/release", { lock, client, token }, options).catch(() => {});
  } else if (route === "cache/fill") {
    const { key } = request as Request<typeof route>;
    if ((answer as Answer<typeof route>).fill) void endFillLease(nodes, key, GIVE_BACK_MS);
  } else {
    const { queue } = request as Request<"queue/receive">;
    for (const { receipt } of (answer as Answer<"queue/receive">).messages) {
      nodes.call("queue/snooze", { queue, receipt, delay_ms: 0 }, options).catch(() => {});
    }
  }
}
