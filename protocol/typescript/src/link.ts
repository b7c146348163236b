// The stream of the client-side cache. It fetches copies, renews their leases, confirms the node's notices, and reports which copies are
// read. The copies belong to the stream, and end with it.
//
// No request is repeated here. An ordinary read follows a fetch that has failed, and a lease that is not renewed expires.

import type { Address } from "./addresses.js";
import { encodeRequest } from "./body.js";
import { isOfNode } from "./call.js";
import { moment } from "./clock.js";
import { Copies, type GivenLease, type Lease } from "./copies.js";
import { hasCode, TrineError } from "./errors.js";
import { afterReading, Exchange, read } from "./exchange.js";
import type { Nodes } from "./http.js";
import { parse } from "./json.js";
import { Stream } from "./stream.js";
import { patience, setTimeout } from "./timers.js";
import type { Entry } from "./wire.js";

/** A third of a lease, which therefore survives the loss of one renewal. */
const RENEW_MS = 130;
/** The longest wait for an answer. It is less if the client has a short deadline, most of which is left for the ordinary read. */
const ANSWER_MS_MAX = 2_000;
/** With so many requests unanswered, a read does not ask for a copy. The rest of the stream is for renewals and confirmations. */
const FETCHES_MAX = 512;
/** A node logs each refusal, so the client remembers this many keys that it may not copy. */
const FORBIDDEN_KEYS_MAX = 4_096;

interface Answer {
  entry?: Entry;
  lease?: GivenLease;
}

export class Link {
  readonly copies: Copies;
  isClosed = false;
  readonly #stream: Stream;
  readonly #forbiddenKeys = new Set<string>();
  #isRenewalDue = false;

  constructor(
    private readonly nodes: Nodes,
    private readonly address: Address,
    bytesMax: number,
  ) {
    this.copies = new Copies(bytesMax);
    this.#stream = new Stream(address, {
      onRefusal: (refusal) => address.lanes.noteRefusal(refusal),
      onRetired: () => {
        this.isClosed = true;
        this.copies.clear();
      },
      onUnsent: (exchange) => exchange.fail(new Error("there is no stream")),
      onNotice: (text) => this.#onNotice(text),
    });
  }

  mayFetch(key: string): boolean {
    return this.#stream.hasRoom() && this.#stream.load < FETCHES_MAX && !this.#forbiddenKeys.has(key);
  }

  /** Reads a key, and keeps a copy if the node allows that. Resolves to nothing after any failure. */
  async fetch(key: string): Promise<Answer | undefined> {
    const fetch = this.copies.ask(key);
    let answer: Answer | undefined;
    try {
      answer = await this.#call("cache/get-copy", { key });
    } catch (error) {
      if (hasCode(error, "Forbidden")) this.#noteForbidden(key);
      // The next link goes to the node that serves the ordinary read.
      if (error instanceof TrineError && isOfNode(error)) this.#leaveNode(error);
    }
    this.copies.finish(fetch, answer);
    this.renewSoon();
    return answer;
  }

  /** Call it after a read. Leases are renewed only while their copies are in use. */
  renewSoon(): void {
    if (this.#isRenewalDue) return;
    this.#isRenewalDue = true;
    setTimeout(() => {
      this.#isRenewalDue = false;
      const used = this.copies.takeUsedLeases();
      for (const lease of used) this.#renew(lease).catch(() => {});
      for (const report of this.copies.takeReports()) this.#call("cache/report-copies", report).catch(() => {});
      if (used.length > 0) this.renewSoon();
    }, RENEW_MS).unref();
  }

  async #renew(lease: Lease): Promise<void> {
    const asked = moment();
    const answer = await this.#call("cache/keep-copies", { group: lease.group, number: lease.number });
    this.copies.renewed(lease, asked, answer.lease);
  }

  #onNotice(text: string): void {
    const { group, notice, keys = [] } = parse(text) as { group: number; notice: number | bigint; keys?: string[] };
    this.copies.drop(group, keys);
    // If the confirmation is lost, the writer waits until the lease expires.
    this.#call("cache/drop-copies", { group, notice }).catch(() => {});
  }

  #noteForbidden(key: string): void {
    if (this.#forbiddenKeys.size === FORBIDDEN_KEYS_MAX) this.#forbiddenKeys.clear();
    this.#forbiddenKeys.add(key);
  }

  #leaveNode(error: TrineError): void {
    this.nodes.moveFrom(this.address);
    this.#stream.close(error);
  }

  async #call(route: string, request: object): Promise<Answer> {
    if (!this.#stream.hasRoom()) throw new Error("the stream takes no further call");
    const { clock, connection } = this.nodes;
    const body = encodeRequest(request, { asksRaw: route === "cache/get-copy" });
    const limitMs = Math.min(Math.max(ANSWER_MS_MAX, patience.ms), Math.ceil(connection.deadline / 3));
    const exchange = new Exchange(this.address, route, () => body, limitMs);
    const timer = afterReading(limitMs, () => exchange.giveUp(`no answer in ${limitMs} ms`), clock);
    this.#stream.carry(exchange);
    try {
      return read(exchange, await exchange.answered) as Answer;
    } finally {
      clock.clearTimeout(timer);
    }
  }
}
