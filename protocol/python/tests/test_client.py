"""Retries, sessions and reconnection, with nodes that fail as a test tells them to."""

from __future__ import annotations

import asyncio
import time
import unittest
from collections.abc import Iterable
from typing import Any
from unittest.mock import patch

from trine import errors, wire
from trine._client.call import judge
from trine._client.client import Client, Settings
from trine._client.codec import pack
from trine._client.connection import Failure
from trine._runtime.within import within
from trine.cache import Cache
from trine.jobs import Queue
from trine.locks import Lock

from .node import Asked, Cut, Hang, Node

ENQUEUE = wire.Enqueue("orders", b"x")
DONE = wire.Enqueued(41)


class Judgement(unittest.TestCase):
    """The picture in `trine._client.call`, for every error."""

    def test_what_was_not_done_is_done_again_and_what_was_refused_is_not(self) -> None:
        for repeat in ("Freely", "InSession", "Never"):
            for kind in errors.CODES.values():
                with self.subTest(repeat=repeat, error=kind):
                    verdict = judge(repeat, False, False, Failure("answered", kind("")))
                    again = issubclass(kind, errors.NotDone) or (kind is errors.OutcomeUnknown and repeat == "Freely")
                    self.assertEqual(verdict, "again" if again else "give up")

    def test_an_unknown_outcome_is_repeated_only_where_twice_is_once(self) -> None:
        for repeat, in_session, verdict in [
            ("Freely", False, "again"), ("InSession", True, "again"), ("InSession", False, "give up"), ("Never", True, "give up"),
        ]:
            with self.subTest(repeat=repeat, in_session=in_session):
                self.assertEqual(judge(repeat, in_session, False, Failure("cut off", errors.OutcomeUnknown(""))), verdict)

    def test_an_expired_session_is_left_only_by_what_was_sent_once(self) -> None:
        expired = Failure("answered", errors.SessionExpired(""))
        self.assertEqual(judge("InSession", True, False, expired), "in a new session")
        self.assertEqual(judge("InSession", True, True, expired), "give up")


class Within(unittest.IsolatedAsyncioTestCase):
    async def test_a_cancellation_counts_also_if_the_result_is_there(self) -> None:
        result: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        waiting = asyncio.create_task(within(result, 5))
        await asyncio.sleep(0)
        result.set_result(7)
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        self.assertTrue(waiting.cancelled())

    async def test_what_takes_too_long_has_ended_before_the_error(self) -> None:
        ended = []

        async def work() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0)
                ended.append(True)

        with self.assertRaises(asyncio.TimeoutError):
            await within(work(), 0.01)
        self.assertEqual(ended, [True])
        self.assertEqual(await within(asyncio.sleep(0, 3), 5), 3)


class Calls(unittest.IsolatedAsyncioTestCase):
    async def node(self, *answers: Any, refuse: errors.TrineError | None = None) -> Node:
        """A node that gives these answers one after the other, and the last one again and again."""
        left = list(answers)

        def answer(_: Asked) -> Any:
            found = left.pop(0) if len(left) > 1 else left[0]
            if isinstance(found, Exception):
                raise found
            return found

        return await self.started(Node(answer, refuse))

    async def started(self, node: Node) -> Node:
        self.addAsyncCleanup(node.stop)
        return await node.start()

    def client(self, nodes: Iterable[Node], **settings: Any) -> Client:
        client = Client(Settings([node.address for node in nodes], "test", b"secret", **settings))
        self.addAsyncCleanup(client.close)
        return client

    async def test_a_lost_answer_is_asked_for_again_under_the_same_number(self) -> None:
        first, second = await self.node(Cut()), await self.node(DONE)
        client = self.client([first, second])
        self.assertEqual(await client.call(ENQUEUE), DONE)
        (cut,), (done,) = first.of(wire.Enqueue), second.of(wire.Enqueue)
        self.assertEqual(cut.header[1:], done.header[1:])
        self.assertEqual(cut.header.sequence, 1)
        self.assertEqual([hello.cluster_id for hello in second.hellos], [77])

    async def test_numbers_are_acknowledged(self) -> None:
        node = await self.node(DONE)
        client = self.client([node])
        for _ in range(3):
            await client.call(ENQUEUE)
        self.assertEqual([asked.header[2:] for asked in node.of(wire.Enqueue)], [(1, 1), (2, 2), (3, 3)])

    async def test_a_write_of_the_cache_is_never_repeated(self) -> None:
        node = await self.node(Cut())
        with self.assertRaises(errors.OutcomeUnknown):
            await self.client([node]).call(wire.Put("k", b"v"))
        self.assertEqual(len(node.asked), 1)

    async def test_a_cache_request_stays_at_the_only_endpoint(self) -> None:
        got = wire.Got(b"v", wire.Version(1, 0), "E", "LocalCache")
        first, second = await self.node(Cut(), errors.BusLeaseLapsed("not now"), got), await self.node(got)
        self.assertEqual(await self.client([first]).call(wire.Get("k")), got)
        self.assertEqual((len(first.asked), len(second.asked)), (3, 0))
        first = await self.node(Cut())
        self.assertEqual(await self.client([first, second], cache_any=True).call(wire.Get("k")), got)

    async def test_a_watch_leaves_a_node_that_is_cut_off(self) -> None:
        got = wire.Got(b"v", wire.Version(1, 0), "E", "LocalCache")
        cut_off, other = await self.node(errors.BusLeaseLapsed("not now")), await self.node(wire.KeyWatched(got))
        self.assertEqual(await Cache(self.client([cut_off, other])).changed("k", None, wait=5), got)
        self.assertEqual((len(cut_off.asked), len(other.asked)), (1, 1))

    async def test_a_key_that_its_node_cannot_read_yet_is_read_alone(self) -> None:
        got = wire.Got(b"v", wire.Version(1, 0), "E", "LocalCache")
        lapsed = {"Err": wire.Error(errors.BusLeaseLapsed.code, "not now")}
        node = await self.node(wire.MultiGot([{"Ok": got}, lapsed]), errors.BusLeaseLapsed("not now"), got)
        self.assertEqual(await Cache(self.client([node])).get_many(["a", "b"]), {"a": b"v", "b": b"v"})
        self.assertEqual([asked.message.key for asked in node.of(wire.Get)], ["b", "b"])

    async def test_the_hint_of_another_leader_is_followed(self) -> None:
        leader = await self.node(DONE)
        other = await self.node(errors.NotLeader("not me", 0, leader.address))
        client = self.client([other])
        for _ in range(2):
            await client.call(ENQUEUE)
        self.assertEqual((len(other.of(wire.Enqueue)), len(leader.of(wire.Enqueue))), (1, 2))

    async def test_an_expired_session_is_replaced(self) -> None:
        node = await self.node(errors.SessionExpired("gone"), DONE)
        self.assertEqual(await self.client([node]).call(ENQUEUE), DONE)
        first, second = node.of(wire.Enqueue)
        self.assertNotEqual(first.header.session, second.header.session)
        self.assertEqual(second.header.sequence, 1)

    async def test_an_error_after_a_lost_answer_does_not_settle_the_outcome(self) -> None:
        for error in (errors.QueueFull, errors.UnknownCommand, errors.Forbidden, errors.InvalidArgument):
            node = await self.node(Cut(), error("no"))
            with self.assertRaises(errors.OutcomeUnknown):
                await self.client([node], deadline_s=2).call(ENQUEUE)

    async def test_a_stored_error_settles_its_number_and_the_command_gets_a_new_one(self) -> None:
        node = await self.node(Cut(), errors.QueueFull("full", 0, "stored"), errors.QueueFull("full", 10**9, "stored"))
        with self.assertRaises(errors.QueueFull) as raised:
            await self.client([node]).call(ENQUEUE)
        self.assertEqual(([asked.header.sequence for asked in node.of(wire.Enqueue)], raised.exception.hint), ([1, 1, 2], ""))

    async def test_a_refused_command_is_not_repeated_without_time_for_an_answer(self) -> None:
        for hint in ("stored", ""):
            node = await self.node(errors.QueueFull("full", 9000, hint), errors.DeadlineExceeded("too little time"))
            with self.assertRaises(errors.QueueFull):
                await self.client([node], deadline_s=10).call(ENQUEUE)

    async def test_a_refusal_is_final(self) -> None:
        node = await self.node(errors.StaleReceipt("late"))
        with self.assertRaises(errors.StaleReceipt):
            await self.client([node]).call(wire.Ack("orders", {"Receipt": (1, 2)}))
        self.assertEqual(len(node.of(wire.Ack)), 1)

    async def test_a_node_that_rejects_the_client_says_why(self) -> None:
        node = await self.node(DONE, refuse=errors.Unauthenticated("wrong credentials"))
        with self.assertRaisesRegex(errors.Unauthenticated, "wrong credentials"):
            await self.client([node]).call(ENQUEUE)
        self.assertEqual(node.hellos[0].credentials, b"secret")

    async def test_nobody_there_is_unreachable(self) -> None:
        node = await self.node(DONE)
        await node.stop()
        with self.assertRaises(errors.Unreachable):
            await self.client([node], deadline_s=0.1).call(ENQUEUE)

    async def test_what_is_too_large_is_not_sent(self) -> None:
        node = await self.node(DONE)
        with self.assertRaises(errors.TooLarge):
            await self.client([node]).call(wire.Enqueue("orders", bytes(wire.FRAME_BYTES_MAX)))
        self.assertEqual(node.of(wire.Enqueue), [])

    async def test_a_silent_node_is_left_for_another(self) -> None:
        silent, other = await self.node(DONE), await self.node(DONE)
        client = self.client([silent, other])
        await client.call(ENQUEUE)
        silent.is_silent = True
        with patch("trine._client.connection.SILENCE_S", 0.02):
            self.assertEqual(await client.call(ENQUEUE), DONE)
        self.assertEqual(len(other.of(wire.Enqueue)), 1)

    async def test_a_request_without_an_answer_ends_with_its_time(self) -> None:
        node = await self.node(Hang())
        client = self.client([node])
        await client.start()
        client.deadline_s = 0.05
        with self.assertRaises(errors.DeadlineExceeded):
            await client.call(wire.Get("k"))

    async def test_each_request_has_its_own_deadline_and_a_frame_may_come_in_pieces(self) -> None:
        connection = await self.client([await self.node(Hang())]).cache.connection(5)
        long, *short = (asyncio.create_task(connection.request(wire.RequestHeader(), ENQUEUE, within_s)) for within_s in (60, 0.04, 0.02))
        for request in short:
            with self.assertRaisesRegex(Failure, "DeadlineExceeded"):
                await within(request, 20)
        for byte in pack(wire.RESPONSE, 2, 0x0201, wire.Enqueued(2**40)) + pack(wire.RESPONSE, 1, 0x0201, DONE):
            connection.data_received(bytes([byte]))
        self.assertEqual(await within(long, 20), DONE)

    async def test_pings_are_answered_and_unknown_pushes_skipped(self) -> None:
        node = await self.node(DONE)
        client = self.client([node])
        await client.call(ENQUEUE)
        node.send(pack(wire.PUSH, 0, 0x8999, [1, 2]) + pack(wire.PING, 7))
        await client.call(ENQUEUE)
        self.assertEqual(node.pongs, [7])

    async def test_more_requests_than_the_node_takes_wait(self) -> None:
        node = await self.node(DONE)
        client = self.client([node])
        self.assertEqual(len(await asyncio.gather(*(client.call(ENQUEUE) for _ in range(200)))), 200)
        self.assertEqual(sorted(asked.header.sequence for asked in node.of(wire.Enqueue)), list(range(1, 201)))

    async def test_a_cancelled_call_ends_cancelled_whenever_that_was(self) -> None:
        node = await self.node(DONE, Hang())
        client = self.client([node])
        await client.call(ENQUEUE)
        for turns in range(8):
            with self.subTest(turns=turns):
                calling = asyncio.create_task(client.call(ENQUEUE))
                for _ in range(turns):
                    await asyncio.sleep(0)
                calling.cancel()
                await asyncio.wait([calling], timeout=2)
                self.assertTrue(calling.cancelled())

    async def test_a_release_without_an_answer_is_sent_again(self) -> None:
        releases = iter([Hang(), errors.LockNotHeld("it was released"), errors.LockNotHeld("it was released")])

        def answer(asked: Asked) -> Any:
            if isinstance(asked.message, wire.Acquire):
                return wire.Granted(5, 10_000)
            raise next(releases)

        node = await self.started(Node(answer))
        client = self.client([node])
        held = await Lock(client, wire.Acquire("l", "me", 10_000)).acquire()
        releasing = asyncio.create_task(held.release())
        await node.until_asked(wire.Release)
        releasing.cancel()
        await asyncio.wait([releasing])
        self.assertEqual((releasing.cancelled(), held.is_lost), (True, True))
        self.assertTrue(await held.release())
        self.assertTrue(await held.release())
        self.assertEqual(len(node.of(wire.Release)), 2)
        # Without an earlier attempt, that answer means that the lock was lost.
        held = await Lock(client, wire.Acquire("l", "me", 10_000)).acquire()
        with self.assertRaises(errors.LockNotHeld):
            await held.release()

    async def test_the_time_of_a_job_counts_also_while_nobody_reads_its_delivery(self) -> None:
        def answer(_: Asked) -> Any:
            # The answer is in the socket before the program blocks its event loop.
            asyncio.get_running_loop().call_soon(time.sleep, 0.5)
            return wire.Dequeued((wire.Delivery(41, 45, 1, b"x"),))

        node = await self.started(Node(answer))
        job = await Queue(self.client([node]), "orders").get(wait=5, visibility=0.4)
        assert job
        self.assertTrue(job.is_lost)
        self.assertLessEqual(node.of(wire.Dequeue)[0].message.wait_ms, 100)

    async def test_who_may_not_look_at_a_queue_takes_the_default_and_asks_once(self) -> None:
        def answer(asked: Asked) -> Any:
            if isinstance(asked.message, wire.ShowQueue):
                raise errors.Forbidden("it may take only")
            return wire.Dequeued(())

        node = await self.started(Node(answer))
        queue = Queue(self.client([node]), "orders")
        for _ in range(2):
            self.assertIsNone(await queue.get())
        self.assertEqual([asked.message.visibility_ms for asked in node.of(wire.Dequeue)], [30_000] * 2)
        self.assertEqual(len(node.of(wire.ShowQueue)), 1)

    async def test_a_consumer_goes_on_waiting_when_its_node_dies(self) -> None:
        node = await self.node(Cut(), errors.OutcomeUnknown("the leader has changed"), wire.Dequeued((wire.Delivery(41, 45, 1, b"x"),)))
        job = await Queue(self.client([node]), "orders").get(wait=5, visibility=30)
        self.assertEqual((job and job.id, len(node.of(wire.Dequeue))), (41, 3))

    async def test_an_answer_that_comes_with_the_cancellation_is_not_lost(self) -> None:
        node = await self.node(Hang())
        client = self.client([node])
        late: list[wire.Dequeued] = []
        waiting = asyncio.create_task(client.call(wire.Dequeue("orders", wait_ms=5000), 5, late.append))
        await node.until_asked(wire.Dequeue)
        connection = await client.routes.for_waits(client.cache).connection(1)
        (identity,) = connection._pending
        dequeued = wire.Dequeued((wire.Delivery(41, 45, 1, b"x"),))
        connection.data_received(pack(wire.RESPONSE, identity, 0x0202, dequeued))
        waiting.cancel()
        await asyncio.wait([waiting])
        self.assertEqual((late, waiting.cancelled()), ([dequeued], True))

    async def test_a_cancelled_acquire_is_taken_back(self) -> None:
        cancelled = wire.Cancelled(True, 0)
        node = await self.started(Node(lambda asked: cancelled if isinstance(asked.message, wire.Cancel) else _hang()))
        client = self.client([node])
        waiting = asyncio.create_task(client.wait(wire.Acquire("l", "me", 1000, wait_ms=5000), 1, 5))
        await node.until_asked(wire.Acquire)
        waiting.cancel()
        await asyncio.wait([waiting])
        await client.settle()
        (acquire,), (cancel,) = node.of(wire.Acquire), node.of(wire.Cancel)
        self.assertEqual((cancel.message.sequence, cancel.header.session), (acquire.header.sequence, acquire.header.session))
        self.assertEqual(cancel.header.acked_below, acquire.header.sequence)


def _hang() -> Any:
    raise Hang


if __name__ == "__main__":
    unittest.main()
