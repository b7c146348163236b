"""Topics and their listeners, on real nodes."""

from __future__ import annotations

import asyncio
from unittest import mock

import trine
import trine.sync
from trine import errors

from .cluster import ADDRESSES, OnNodes, needs_nodes, taken
from .test_verbs import WithWorker


@needs_nodes
class Topics(OnNodes, WithWorker):
    async def test_a_queue_gets_the_messages_and_tasks_that_its_filter_matches(self) -> None:
        topic, queue = self.t.topic(f"{self.tag}orders"), self.queue
        with self.assertRaisesRegex(errors.NoSuchQueue, "no topic"):
            await topic.publish("early")
        self.assertEqual((await topic.declare(), await topic.subscribe(queue.name, "*.paid")), (True, True))
        batch = [topic.prepare("a", routing_key="eu.placed"), topic.prepare("b", routing_key="eu.paid", priority=3)]
        for is_repeated in (False, True):
            self.assertEqual([sent.duplicate for sent in await topic.publish_many(batch, dedup_id="d")], [is_repeated] * 2)
        async with await taken(queue) as job:
            self.assertEqual((job.text, job.attributes.priority, job.headers["trine:topic"]), ("b", 3, topic.name))

        billed: asyncio.Queue[int] = asyncio.Queue()

        @self.t.task(queue=queue.name)
        async def bill(order: int) -> None:
            await billed.put(order)

        await topic.publish(bill.prepare(17), routing_key="us.paid")
        self.work()
        self.assertEqual(await asyncio.wait_for(billed.get(), 60), 17)
        self.assertEqual([(line.topic, line.subscriptions) for line in await self.t.topics(self.tag)], [(topic.name, 1)])
        await queue.declare()
        self.assertEqual((await self.t.topic(queue.name).delete(), await topic.delete()), (False, True))

    async def test_a_listener_tells_of_a_gap_and_of_the_end_of_its_topic(self) -> None:
        topic = self.t.topic(f"{self.tag}prices")
        await topic.declare()
        with mock.patch("trine.listener.RENEW_S", 0.05):
            async with topic.listen() as listener:
                heard = aiter(listener)
                self.assertTrue((await topic.unsubscribe(listener.queue)).existed)
                self.assertEqual(await asyncio.wait_for(anext(heard), 60), trine.Gap(topic.name))
                await topic.publish("7", routing_key="tea")
                self.assertEqual((await asyncio.wait_for(anext(heard), 60))[:3], (topic.name, "tea", b"7"))
                await topic.delete()
                with self.assertRaises(errors.NoSuchQueue):
                    await asyncio.wait_for(anext(heard), 60)

    def test_a_listener_without_await_unsubscribes_at_its_end(self) -> None:
        with trine.sync.connect(ADDRESSES) as t:
            topic = t.topic(f"{self.tag}prices")
            topic.declare()
            with topic.listen("tea") as listener:
                topic.publish(1, routing_key="coffee")
                topic.publish_many([2, 3], routing_key="tea")
                for price in (b"2", b"3"):
                    self.assertEqual(next(iter(listener))[:3], (topic.name, "tea", price))
            self.assertEqual((list(listener), topic.show().subscriptions), ([], ()))
