// The steps of one attempt.
//
// A step that has to wait ends the attempt from outside, and its promise never settles. An exception would run the handler's `catch`,
// which might swallow it, or undo the earlier steps.

import { type Scope, scope } from "./context.js";
import { TrineError } from "./errors.js";
import type { Nodes, Request } from "./http.js";
import { encode } from "./json.js";
import type { Lease } from "./keeper.js";
import type { QueueReceipt, Step } from "./wire.js";

type Fields = Pick<Request<"queue/step">, "sleep_ms" | "wait" | "call"> & { result?: unknown };

export class Steps {
  readonly #used = new Set<string>();
  readonly #running = new Set<Promise<unknown>>();
  #stored?: Promise<{ key: string; steps: Step[] }>;
  #waitMs = Infinity;
  #isClosed = false;

  constructor(
    private readonly nodes: Nodes,
    private readonly delivery: QueueReceipt,
    private readonly lease: Lease,
    private readonly attempt: { suspend(delay: number): void; refuseStep(): void; reject(error: unknown): void },
  ) {}

  /** `fields` gets the step's idempotency key. It is called only if the step has no outcome yet. */
  async take(kind: Step["kind"], name: string, fields: (key: string) => Fields | Promise<Fields>): Promise<Step> {
    const outer = scope.getStore();
    if (typeof name !== "string" || !name || Buffer.byteLength(name) > 128) throw new TypeError("the name of a step has 1 to 128 bytes");
    if (outer?.step) throw new TypeError(`the step '${name}' is inside the step '${outer.step}': put it after that one`);
    if (this.#used.has(`${kind} ${name}`)) throw new TypeError(`the step '${name}' is used twice: in a loop, add the index to its name`);
    this.#used.add(`${kind} ${name}`);
    if (this.#isClosed) return new Promise(() => this.attempt.refuseStep());
    const running = this.#run(kind, name, (key) => scope.run({ ...(outer as Scope), step: name }, fields, key));
    this.#running.add(running);
    const step = await running.finally(() => this.#running.delete(running));
    if (step && step.state !== "waiting") return step;
    if (step) {
      this.#waitMs = Math.min(this.#waitMs, step.left_ms ?? 0);
      // A step that has failed meanwhile reaches the handler first, so that the failure counts.
      void this.close().then(() => setImmediate(() => this.attempt.suspend(this.#waitMs)));
    }
    return new Promise(() => {});
  }

  /** Starts no further step, and resolves when those that run are stored. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.allSettled(this.#running);
  }

  async #run(kind: Step["kind"], name: string, fields: (key: string) => Fields | Promise<Fields>): Promise<Step | undefined> {
    this.#stored ??= this.nodes.call("queue/steps", this.delivery);
    const { key, steps } = await this.#stored;
    const stored = steps.find((step) => step.kind === kind && step.name === name);
    if (stored?.state === "done" || stored?.state === "timed_out") return stored;
    this.lease.check();
    const { result, ...rest } = await fields(`${key}:${name}`);
    try {
      return await this.nodes.call("queue/step", { ...this.delivery, name, ...rest, result: kind === "run" ? encode(result) : undefined });
    } catch (error) {
      // For a result that has no JSON or is too large, a retry would only repeat the work.
      if (error instanceof TrineError && error.code !== "TooLarge") throw error;
      this.attempt.reject(error);
      return undefined;
    }
  }
}
