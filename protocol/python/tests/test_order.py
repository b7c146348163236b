"""The order of enqueues that have to wait, as for a queue that has no room."""

from __future__ import annotations

import asyncio
import unittest
from collections.abc import Iterator
from unittest.mock import patch

from trine import errors, wire
from trine._client import order
from trine._client.client import Client, Settings
from trine._client.permits import Permits
from trine.jobs import Queue

from .cluster import until
from .node import Asked, Node


class Order(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.refusals: dict[bytes, int] = {}
        self.taken: list[bytes] = []
        self.node = await Node(self.answer).start()
        self.addAsyncCleanup(self.node.stop)
        self.client = Client(Settings([self.node.address], "test", deadline_s=20))
        self.addAsyncCleanup(self.client.close)
        await self.send(b"0")

    def answer(self, asked: Asked) -> wire.Enqueued | wire.EnqueuedBatch:
        if isinstance(asked.message, wire.EnqueueBatch):
            full = wire.Error(errors.QueueFull.code, "full", 0, "")
            return wire.EnqueuedBatch(first_id=1, matched=[], refused=[wire.RefusedMessages(0, len(asked.message.messages), full)])
        body = asked.message.body
        if self.refusals.get(body):
            self.refusals[body] -= 1
            raise errors.QueueFull("full", 0, "stored")
        self.taken.append(body)
        return wire.Enqueued(len(self.taken))

    def send(self, body: bytes) -> asyncio.Task[wire.Enqueued]:
        return asyncio.create_task(self.client.call(wire.Enqueue("orders", body)))

    async def test_an_enqueue_that_is_overtaken_is_not_repeated(self) -> None:
        self.refusals = {b"1": 1}
        first, _ = await asyncio.gather(self.send(b"1"), self.send(b"2"), return_exceptions=True)
        self.assertEqual((type(first), self.taken, self.client.lines), (errors.QueueFull, [b"0", b"2"], {}))

    async def test_later_enqueues_wait_for_those_that_are_repeated(self) -> None:
        for crowded_s in (60, 0):
            with self.subTest(crowded_s=crowded_s), patch.object(order, "CROWDED_S", 60):
                self.refusals, self.taken = {b"1": 1000, b"2": 1000}, []
                early = [self.send(b"1"), self.send(b"2")]
                await until(lambda: self.refusals[b"1"] < 999)
                late = [self.send(b"3"), self.send(b"4")]
                self.refusals, order.CROWDED_S = {}, crowded_s
                await asyncio.gather(*early, *late)
                self.assertEqual((self.taken, self.client.lines), ([b"1", b"2", b"3", b"4"], {}))

    async def test_a_refused_message_of_a_batch_keeps_the_position_of_its_batch(self) -> None:
        self.refusals = {b"1": 1000}
        first = self.send(b"1")
        await until(lambda: self.refusals[b"1"] < 999)
        line = self.client.lines["orders"]
        many = asyncio.create_task(Queue(self.client, "orders").send_many([b"2", b"3"]))
        await until(lambda: len(line.queued) == 2)
        last = self.send(b"4")
        await until(lambda: len(line.queued) == 3)
        self.refusals = {}
        await asyncio.gather(first, many, last)
        self.assertEqual((self.taken, self.client.lines), ([b"0", b"1", b"2", b"3", b"4"], {}))


class Waiters(unittest.IsolatedAsyncioTestCase):
    async def test_a_long_line_is_not_scanned_for_its_first_enqueue(self) -> None:
        class Unscanned(dict[int, asyncio.Event]):
            def __iter__(self) -> Iterator[int]:
                raise AssertionError("a scan at each step would take quadratic time")

        lines = {"orders": order.QueueOrder()}
        line = lines["orders"]
        line.queued = Unscanned()
        first = order.Ticket(lines, "orders")
        first.refused(errors.QueueFull("full"))
        second, *_ = (order.Ticket(lines, "orders") for _ in range(3))
        second.leave()
        first.leave()
        self.assertEqual([wake.is_set() for wake in line.queued.values()], [True, False])

    async def test_a_newcomer_stays_behind_one_that_has_just_got_its_permit(self) -> None:
        permits = Permits(2)
        passed: list[str] = []

        async def enter(name: str) -> None:
            await permits.acquire(60)
            passed.append(name)

        permits.pause()
        early = asyncio.create_task(enter("early"))
        await asyncio.sleep(0)
        permits.resume()
        await enter("late")
        await early
        self.assertEqual(passed, ["early", "late"])
