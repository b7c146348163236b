// What the main thread and the client's own thread tell each other. Each `id` names one lease: a delivery or a grant.

import type { Moment } from "./clock.js";
import type { Request } from "./http.js";
import type { Delivery } from "./wire.js";

/** The request that ends an attempt, without its queue and receipt. */
export type Report = { [R in "ack" | "nack" | "snooze"]: { route: R } & Omit<Request<`queue/${R}`>, "queue" | "receipt"> }[
  | "ack"
  | "nack"
  | "snooze"];

export interface Taking {
  worker: number;
  queue: string;
  concurrency: number;
  consumer: string;
  visibility?: number;
}

export type Order =
  | { is: "take"; taking: Taking }
  | { is: "stop"; worker: number }
  | { is: "hold"; id: number; renew: Request<"lock/renew">; asked: Moment }
  | { is: "drop"; id: number }
  /** The thread sends the report by itself if none has come within the time. */
  | { is: "limit"; id: number; ms: number; report: Report }
  | { is: "report"; id: number; report: Report };

export type News =
  | { is: "ready" }
  | { is: "job"; id: number; worker: number; queue: string; delivery: Delivery; until: Moment }
  | { is: "held"; id: number; until: Moment }
  | { is: "lost"; id: number; why: string }
  /** `refusal` is present if the report has certainly had no effect. */
  | { is: "reported"; id: number; refusal?: string }
  | { is: "trouble"; worker: number; error: { code: string; detail: string }; isFatal: boolean }
  /** One queue of the worker has no request and no job left. */
  | { is: "stopped"; worker: number };

/** Sends what comes up in one turn of the event loop as one message. */
export class Outbox<T> {
  #items: T[] = [];

  constructor(private readonly port: { postMessage(items: T[]): void }) {}

  add(item: T): void {
    if (this.#items.push(item) === 1) setImmediate(() => this.flush());
  }

  flush(): void {
    if (this.#items.length) this.port.postMessage(this.#items.splice(0));
  }
}
