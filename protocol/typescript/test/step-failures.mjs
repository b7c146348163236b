// Failures in the history of a job: retries, compensation, replays, calls, and the first of several waits.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { inherits } from "node:util";
import { api, fixture, PATIENCE_MS, recorder, until, WAIT } from "./setup.mjs";

const DAY_MS = 86_400_000;
const DOWN = new Error("down");
const REFUSED = new api.UnrecoverableError("refused");

/** Runs one job with three quick attempts. Its handler also gets `step`, which fails with the given errors in turn, and then works. */
async function start({ trine, queue, task, work }, handler, options = {}) {
  const effects = [];
  const perform = (name, errors) => {
    const error = errors[effects.filter((effect) => effect === name).length];
    effects.push(name);
    if (error) throw error;
  };
  const run = (job) => handler(job, (name, ...errors) => job.step(name, () => perform(name, errors)), effects);
  const flow = task("flow", run, { attempts: 3, backoff: { type: "fixed", delay: 1 }, ...options });
  const events = work();
  const sent = await flow.send(undefined, { unique: "order" });
  const ask = (route) => trine.request(route, { queue, job: { id: Number(sent.id) } });
  return {
    events,
    effects: () => effects.join(" "),
    result: () => flow.result(sent, WAIT),
    signal: (name, value) => flow.signal({ unique: "order" }, name, value),
    storedSteps: async () => (await ask("queue/state")).steps,
    runNow: () => ask("queue/run"),
    isDelayed: (name) =>
      until(async () => {
        const { state, steps } = await ask("queue/state");
        return state === "delayed" && (!name || steps?.some((step) => step.name === name));
      }),
  };
}

/** Refunds an order that cannot be shipped. */
function saga(...shipErrors) {
  return async (_, step) => {
    await step("charge");
    try {
      await step("ship", ...shipErrors);
    } catch (error) {
      await step("refund");
      throw error;
    }
  };
}

describe("a step that fails", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("is not compensated while it is retried or snoozed", async (t) => {
    const job = await start(fixture(t), saga(DOWN, new api.Snooze(0), new api.Snooze(0), DOWN));
    await job.result();
    assert.equal(job.effects(), "charge ship ship ship ship ship");
    await until(() => job.events.failed.length === 2);
    assert.equal(job.events.failed[1][1], DOWN);
  });

  test("never runs again once it is compensated", async (t) => {
    const job = await start(fixture(t), saga(DOWN, DOWN, DOWN));
    const first = await job.result().catch(String);
    assert.match(first, /down \[at step-failures/);
    await job.runNow();
    assert.equal(await job.result().catch(String), first);
    assert.equal(job.effects(), "charge ship ship ship refund");
  });

  test("lets the handler free what it holds, and knows its last attempt", async (t) => {
    const job = await start(fixture(t), (job, step, effects) =>
      step("ship", DOWN, DOWN, DOWN).catch((error) => effects.push(`${error.name}/${job.isLastAttempt}`)),
    );
    await job.result();
    assert.equal(job.effects(), "ship SuspendedError/false ship SuspendedError/false ship Error/true");
  });

  test("gets an attempt for each round of a loop, until it is compensated", async (t) => {
    const job = await start(fixture(t), async (_, step) => {
      for (let round = 1; ; round++) await step("ship", ...Array(5).fill(DOWN)).catch(() => round === 5 && step("refund"));
    });
    await assert.rejects(job.result(), /a loop keeps taking it/);
    assert.equal(job.effects(), "ship ship ship ship ship refund");
  });

  test("runs again after a redrive unless it was handled, and the dead job keeps a signal", async (t) => {
    const job = await start(fixture(t), async (job, step) => {
      await job.all([() => step("mail", REFUSED), () => step("one").then(() => step("two"))]);
      return job.wait("paid");
    });
    await assert.rejects(job.result(), /refused/);
    await job.signal("paid", 7);
    await job.runNow();
    assert.equal(await job.result(), 7);
    assert.equal(job.effects(), "mail one two mail");
  });

  test("runs again if the handler or a branch snoozes for it", async (t) => {
    const job = await start(fixture(t), async (job, step) => {
      const insist = (name) => step(name, REFUSED, REFUSED).catch(() => Promise.reject(new api.Snooze(0)));
      await insist("ask");
      await job.all([() => insist("ship")]).catch(() => step("refund"));
      return job.first("race", { snoozes: () => insist("poll"), ends: () => 7 });
    });
    assert.deepEqual(await job.result(), ["ends", 7]);
    assert.equal(job.effects(), "ask ask ask ship ship ship poll");
  });

  test("uses only attempts of its own", async (t) => {
    const job = await start(fixture(t), async (_, step) => {
      for (const month of "abc") await step(month, DOWN, DOWN);
    });
    await job.result();
    assert.equal(job.effects(), "a a a b b b c c c");
  });

  test("throws an equal error in a replay", async (t) => {
    class Declined extends RangeError {}
    const cause = Object.assign(new TypeError("reset"), { code: "ECONNRESET" });
    const declined = Object.assign(new Declined("no funds", { cause }), { code: 51, card: { last: "42" } });
    const long = Object.assign(new Error("😀\0".repeat(9_000)), { body: "x".repeat(9_000), code: "LONG" });
    long.cycle = long;
    const thrown = [declined, "a text", { status: 500 }, new DOMException("late", "TimeoutError"), long];
    let caught;
    const job = await start(fixture(t), async (job) => {
      const fail = (error, index) => job.step(`${index}`, () => Promise.reject(error), { attempts: 1, errors: [Declined] });
      caught = (await Promise.allSettled(thrown.map(fail))).map(({ reason }) => reason);
      await job.wait("go");
    });
    await job.isDelayed("go");
    assert.equal(caught[0], declined);
    await job.signal("go");
    await job.result();
    assert.notEqual(caught[0], declined);
    assert.deepEqual([caught[0].cause, ...caught.slice(0, 3)], [cause, ...thrown.slice(0, 3)]);
    assert.deepEqual([caught[3].code, caught[4].code, caught[4].message.slice(0, 3)], [DOMException.TIMEOUT_ERR, "LONG", "😀\0"]);
  });

  test("keeps a class that is not listed, so that a replay finishes the compensation", async (t) => {
    const job = await start(fixture(t), (_, step) => {
      class Refusal extends api.UnrecoverableError {}
      class Other extends Refusal {}
      class Declined extends Refusal {
        remedy() {
          return "refund";
        }
      }
      const isDeclined = (error) => !(error instanceof Other) && error instanceof Refusal && error instanceof Declined;
      return step("ship", new Declined("no")).catch((error) => isDeclined(error) && step(error.remedy(), DOWN));
    });
    await job.result();
    assert.equal(job.effects(), "ship refund refund");
    assert(![null, 7, {}, DOWN].some((value) => value instanceof TypeError));
  });

  for (const otherWay of ["ends", "mails"]) {
    test(`stops a replay that ${otherWay} because its copy lacks the class`, async (t) => {
      function OldStyle() {}
      inherits(OldStyle, Error);
      const errors = [];
      const job = await start(fixture(t), (job, step) => {
        const shipping = job.step("ship", () => Promise.reject(new OldStyle()), { attempts: 1, errors });
        return shipping.catch((error) => (error instanceof OldStyle ? step("refund", DOWN) : otherWay === "mails" && step("mail")));
      });
      await assert.rejects(job.result(), /add OldStyle/);
      errors.push(OldStyle);
      await job.runNow();
      await job.result();
      assert.equal(job.effects(), "refund refund");
    });
  }

  test("ends the snoozes that follow its compensation, until a redrive", async (t) => {
    let polls = 0;
    const poll = () => ++polls < 105 && Promise.reject(new api.Snooze(0));
    const job = await start(fixture(t), (job, step) => saga(REFUSED)(job, step).catch(poll));
    await assert.rejects(job.result(), /snooze inside a step/);
    await job.runNow();
    await job.result();
    assert.equal(job.effects(), "charge ship refund");
  });

  test("leaves room for a compensation, among many large ones", async (t) => {
    const large = Object.assign(new RangeError("x".repeat(9_000)), { code: 51 });
    const seen = [];
    const job = await start(fixture(t), async (job, step) => {
      const ship = (_, parcel) => job.step(`${parcel}`, () => Promise.reject(large), { attempts: 1 });
      seen.push((await Promise.allSettled(Array.from({ length: 80 }, ship))).at(-1).reason);
      await step("refund", DOWN);
    });
    await job.result();
    assert.deepEqual([seen[0], seen[0].code, seen[0].constructor], [seen[1], 51, RangeError]);
  });

  test("starts no clean-up step if a deploy has interrupted it", async (t) => {
    const own = fixture(t);
    const handler = (job, step, effects) => {
      const build = () => effects.push("build") > 1 || once(job.signal, "abort").then(() => Promise.reject(DOWN));
      return job.step("build", build).finally(() => step("destroy"));
    };
    const job = await start(own, handler, { attempts: 1 });
    await until(job.effects);
    await job.events.worker.close({ force: true });
    own.work();
    await job.result();
    assert.equal(job.effects(), "build build destroy");
  });

  for (const combinator of ["job.all", "Promise.all"]) {
    test(`is compensated only after the other steps of ${combinator}`, async (t) => {
      const job = await start(fixture(t), (job, step) => {
        const both = [() => step("car", REFUSED), () => step("hotel", DOWN, DOWN)];
        return (combinator === "job.all" ? job.all(both) : Promise.all(both.map((run) => run()))).catch(() => step("undo"));
      });
      await job.result();
      assert.equal(job.effects(), "car hotel hotel hotel undo");
    });
  }

  test("leaves a branch that waits behind, in each round of a loop", async (t) => {
    const job = await start(fixture(t), async (job, step) => {
      for (const round of "ab") {
        await job.all([() => step(round, REFUSED), () => job.wait("go").then(() => step(`ship ${round}`))]).catch(() => {});
      }
      await step("refund");
      return job.wait("go");
    });
    await job.isDelayed("refund");
    await job.signal("go", 7);
    assert.equal(await job.result(), 7);
    assert.equal(job.effects(), "a b refund");
  });

  test("can be run now without ending the sleep beside it", async (t) => {
    const handler = (job, step) => job.all([() => step("warn", DOWN), () => job.sleep("day", DAY_MS).then(() => step("delete"))]);
    const job = await start(fixture(t), handler, { backoff: { type: "fixed", delay: 600_000 } });
    await job.isDelayed();
    await job.runNow();
    await job.isDelayed();
    assert.equal(job.effects(), "warn warn");
  });

  test("is neither repeated nor compensated if only its result is too large", async (t) => {
    const job = await start(fixture(t), (job, step, effects) =>
      job.step("large", () => "x".repeat((1 << 20) + effects.push("large"))).catch(() => step("undo")),
    );
    await assert.rejects(job.result(), /TooLarge/);
    await job.runNow();
    await assert.rejects(job.result(), /rename the step/);
    assert.equal(job.effects(), "large");
  });
});

describe("a job that waits", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("gets the earliest outcome from job.first, also in a loop", async (t) => {
    const own = fixture(t);
    const job = await start(own, async (job) => {
      await assert.rejects(job.first("none", {}), /labelled functions/);
      const round = (n) => job.first(`round ${n}`, { remind: () => job.wait(`remind ${n}`), paid: () => job.wait("paid") });
      return [...(await round(0)), ...(await round(1))];
    });
    await job.signal("remind 0", 1);
    await job.isDelayed("remind 1");
    await job.events.worker.close();
    await job.signal("paid", 2);
    // Ages have whole milliseconds.
    await until(async () => (await job.storedSteps()).some(({ name, age_ms }) => name === "paid" && age_ms > 1));
    await job.signal("remind 1", 3);
    own.work();
    assert.deepEqual(await job.result(), ["remind", 1, "paid", 2]);
  });

  test("drops a losing step that has attempts left, and gets the error of the winner", async (t) => {
    const job = await start(fixture(t), async (job, step) => {
      const error = await job.first("race", { slow: () => step("slow", DOWN), bad: () => step("bad", REFUSED) }).catch(String);
      await job.sleep("nap", 50);
      return error;
    });
    assert.equal(await job.result(), "UnrecoverableError: refused");
    assert.equal(job.effects(), "slow bad");
  });

  test("gives up a dead call, which a bulk retry then leaves", async (t) => {
    const [own, other] = [fixture(t), fixture(t)];
    const ship = other.task("ship", () => Promise.reject(REFUSED));
    other.work();
    const job = await start(own, (job, step) => job.call("ship", ship).catch(() => step("refund")));
    await job.result();
    const { messages } = await own.trine.request("queue/retry", { queue: other.queue, state: "dead" });
    assert.deepEqual([messages, job.effects()], [0, "refund"]);
  });

  test("compensates for no request that is refused", async (t) => {
    const own = fixture(t);
    const job = await start(own, (job, step) => job.sleep("too long", 10_000 * DAY_MS).catch(() => step("refund").catch(() => {})));
    await assert.rejects(job.result(), /sleep_ms/);
    assert.equal(job.effects(), "");
  });

  test("needs one request for each call and no cache key, even if the called job acknowledges itself", async (t) => {
    const proxy = await recorder();
    const [own, other] = [fixture(t, { urls: proxy.url }), fixture(t, { urls: proxy.url })];
    const double = other.task("double", ({ data, queue, receipt }) => 2 * data || other.trine.request("queue/ack", { queue, receipt }));
    const { completed } = other.work({ concurrency: 1 });
    const numbers = [...Array(12).keys()];
    const job = await start(own, (job) => job.all(numbers.map((n) => () => job.call(`${n}`, double, n))));
    assert.deepEqual((await job.result()).slice(0, 3), [null, 2, 4]);
    // A slow request is sent again, with the same receipt.
    const requests = new Set(proxy.to("queue/step").map(({ body }) => `${body.receipt} ${body.name}`));
    assert.equal(requests.size, numbers.length);
    assert(!proxy.to("queue/ack").some(({ body }) => body.queue === other.queue && body.result));
    await until(() => completed.length >= numbers.length - 1);
  });

  test("snoozes while there is no room to begin, and runs no step that is one too many", async (t) => {
    let history = { key: "", steps: [], wait_ms: DAY_MS };
    const proxy = await recorder(({ route }) => route === "queue/resume-steps" && history);
    const job = await start(fixture(t, { urls: proxy.url }), (_, step) => step("more"));
    await job.isDelayed();
    history = { key: "", steps: Array.from({ length: 10_000 }, (_, n) => ({ kind: "run", name: `${n}`, state: "done" })) };
    await job.runNow();
    await assert.rejects(job.result(), /go on in a new job/);
    assert.equal(job.effects(), "");
  });
});
