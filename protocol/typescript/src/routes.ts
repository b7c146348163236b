// The facts about routes that the OpenAPI description lacks. `call.ts` needs them to repeat a request safely, and `exchange.ts` to tell the
// answer of a node from that of a proxy.

import type { Routes } from "./wire.js";

export interface Traits<Member = string> {
  /** Is in each answer of a node. It exposes another program that answers with status 200. */
  member?: Member;
  /** Two tries at a time do no harm, whichever is executed last. */
  mayOverlap?: boolean;
  /** The answer hands out a job, a lock or a fill lease, which is stuck if nobody reads it. */
  wins?: boolean;
  /** A busy node lets it wait for its turn among the requests of this kind: it sends messages, writes a key, or takes a lock or jobs. */
  newWork?: "send" | "write" | "take";
  /** It keeps a lease, ends a job or is about a lock, and its answer is small. It must not wait behind payloads or floods. */
  isUrgent?: boolean;
  /** The answer may have payloads, and the request takes `encoding`. */
  hasPayloads?: boolean;
  /** The shortest wait that a node accepts, if that is more than 1 ms. */
  waitMsMin?: number;
  /**
   * A node before 0.5.0 may lack the route, so its 404 asks for an upgrade and is no outage. The routes of a running job do not need this,
   * because a worker starts none on such a node.
   */
  isNew?: boolean;
}

export const ROUTES: { [R in keyof Routes]?: Traits<keyof Routes[R]["answer"]> } = {
  "access/check": { member: "missing", mayOverlap: true, isNew: true },
  "cluster/show": { member: "groups", mayOverlap: true },
  "job/tasks": { member: "tasks", mayOverlap: true, isNew: true },
  "queue/send": { member: "id", mayOverlap: true, newWork: "send" },
  "queue/send-batch": { member: "results", mayOverlap: true, newWork: "send" },
  "queue/receive": { member: "messages", wins: true, newWork: "take", hasPayloads: true },
  "queue/ack": { member: "id", mayOverlap: true, isUrgent: true },
  "queue/ack-batch": { member: "results", mayOverlap: true, isUrgent: true },
  "queue/ack-and-receive": { member: "messages", wins: true, hasPayloads: true },
  "queue/nack": { member: "state", mayOverlap: true, isUrgent: true },
  "queue/decline": { member: "state", mayOverlap: true, isNew: true, isUrgent: true },
  "queue/suspicion": { member: "suspicion", mayOverlap: true },
  "queue/ended": { member: "ids", mayOverlap: true, isNew: true },
  "queue/show": { member: "flow", mayOverlap: true },
  "queue/search": { member: "messages", mayOverlap: true, hasPayloads: true },
  "queue/set-flow": { member: "before" },
  "queue/retry": { member: "messages" },
  "queue/extend": { member: "id", mayOverlap: true, isUrgent: true },
  "queue/snooze": { member: "id", mayOverlap: true, isUrgent: true },
  "queue/progress": { member: "id" },
  "queue/emit": { member: "offset", mayOverlap: true },
  "queue/events": { member: "events", mayOverlap: true, hasPayloads: true, isNew: true },
  "queue/state": { member: "state", mayOverlap: true, hasPayloads: true },
  "queue/result": { member: "state", mayOverlap: true, hasPayloads: true },
  "queue/cancel": { member: "id", mayOverlap: true },
  "queue/run": { member: "id" },
  "queue/steps": { member: "steps", mayOverlap: true, hasPayloads: true },
  "queue/step": { member: "state", mayOverlap: true, hasPayloads: true },
  "queue/resume-steps": { member: "steps", mayOverlap: true, hasPayloads: true },
  "queue/fail-step": { member: "state", mayOverlap: true },
  "queue/handle-step": { member: "handled", mayOverlap: true },
  "queue/ignore-steps": { member: "id" },
  "queue/finish-call": { member: "id", mayOverlap: true, isUrgent: true },
  "queue/map": { member: "step", mayOverlap: true },
  "queue/finish-items": { member: "results", mayOverlap: true, isUrgent: true },
  "queue/signal": { member: "late", mayOverlap: true },
  "topic/declare": { member: "made", isNew: true },
  "topic/publish-batch": { member: "results", mayOverlap: true, isNew: true, newWork: "send" },
  "topic/subscribe": { member: "made", isNew: true },
  "topic/unsubscribe": { member: "existed", isNew: true },
  "topic/show": { member: "subscriptions", mayOverlap: true, isNew: true },
  "topic/list": { member: "items", mayOverlap: true, isNew: true },
  "topic/delete": { member: "existed", isNew: true },
  "schedule/put": { member: "made" },
  "schedule/show": { member: "queue", mayOverlap: true },
  "schedule/delete": { member: "queue" },
  "lock/acquire": { member: "token", wins: true, newWork: "take", isUrgent: true },
  "lock/renew": { member: "token", mayOverlap: true, isUrgent: true },
  "lock/hold-at-least": { member: "token", mayOverlap: true, isUrgent: true },
  "lock/release": { member: "was_held", mayOverlap: true, isUrgent: true },
  "lock/explain": { member: "holders", mayOverlap: true },
  "cache/get": { mayOverlap: true, hasPayloads: true },
  "cache/put": { member: "version", newWork: "write" },
  "cache/put-batch": { member: "results", newWork: "write" },
  "cache/delete": { member: "version", newWork: "write" },
  "cache/delete-prefix": { member: "deleted" },
  "cache/watch-keys": { member: "state", mayOverlap: true, isNew: true },
  "cache/add": { member: "sum", newWork: "write" },
  "cache/fill": { member: "status", wins: true, waitMsMin: 100, hasPayloads: true },
};

/** `trine.request` may call a route that is not listed. */
export function traitsOf(route: string): Traits {
  return ROUTES[route as keyof Routes] ?? {};
}
