"""The token of a delivery protects writes, bookmarks, results and hand-offs."""

from __future__ import annotations

import asyncio
import pickle
import time
import unittest
from collections.abc import Awaitable, Callable
from datetime import date
from typing import Any

import trine
import trine.sync
from trine import errors, wire
from trine.jobs.record import RESULT
from trine.placement import Ring, tag_of

from .cluster import OnNodes, eventually, taken
from .node import Asked, Cut, Node


class Jobs(OnNodes):
    async def job(self, **how: Any) -> trine.Job:
        self.queue = self.t.queue(f"{self.tag}a")
        self.sent = await self.queue.send("x")
        return await taken(self.queue, **how)

    async def successor(self, job: trine.Job) -> trine.Job:
        """The next delivery of the message. The first worker does not know of it, so only the cluster can refuse it."""
        await self.t.call(wire.Nack(job.queue, wire.Receipt(job.id, job.token), 0))
        return await taken(self.new().queue(job.queue))

    async def test_headers_come_with_each_delivery_and_go_on_in_a_hand_off(self) -> None:
        queue, headers = self.t.queue(f"{self.tag}a"), {"Größe": "7", "empty": ""}
        await queue.send("x", headers=headers, priority=3)
        first = await taken(queue)
        second = await self.successor(first)
        self.assertEqual((first.headers, second.headers, second.attributes.priority), (headers, headers, 3))
        await second.hand_off(queue.name, "y", headers={"step": "2"})
        self.assertEqual((await taken(queue)).headers, {"step": "2"})
        wrong: list[tuple[Any, type[Exception]]] = [({"": "x"}, errors.InvalidArgument), ({"a": "x" * 4096}, errors.TooLarge), ({"a": 1}, TypeError)]
        for headers, error in wrong:
            with self.assertRaises(error):
                await queue.send("x", headers=headers)

    async def test_a_fence_is_listed_and_refuses_nothing_once_it_is_removed(self) -> None:
        late = await self.job()
        job = await self.successor(late)
        one, two, three = (f"{self.tag}order-{number}" for number in (1, 2, 3))
        await self.t.fence(one, job.token)
        await self.t.fence(two, job.token, ttl=3600)
        await self.t.fence(three, job.token, ttl=3600, if_delivery=job)
        await self.t.fence(three, job.token)
        listed = [(fence.resource, fence.token, fence.left_ms > 0) for fence in await self.t.fences(f"{self.tag}order-")]
        self.assertEqual(listed, [(one, job.token, False), (two, job.token, True), (three, job.token, True)])
        with self.assertRaises(trine.StaleToken):
            await self.t.unfence(one, late.token)
        self.assertEqual([await self.t.unfence(one, job.token), await self.t.unfence(one)], [job.token, 0])
        self.assertEqual(await self.t.fence(one, late.token), 0)
        self.assertEqual(await self.t.unfence_prefix(f"{self.tag}order-"), 3)
        await self.t.fence(one, job.token, ttl=0.001)
        while await self.t.fences(self.tag):
            await asyncio.sleep(0.01)

    async def test_the_cluster_refuses_each_write_of_a_late_worker(self) -> None:
        late = await self.job()
        job = await self.successor(late)
        cache, key, other = self.t.cache, f"{self.tag}k", self.t.queue(f"{self.tag}b")
        await other.send("first")
        beside = await taken(other)
        writes: list[tuple[Callable[[trine.Job], Awaitable[object]], bytes | None]] = [
            (lambda by: cache.set(key, 5, if_delivery=by), b"5"),
            (lambda by: cache.add(key, 2, if_delivery=by), b"7"),
            (lambda by: cache.delete(key, if_delivery=by), None),
            (lambda by: other.send("y", if_delivery=by), None),
            (lambda by: self.t.fence(key, by.token, if_delivery=by), None),
            (lambda by: beside.hand_off(other.name, "z", if_delivery=by), None),
        ]
        for write, after in writes:
            before = await cache.get(key)
            with self.assertRaises(trine.StaleReceipt):
                await write(late)
            self.assertEqual(await cache.get(key), before)
            await write(job)
            self.assertEqual(await cache.get(key), after)
        self.assertEqual(await other.size(), 2)
        with self.assertRaises(trine.StaleToken):
            await self.t.fence(key, late.token)
        await job.ack()
        with self.assertRaises(trine.StaleReceipt):
            await cache.set(key, 1, if_delivery=job)

    async def test_a_successor_goes_on_at_the_bookmark(self) -> None:
        late = await self.job()
        self.assertEqual(await late.bookmark(0), 0)
        await late.save(date(2026, 2, 3))
        job = await self.successor(late)
        with self.assertRaisesRegex(trine.Lost, "StaleReceipt"):
            await late.save(date.max)
        self.assertTrue(late.is_lost)
        self.assertEqual(await job.bookmark(date.min), date(2026, 2, 3))
        job = await self.successor(job)
        await job.save({"page": 7})  # without having read the one before
        self.assertEqual(await self.queue.progress(self.sent), {"page": 7})
        await job.ack()
        await job.claim.caller.settle()
        self.assertIsNone(await self.queue.progress(self.sent))

    async def test_a_late_worker_is_lost_also_if_its_bookmark_was_replaced(self) -> None:
        late = await self.job()
        await late.save(1)
        await (await self.successor(late)).ack(result="done")
        with self.assertRaises(trine.Lost):
            await late.save(2)
        self.assertEqual(await self.queue.result(self.sent), "done")

    async def test_there_is_a_result_exactly_if_the_message_is_acknowledged(self) -> None:
        late = await self.job()
        job = await self.successor(late)
        await job.save("no result")
        with self.assertRaises(trine.StaleReceipt):
            await late.ack(result="late")
        with self.assertRaises(TimeoutError):
            await self.queue.result(self.sent, timeout=0)
        waiting = asyncio.create_task(self.queue.result(self.sent.id))
        await job.ack(result=None)
        self.assertIsNone(await waiting)
        with self.assertRaises(errors.NotInFlight):
            await job.ack(result="again")
        await job.claim.caller.settle()
        self.assertIsNone(await self.queue.result(self.sent, timeout=0))

    async def test_a_dead_message_has_a_reason_and_no_result(self) -> None:
        await (await self.job()).reject("no customer")
        with self.assertRaisesRegex(trine.Dead, "no customer"):
            await self.queue.result(self.sent, timeout=0)

    async def test_each_partition_has_bookmarks_and_results(self) -> None:
        queue = self.t.queue(self.tag.strip("{}"))
        await queue.declare(partitions=3)
        sent = await asyncio.gather(*(queue.send(number) for number in range(3)))
        self.assertEqual(len({one.queue for one in sent}), 3)
        for _ in sent:
            job = await taken(queue)
            await job.save(1)
            await self.t.cache.add(f"{await job.tag()}n", if_delivery=job)
            await job.ack(result=job.json())
        self.assertEqual([await queue.result(pickle.loads(pickle.dumps(one))) for one in sent], [0, 1, 2])

    async def test_a_hand_off_with_a_write_is_all_or_nothing(self) -> None:
        job, key, following = await self.job(), f"{self.tag}k", self.t.queue(f"{self.tag}b")
        async with self.t.lock(f"{self.tag}l", also=[f"{self.tag}m"]) as lock:
            with self.assertRaises(trine.ConditionFailed):
                await job.hand_off(following.name, "y", release=lock, write=trine.Set(key, 5, only_if="Present"))
            self.assertEqual(await following.size(), 0)
            await job.hand_off(following.name, "y", release=lock, write=trine.Set(key, 5))
            self.assertEqual((await self.t.call(wire.Inspect(f"{self.tag}m"))).token, 0)
            await (await taken(following)).ack(write=trine.Add(key, 2))
        with self.assertRaises(errors.NotInFlight):
            await job.hand_off(following.name, "z", write=trine.Delete(key))
        self.assertEqual((await self.t.cache.get(key), await following.size()), (b"7", 0))

    async def test_a_blocked_event_loop_gets_lost_before_its_next_write(self) -> None:
        key, other = f"{self.tag}k", self.t.queue(f"{self.tag}b")
        for held in (await self.job(visibility=0.3), self.t.lock(f"{self.tag}l", lease=0.3)):
            writes = [self.t.cache.set(key, 1), self.t.cache.add(key), other.send("y"), self.t.call(wire.Put(key, b"1"))]
            with self.assertRaises(trine.Lost):
                async with held:
                    time.sleep(0.35)  # noqa: ASYNC251 - the fault itself
                    for write in writes:
                        with self.assertRaises(trine.Lost):
                            await write
            self.assertEqual((await self.t.cache.get(key), await other.size()), (None, 0))
        self.assertEqual(await self.t.cache.add(key), 1)

    async def test_a_job_can_be_acknowledged_until_another_has_it(self) -> None:
        job = await self.job(visibility=0.01)
        await eventually(self.queue.size)
        await job.ack(result=1)
        self.assertEqual((await self.queue.size(), await self.queue.result(self.sent)), (0, 1))


class WithoutCluster(unittest.IsolatedAsyncioTestCase):
    def test_each_queue_has_a_tag_in_its_group(self) -> None:
        for groups in (1, 3, 16):
            ring = Ring(groups)
            for queue in ("orders", "orders#0", "orders#2", "{eu}orders#63", "{}orders", "a}b", "{a"):
                self.assertEqual(ring.group("key", f"{tag_of(queue, groups)}:x"), ring.group("queue", queue), queue)
        self.assertEqual([tag_of(queue, 1) for queue in ("orders", "{eu}orders", "orders#2")], ["{orders}", "{eu}", "{orders#2.0}"])

    async def scripted(self, *answers: object) -> tuple[Node, trine.Trine, trine.Job]:
        left = [wire.Dequeued((wire.Delivery(41, 45, 1, b"x"),)), *answers]

        def answer(_: Asked) -> object:
            if isinstance(found := left.pop(0), Exception):
                raise found
            return found

        node = await Node(answer).start()
        self.addAsyncCleanup(node.stop)
        t = trine.connect(node.address)
        self.addAsyncCleanup(t.close)
        return node, t, await taken(t.queue("a"), visibility=60)

    async def test_a_write_with_an_unknown_outcome_is_not_repeated(self) -> None:
        node, t, job = await self.scripted(Cut())
        with self.assertRaises(errors.OutcomeUnknown):
            await t.cache.add("{a}n", if_delivery=job)
        self.assertEqual([asked.header.session for asked in node.of(wire.WriteKey)], [0])

    async def test_a_bookmark_is_repeated_under_its_number_which_rises(self) -> None:
        node, _, job = await self.scripted(Cut(), wire.ProgressSaved(), wire.ProgressSaved())
        await job.save(1)
        await job.save(2)
        first, repeated, second = (asked.message.number for asked in node.of(wire.SaveProgress))
        self.assertTrue(0 < first == repeated < second)

    async def test_only_the_result_tells_whether_an_acknowledgement_without_an_answer_was_done(self) -> None:
        answers = Cut(), errors.NotInFlight("gone"), wire.Got(b"1", wire.Version(7, 0), "E", "LocalCache", RESULT)
        _, _, job = await self.scripted(*answers, *answers)
        with self.assertRaises(errors.OutcomeUnknown):
            await job.ack(result=2)
        await job.ack(result=1)
