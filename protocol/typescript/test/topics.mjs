// Topics and their listeners.

import assert from "node:assert/strict";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { fixture, PATIENCE_MS, recorder, standIn, until } from "./setup.mjs";

const LOST = { code: "OutcomeUnknown", outcome: "unknown", detail: "no answer from the leader" };
const NOT_DONE = { code: "NoLeader", outcome: "not_done", detail: "no leader" };

/** A proxy that loses the answer to each request which has made a subscription. */
function losingMade(trine) {
  return recorder(async ({ route, body }) => {
    if (route !== "topic/subscribe") return undefined;
    const answer = await trine.request(route, body).catch(() => undefined);
    return answer?.made === false ? answer : LOST;
  });
}

describe("a topic", { concurrency: true, timeout: 3 * PATIENCE_MS }, () => {
  test("gives a queue a matching task once, although an answer is lost", async (t) => {
    const { trine, queue, task, work } = fixture(t);
    const topic = trine.topic(`${queue}.events`);
    await assert.rejects(topic.publish(1), { code: "NoSuchQueue" });
    await topic.declare();
    await topic.subscribe(queue, { filters: ["*.paid"] });
    const billed = [];
    const bill = task("bill", ({ data }) => void billed.push(data));
    let hasLost = false;
    const losing = await standIn(async (path, asked) => {
      if (hasLost || path !== "/v1/topic/publish-batch") return undefined;
      hasLost = true;
      await trine.request("topic/publish-batch", await json(asked));
      return "hang up";
    });
    const behindProxy = fixture(t, { urls: losing }).trine.topic(topic.name);
    assert.equal((await behindProxy.publishTask(bill, 1, { routingKey: "eu.paid" })).duplicate, false);
    await topic.publishTask(bill, 2, { routingKey: "eu.placed" });
    await topic.publishTask(bill, 3, { routingKey: "us.paid" });
    work({ concurrency: 1 });
    // A job that a blocked event loop gives back runs last.
    await until(() => billed.includes(1) && billed.includes(3));
    assert.deepEqual(billed.sort(), [1, 3]);
    assert.equal((await trine.topics(queue))[0].subscriptionCount, 1);
  });

  test("counts the queues that get a message, can refuse one for none, and warns once of a foreign filter", async (t) => {
    const { trine, queue } = fixture(t);
    const topic = trine.topic(`${queue}.events`);
    const warnings = [];
    const note = ({ message }) => message.includes(topic.name) && warnings.push(message);
    process.on("warning", note);
    t.after(() => process.off("warning", note));
    await topic.declare();
    for (let count = 0; count < 2; count++) await topic.subscribe(queue, { filters: ["paid", "order.>"], lease: 600_000 });
    const [paid, payed] = await topic.publishMany(["paid", "payed"].map((routingKey) => ({ data: 1, routingKey })));
    assert.deepEqual([paid.subscriptions, payed.subscriptions, warnings.length], [1, 0, 1]);
    await topic.declare({ refuseUnrouted: true });
    await topic.declare();
    const { refuseUnrouted, adopted } = await topic.show();
    assert.deepEqual([refuseUnrouted, adopted], [true, 0]);
    await assert.rejects(topic.publish(1, { routingKey: "payed" }), { code: "InvalidArgument" });
  });

  test("gives a stuck listener a gap, although the answer that tells of it is lost", async (t) => {
    const { trine, queue } = fixture(t);
    const topic = trine.topic(queue);
    await topic.declare();
    const losing = await losingMade(trine);
    const listener = await fixture(t, { urls: losing.url }).trine.topic(queue).listen();
    t.after(() => listener.close());
    await trine.request("queue/declare", { queue: listener.queue, policy: { messages_max: 2 } });
    await topic.publishMany(Array(5).fill({ data: "old" }));
    await until(async () => (await topic.show()).backlog === 0);
    await listener.renew();
    await topic.publish("new");
    const heard = new Set();
    for await (const message of listener) {
      heard.add(message.gap ? "gap" : message.data);
      if (heard.has("new")) break;
    }
    assert.deepEqual([...heard], ["gap", "new"]);
  });

  test("gives a listener that is not behind a gap, although the answer that tells of it is lost", async (t) => {
    const { trine, queue } = fixture(t);
    const topic = trine.topic(queue);
    await topic.declare();
    const losing = await losingMade(trine);
    const listener = await fixture(t, { urls: losing.url }).trine.topic(queue).listen();
    t.after(() => listener.close());
    await topic.unsubscribe(listener.queue);
    await topic.publish("missed");
    await listener.renew();
    await topic.publish("new");
    assert.equal((await listener[Symbol.asyncIterator]().next()).value.gap, true);
  });

  test("gives a listener no gap for a renewal that was certainly not executed", async (t) => {
    const faults = [];
    const proxy = await recorder(({ route }) => route === "topic/subscribe" && faults.pop());
    const { trine, queue } = fixture(t, { urls: proxy.url });
    const topic = trine.topic(queue);
    await topic.declare();
    const listener = await topic.listen();
    t.after(() => listener.close());
    const messages = listener[Symbol.asyncIterator]();
    const heard = Promise.all([messages.next(), messages.next()]);
    faults.push(NOT_DONE);
    await listener.renew();
    await topic.publish(1);
    await until(() => proxy.to("queue/ack-batch").length);
    await topic.publish(2);
    assert.deepEqual(
      (await heard).map(({ value }) => value.data),
      [1, 2],
    );
  });

  test("tells its listener of a gap and of its own end, and forgets one that has left its loop", async (t) => {
    const { trine, queue } = fixture(t);
    const topic = trine.topic(queue);
    await topic.declare();
    const listener = await topic.listen({ filters: ["tea"] });
    await topic.unsubscribe(listener.queue);
    await listener.renew();
    await topic.publishMany(["coffee", "tea"].map((routingKey) => ({ data: { price: 7 }, routingKey })));
    const heard = [];
    for await (const message of listener) {
      heard.push(message.gap ? "gap" : `${message.topic} ${message.routingKey} ${message.data.price}`);
      if (heard.length === 2) break;
    }
    assert.deepEqual(heard.sort(), ["gap", `${queue} tea 7`]);
    assert.deepEqual((await topic.show()).subscriptions, []);

    const orphan = await topic.listen();
    const refused = assert.rejects(orphan[Symbol.asyncIterator]().next(), { code: "NoSuchQueue" });
    await topic.delete();
    await orphan.renew();
    await refused;
  });
});
