// Topics and their listeners.

import assert from "node:assert/strict";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { fixture, PATIENCE_MS, standIn, until } from "./setup.mjs";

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
    await until(() => billed.includes(3));
    assert.deepEqual(billed, [1, 3]);
    assert.equal((await trine.topics(queue))[0].subscriptionCount, 1);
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
