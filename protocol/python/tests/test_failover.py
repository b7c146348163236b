"""One bad node among several: calls go on elsewhere, within their deadline."""

from __future__ import annotations

import asyncio
import itertools
import time
from unittest.mock import patch

from trine import errors, wire
from trine._client.client import Client, Settings
from trine._runtime.within import within
from trine.locks import Lock
from trine.near import Near

from .cluster import until
from .node import Answer, Asked, Cut, Hang, Node
from .test_routes import DELETE, ENQUEUE, WithNodes, done, lists

GOT = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache")


def fails(error: Exception) -> Answer:
    def answer(_: Asked) -> object:
        raise error

    return answer


def set_groups(node: Node, *, leader: str = "node1", term: int = 1, ready: bool = True) -> None:
    node.status = node.status._replace(groups=[group._replace(leader=leader, term=term, ready=ready) for group in node.status.groups])


class Failover(WithNodes):
    async def pair(self, first_answer: Answer = done, second_answer: Answer = done) -> tuple[Node, Node]:
        """Two nodes, of which the first leads."""
        first, second = await self.node("node1", 1, first_answer), await self.node("node2", 2, second_answer)
        for node in (first, second):
            lists(node, "node1", node1=(first.address, 1), node2=(second.address, 2))
        return first, second

    def unconnected(self, *nodes: Node, deadline_s: float) -> Client:
        client = Client(Settings([node.address for node in nodes], "test", deadline_s=deadline_s, near_bytes=4096))
        self.addAsyncCleanup(client.close)
        return client

    async def test_the_cache_leaves_a_node_that_refuses(self) -> None:
        for kind in (errors.NoLeader, errors.NotReady, errors.BusLeaseLapsed, errors.ShuttingDown):
            first, second = await self.pair(fails(kind("not now", 60_000)))
            set_groups(first, ready=False)
            client = await self.client(first, second)
            for _ in range(2):
                await client.call(DELETE)
            self.assertEqual((len(first.asked), len(second.asked)), (1, 2))

    async def test_the_cache_returns_only_to_a_node_that_is_ready(self) -> None:
        first, second = await self.pair(fails(errors.NotReady("behind", 60_000)))
        set_groups(first, ready=False)
        client = await self.client(first, second)
        with patch("trine._client.routes.RETURN_S", 0):
            while first.statuses < 5:
                await client.call(DELETE)
            self.assertEqual(len(first.asked), 1)
            set_groups(first, ready=True)
            while len(first.asked) == 1:
                await client.call(DELETE)

    async def test_a_refused_write_does_not_go_to_the_frozen_leader_that_has_caused_the_refusal(self) -> None:
        first, frozen = await self.pair(fails(errors.BusLeaseLapsed("no leader")))
        client = await self.client(first, frozen, await self.node("node3", 3))
        await client.routes.configured[1].connection(20)
        frozen.is_silent = True
        await client.call(DELETE)

    async def test_a_write_with_an_unknown_outcome_is_not_resent_but_counts_against_its_node(self) -> None:
        for error in (Cut(), errors.OutcomeUnknown("cut off"), errors.DeadlineExceeded("late")):
            first, second = await self.pair(fails(error))
            client = await self.client(first, second)
            with self.assertRaises(errors.Unknown):
                await client.call(DELETE)
            self.assertEqual(second.asked, [])
            await client.call(DELETE)

    async def test_an_unknown_outcome_is_settled_at_another_node(self) -> None:
        first, second = await self.pair(fails(errors.OutcomeUnknown("cut off", 60_000)))
        await (await self.client(first, second)).call(ENQUEUE)
        self.assertEqual(first.of(wire.Enqueue)[0].header[1:], second.of(wire.Enqueue)[0].header[1:])

    async def test_a_request_about_one_node_stays_there(self) -> None:
        first, second = await self.pair(fails(errors.NotReady("behind")))
        client, alone = await self.client(first, second, cache_any=True), await self.client(first)
        client.deadline_s = alone.deadline_s = 0.03
        for request in (wire.WriteBack("k"), wire.WriteBackAll(0), wire.Explain("k"), wire.Backup(0)):
            with self.assertRaises(errors.TrineError):
                await client.call(request)
        with self.assertRaises(errors.TrineError):
            await alone.call(DELETE)
        self.assertEqual(second.asked, [])

    async def test_write_backs_reach_the_node_that_has_taken_the_writes(self) -> None:
        first, second = await self.pair(fails(errors.NotWrittenHere("by nobody")))
        set_groups(first, ready=False)
        client = await self.client(first, second)
        with self.assertRaises(errors.NotWrittenHere):
            await client.call(wire.WriteBack("key"))
        self.assertEqual(second.asked, [])
        first._answer = fails(errors.NotReady("behind"))
        await client.call(DELETE)
        second._answer = lambda _: wire.WrittenBack("E")
        for error in (errors.NotWrittenHere("by node2"), Hang()):
            first._answer = fails(error)
            self.assertEqual(await client.call(wire.WriteBack("key")), wire.WrittenBack("E"))

        first._answer, second._answer = lambda _: wire.AllWrittenBack(1), fails(errors.DeadlineExceeded("late"))
        with self.assertRaises(errors.DeadlineExceeded):
            await client.call(wire.WriteBackAll(0))
        second._answer = lambda _: wire.AllWrittenBack(2)
        self.assertEqual((await client.call(wire.WriteBackAll(0))).lines, 3)
        self.assertEqual((await client.call(wire.WriteBackAll(0))).lines, 1, "the second node has taken no write since")

    async def test_a_silent_first_node_gets_only_a_part_of_the_deadline(self) -> None:
        first, second = await self.pair()
        first.is_silent = True
        client = self.unconnected(first, second, deadline_s=2)
        await client.call(DELETE)
        self.assertLessEqual(second.asked[0].header.remaining_ms, 1000, "connecting counts")

    async def test_calls_that_wait_for_the_first_connection_keep_their_deadlines(self) -> None:
        node = await self.node("node1", 1)
        node.is_silent = True
        client, begun = self.unconnected(node, deadline_s=0.1), time.monotonic()
        results = await asyncio.gather(*(client.call(ENQUEUE) for _ in range(100)), return_exceptions=True)
        self.assertEqual({type(result) for result in results}, {errors.Unreachable})
        self.assertLess(time.monotonic() - begun, 5)

    async def test_a_call_that_finds_its_connection_full_keeps_its_deadline(self) -> None:
        node = await self.node("node1", 1, fails(Hang()))
        client = await self.client(node)
        for _ in range(16):
            self.addCleanup(asyncio.create_task(client.call(wire.Get("k"))).cancel)
        await until(lambda: len(node.asked) == 16)
        client.deadline_s = 0.02
        with self.assertRaises(errors.TooManyInFlight):
            await within(client.call(DELETE), 5)

    async def test_a_stale_hint_does_not_lead_back_to_a_silent_node(self) -> None:
        def hint_at_first(asked: Asked) -> object:
            if len(second.of(wire.Enqueue)) < 3:
                raise errors.NotLeader("not me", 0, first.address)
            return done(asked)

        first, second = await self.pair(done, hint_at_first)
        client = await self.client(first, second)
        with patch("trine._client.routes.RETURN_S", 600):
            client.routes.fell_silent(client.cache, errors.Unreachable("silent"))
            await client.call(ENQUEUE)
        self.assertEqual(first.asked, [])

    async def test_an_election_is_not_waited_out_for_longer_than_it_takes(self) -> None:
        def elects(asked: Asked) -> object:
            if len(node.of(wire.Enqueue)) < 3:
                raise errors.NoLeader("an election", 60_000)
            return done(asked)

        node = await self.node("node1", 1, elects)
        await (await self.client(node)).call(ENQUEUE)

    async def test_the_leader_of_a_higher_term_is_followed_once_no_enqueue_can_be_overtaken(self) -> None:
        first, second = await self.pair(lambda asked: done(asked) if asked.message.body else fails(Hang())(asked))
        client = await self.client(first, second)
        earlier = asyncio.create_task(client.call(ENQUEUE._replace(body=b"")))
        await until(lambda: first.of(wire.Enqueue))
        set_groups(second, leader="node2", term=2)
        client.routes.learn_all(second.status, client.routes.configured[1])
        client.routes.learn_all(first.status, client.cache)
        await client.routes.configured[1].connection(20)
        # The later enqueue waits for the earlier one only for a quarter of the deadline.
        client.deadline_s = 0.04
        await client.call(ENQUEUE, 20)
        client.deadline_s = 20
        self.assertEqual(second.asked, [])
        earlier.cancel()
        await asyncio.wait([earlier])
        await client.call(ENQUEUE)
        self.assertEqual(len(second.of(wire.Enqueue)), 1)

    @patch("trine._client.handover.HELD_S_MAX", 20)
    async def test_a_producer_that_is_never_idle_follows_the_leader_of_a_higher_term_in_order(self) -> None:
        def answer_later(_: Asked) -> object:
            raise Hang

        first, second = await self.pair(answer_later, answer_later)
        client, numbers = await self.client(first, second), itertools.count()

        def start_round() -> list[asyncio.Task[wire.Enqueued]]:
            return [asyncio.create_task(client.call(ENQUEUE._replace(body=b"%d" % next(numbers)))) for _ in range(3)]

        def bodies() -> list[int]:
            return [int(asked.message.body) for node in (first, second) for asked in node.of(wire.Enqueue)]

        earlier = start_round()
        await until(lambda: len(bodies()) == 3)
        set_groups(first, leader="node2", term=2)
        client.refresh_members()
        await client.settle()
        later = start_round()
        await client.call(wire.Status())
        self.assertEqual(second.asked, [], "a message has overtaken those at the old leader")
        for call in earlier:
            call.cancel()
        await until(lambda: len(bodies()) == 6)
        for call in later:
            call.cancel()
        self.assertEqual((bodies(), len(second.of(wire.Enqueue))), (list(range(6)), 3))

    async def test_a_write_back_reaches_a_node_whose_write_has_timed_out(self) -> None:
        first, second = await self.pair(fails(errors.NotReady("behind")), fails(errors.DeadlineExceeded("late")))
        client = await self.client(first, second)
        with self.assertRaises(errors.DeadlineExceeded):
            await client.call(DELETE)
        first._answer = second._answer = lambda _: wire.AllWrittenBack(1)
        self.assertEqual((await client.call(wire.WriteBackAll(0))).lines, 2)

    async def test_a_release_of_unknown_outcome_is_repeated_in_the_background(self) -> None:
        def answer(asked: Asked) -> object:
            if isinstance(asked.message, wire.Acquire):
                return wire.Granted(7, 60_000)
            if len(node.of(wire.Release)) == 1:
                raise errors.DeadlineExceeded("late")
            return wire.Released(True)

        node = await self.node("node1", 1, answer)
        client = await self.client(node)
        held = await Lock(client, wire.Acquire("l", "", 60_000)).acquire()
        with self.assertRaises(errors.DeadlineExceeded):
            await held.release("page 7")
        await client.settle()
        self.assertEqual([(asked.message.token, asked.message.left) for asked in node.of(wire.Release)], [(7, b"page 7")] * 2)
        self.assertTrue(await held.release())
        self.assertEqual(len(node.of(wire.Release)), 2)

    async def test_copies_come_from_another_node_if_the_first_is_cut_off(self) -> None:
        def serves(asked: Asked) -> object:
            return wire.CopyGot(GOT, None) if isinstance(asked.message, wire.GetCopy) else GOT

        first, second = await self.pair(fails(errors.BusLeaseLapsed("cut off")), serves)
        set_groups(first, ready=False)
        near = Near(self.unconnected(first, second, deadline_s=20))
        self.assertEqual([await near.get("k") for _ in range(3)], [b"v"] * 3)
        self.assertEqual((len(first.of(wire.GetCopy)), len(second.of(wire.GetCopy))), (1, 2))

    async def test_a_lost_grant_is_released_before_its_holder_acquires_again(self) -> None:
        def answer(asked: Asked) -> object:
            if isinstance(asked.message, wire.Renew):
                raise Hang
            token = len(node.of(wire.Acquire))
            return wire.Granted(token, 20 if token == 1 else 60_000) if isinstance(asked.message, wire.Acquire) else wire.Released(True)

        node = await self.node("node1", 1, answer)
        lock = Lock(await self.client(node), wire.Acquire("l", "", 60_000))
        with self.assertRaises(errors.Lost):
            async with lock:
                await asyncio.Event().wait()
        async with lock, lock:
            self.assertEqual([asked.message.token for asked in node.of(wire.Release)], [1], "a grant in use stays")
        self.assertLess(node.asked.index(node.of(wire.Release)[0]), node.asked.index(node.of(wire.Acquire)[1]))
