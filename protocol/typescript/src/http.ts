// What the calls of one client share: the address at which they begin, and the slots for which they wait in line.
// `call.ts` runs each call.

import { Address } from "./addresses.js";
import type { Body } from "./body.js";
import { Call, type Progress } from "./call.js";
import type { Moment } from "./clock.js";
import type { TrineError } from "./errors.js";
import { Slots } from "./slots.js";
import { type Clock, realClock } from "./timers.js";
import type { Failure, Routes } from "./wire.js";

/** A slow cluster gets so long after the end of a wait to say how it has ended. */
const OVERTIME_MS = 3_500;

export interface Connection {
  urls: string[];
  token?: string;
  tls?: { ca?: string; cert?: string; key?: string };
  deadline: number;
}

export type Request<R extends keyof Routes> = Routes[R]["request"];
export type Answer<R extends keyof Routes> = Routes[R]["answer"];

export interface Abortable {
  /** Ends the call, which then throws the signal's reason. A request that was already sent may still take effect. */
  signal?: AbortSignal;
}

export interface CallOptions<A> extends Abortable {
  /** A repetition could do harm, so an unknown outcome ends the call. */
  once?: boolean;
  /** The call ends after so many milliseconds and the request's wait. */
  deadline?: number;
  /** Shortens the time after which a try without an answer is joined by another. */
  overlapMs?: number;
  /** Gives the body to send in place of the request. It is called after any wait for a slot, and again before each write. */
  compose?: () => Body;
  /** The slots that the call takes; by default one. */
  slots?: number;
  /** The node may hold the answer back although the request has no `wait_ms`. Like a long poll, the call then takes no slot. */
  mayWait?: boolean;
  /** The call goes on with work that has begun elsewhere, such as in a batch. */
  resumes?: Progress;
  /** As in `BodyOptions`. */
  isVerbatim?: boolean;
  /** Is called before each try, with the last error. */
  onTry?: (error?: TrineError) => void;
  /** Gets the errors that a failover no longer explains. */
  onOutage?: (error: TrineError) => void;
  /** Gets a time before the try that has succeeded, from which a lease counts. */
  onAnswer?: (asked: Moment) => void;
  /** Finds a failure inside an answer. */
  failure?: (answer: A) => Failure | undefined;
}

export class Nodes {
  readonly addresses: Address[] = [];
  /** Where a call begins. */
  current: Address;
  /** Is set from a failure until a node has answered. */
  isUnsure = false;
  /** A busy node may let one kind of new work wait for seconds. If that shared its slots, the other calls would wait as long. */
  readonly slots = { send: new Slots(), write: new Slots(), take: new Slots(), other: new Slots() };

  constructor(
    readonly connection: Connection,
    readonly clock: Clock = realClock,
  ) {
    for (const url of connection.urls) this.addresses.push(new Address(url, connection, this.addresses));
    this.current = this.addresses[0] as Address;
  }

  get hasReachedNode(): boolean {
    return this.addresses.some(({ seems }) => seems === "node");
  }

  /** Only other programs have ever answered. */
  get isMisdirected(): boolean {
    return this.addresses.every(({ seems }) => seems === "wrong");
  }

  call<R extends keyof Routes>(route: R, request: Request<R>, options: CallOptions<Answer<R>> = {}): Promise<Answer<R>> {
    return new Call(this, route, request, options).run();
  }

  stayAt(address: Address): void {
    this.current = address;
    this.isUnsure = false;
  }

  /** Many calls fail at an address at once. Only the first moves on, or a later one would lead the client away from a healthy node. */
  moveFrom(address: Address): void {
    if (this.current !== address) return;
    this.current = address.next;
    this.isUnsure = true;
  }

  /** The whole time for an operation that its caller lets wait so long. One that does not wait is an ordinary call. */
  limitFor(waitMs: number): number {
    const { deadline } = this.connection;
    return waitMs > 0 ? waitMs + Math.min(deadline, OVERTIME_MS) : deadline;
  }
}
