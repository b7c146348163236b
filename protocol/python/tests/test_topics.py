"""Topics and their listeners, on real nodes."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine._client.requests import ordered_queue

from .cluster import ADDRESSES, eventually, taken, until
from .test_verbs import WithWorker


async def body_or_gap(listener: trine.Listener, skipping: bytes | None = None) -> bytes | trine.Gap:
    heard = (message if isinstance(message, trine.Gap) else message.body async for message in listener)
    return await asyncio.wait_for(anext(each async for each in heard if each != skipping), 60)


class Topics(WithWorker):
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

    async def test_a_publisher_learns_how_many_queues_get_its_message(self) -> None:
        topic = self.t.topic(f"{self.tag}orders")
        await topic.declare()
        await topic.subscribe(self.queue.name, "paid")
        paid, payed = await topic.publish_many([topic.prepare("", routing_key=key) for key in ("paid", "payed")])
        self.assertEqual((paid.subscriptions, payed.subscriptions, paid), (1, 0, (paid.id, False, paid.reached)))

        await topic.declare(refuse_unrouted=True)
        await topic.declare()
        shown = await topic.show()
        self.assertEqual((shown.refuse_unrouted, shown), (True, (shown.line, shown.subscriptions)))
        with self.assertRaises(errors.InvalidArgument) as refused:
            await topic.publish("", routing_key="payed")
        self.assertEqual(refused.exception.reason, "unrouted")
        await topic.declare(refuse_unrouted=False)
        self.assertEqual((await topic.publish("", routing_key="payed")).subscriptions, 0)

    async def test_a_declared_queue_is_no_topic_and_an_undeclared_one_is_adopted(self) -> None:
        await self.queue.declare()
        with self.assertRaisesRegex(errors.NoSuchQueue, "but a queue"):
            await self.t.topic(self.queue.name).publish("")
        topic = self.t.topic(f"{self.tag}early")
        await self.t.queue(topic.name).send("")
        await topic.declare()
        self.assertEqual((await topic.show()).adopted, 1)

    def test_a_publish_keeps_its_place_among_the_sends(self) -> None:
        self.assertEqual(ordered_queue(wire.Publish(wire.EnqueueBatch("orders", []))), "orders")

    async def test_a_filter_in_another_syntax_gets_one_warning(self) -> None:
        topic = self.t.topic(f"{self.tag}orders")
        await topic.declare()
        foreign = ["order.>", "order%", "order/+/paid", "paid,placed", "^order", "paid$", "a[bc]", "a\\d"]
        with self.assertLogs("trine.topics") as logged:
            for _ in range(2):
                await topic.subscribe(self.queue.name, "order.*", "c++", "$SYS.#", "a>b", "a%20b", *foreign, lease=60)
        self.assertEqual([line.split("'")[3] for line in logged.output], foreign)

    async def test_a_stuck_listener_gets_a_gap_and_goes_on(self) -> None:
        topic = self.t.topic(f"{self.tag}prices")
        await topic.declare()

        async def is_drained() -> bool:
            return (await topic.show()).line.backlog == 0

        with mock.patch("trine.listener.RENEW_S", 0.05):
            async with topic.listen() as stuck, topic.listen() as healthy:
                await self.t.queue(stuck.queue).declare(messages_max=2)
                await topic.publish_many(["old"] * 5)
                await eventually(is_drained)
                self.assertEqual(await body_or_gap(stuck, skipping=b"old"), trine.Gap(topic.name))
                await topic.publish("new")
                self.assertEqual(await body_or_gap(stuck, skipping=b"old"), b"new")
                self.assertEqual([await body_or_gap(healthy) for _ in range(6)], [b"old"] * 5 + [b"new"])

    async def test_a_lost_answer_to_a_renewal_hides_no_gap(self) -> None:
        topic, real_call = self.t.topic(f"{self.tag}prices"), self.t.caller.call
        await topic.declare()
        # For each request, whether it has made the subscription.
        made: list[bool] = []

        async def call(request: Any, *more: Any) -> Any:
            answer = await real_call(request, *more)
            if isinstance(request, wire.SubscribeQueue):
                made.append(answer.made)
                if answer.made and len(made) > 1:
                    raise errors.OutcomeUnknown("cut off")
            return answer

        with mock.patch("trine.listener.RENEW_S", 0.05), mock.patch.object(self.t.caller, "call", call):
            async with topic.listen() as listener:
                heard = asyncio.create_task(body_or_gap(listener))
                await topic.unsubscribe(listener.queue)
                await until(lambda: made.count(True) == 2 and not made[-1])
                await topic.publish(7)
                self.assertEqual((await heard, await body_or_gap(listener)), (trine.Gap(topic.name), b"7"))

    def test_a_listener_without_await_unsubscribes_at_its_end(self) -> None:
        with trine.sync.connect(ADDRESSES) as t:
            topic = t.topic(f"{self.tag}prices")
            topic.declare()
            with topic.listen("tea") as listener:
                self.assertEqual(topic.publish(1, routing_key="coffee").subscriptions, 0)
                topic.publish_many([2, 3], routing_key="tea")
                for price in (b"2", b"3"):
                    self.assertEqual(next(iter(listener))[:3], (topic.name, "tea", price))
            self.assertEqual((list(listener), topic.show().subscriptions), ([], ()))
