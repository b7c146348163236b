"""A new client needs two round trips: its hello, and its first command, which opens the session that the welcome has offered."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import trine
from trine import errors, wire

from .cluster import until
from .node import OPENS, Answer, Asked, Cut, Hang, Node
from .test_routes import ENQUEUE, WithNodes, done, lists


def after(*failures: Exception) -> Answer:
    """Succeeds after these failures."""
    left = list(failures)

    def answer(asked: Asked) -> object:
        if left:
            raise left.pop(0)
        return done(asked)

    return answer


def kinds(node: Node) -> list[tuple[type, int | None]]:
    return [(type(asked.message), asked.opens) for asked in node.asked]


class FirstCommand(WithNodes):
    async def pair(self, answer: Answer = done, leader: str = "node1") -> tuple[Node, Node]:
        first, second = await self.node("node1", 1, answer), await self.node("node2", 2)
        for node in (first, second):
            node.makes_offers = True
            lists(node, leader, node1=(first.address, 1), node2=(second.address, 2))
        return first, second

    async def test_a_send_takes_two_frames_whichever_node_leads(self) -> None:
        for leader in ("node1", "node2"):
            first, second = await self.pair(leader=leader)
            second.is_silent = True
            async with trine.connect([first.address, second.address]) as t:
                await t.queue("orders").send("x")
            self.assertEqual((len(first.hellos), first.statuses, kinds(first)), (1, 0, [(wire.Enqueue, OPENS)]))

    async def test_each_command_may_open_the_session_until_one_has_succeeded(self) -> None:
        node, _ = await self.pair(after(Cut()))
        client = await self.client(node)
        await client.call(ENQUEUE)
        await client.call(ENQUEUE)
        self.assertEqual([(asked.header.sequence, asked.opens) for asked in node.asked], [(1, OPENS), (1, OPENS), (2, None)])
        self.assertEqual(len({asked.header.session for asked in node.asked}), 1)

    async def test_a_refused_offer_is_followed_by_an_ordinary_session(self) -> None:
        node, _ = await self.pair(after(errors.SessionExpired("too old")))
        await (await self.client(node)).call(ENQUEUE)
        self.assertEqual(kinds(node), [(wire.Enqueue, OPENS), (wire.OpenSession, None), (wire.Enqueue, None)])

    async def test_a_refusal_after_an_unknown_outcome_is_reported(self) -> None:
        node, _ = await self.pair(after(Cut(), errors.SessionExpired("ended")))
        with self.assertRaises(errors.SessionExpired):
            await (await self.client(node)).call(ENQUEUE)

    async def test_an_old_offer_or_one_with_another_timeout_is_not_taken(self) -> None:
        for offer_s, timeout_s in ((0, 60), (30, 10)):
            node, _ = await self.pair()
            with patch("trine._client.connection.OFFER_S", offer_s):
                async with trine.connect(node.address, session_timeout=timeout_s) as t:
                    await t.call(ENQUEUE)
            self.assertEqual(kinds(node), [(wire.OpenSession, None), (wire.Enqueue, None)])

    async def test_an_acquire_that_waits_takes_no_offer(self) -> None:
        node, _ = await self.pair(after(errors.LockTimeout("held")))
        with self.assertRaises(errors.LockTimeout):
            async with trine.connect(node.address) as t, t.lock("name", wait=10):
                pass
        self.assertEqual(kinds(node), [(wire.OpenSession, None), (wire.Acquire, None)])

    async def test_the_client_changes_to_the_leader_once_no_enqueue_can_be_overtaken(self) -> None:
        first, leader = await self.pair(after(Hang()), leader="node2")
        client = await self.client(first)
        unanswered = asyncio.create_task(client.call(ENQUEUE))
        await until(lambda: client.routes.endpoint(leader.address).latest)
        with patch("trine._client.handover.HELD_S_MAX", 0):
            await client.call(ENQUEUE)
        unanswered.cancel()
        await asyncio.wait([unanswered])
        await client.call(ENQUEUE)
        self.assertEqual([[asked.header.sequence for asked in node.asked] for node in (first, leader)], [[1, 2], [3]])

    async def test_a_send_with_headers_is_not_overtaken_either(self) -> None:
        first, leader = await self.pair(after(Hang()), leader="node2")
        client = await self.client(first)
        unanswered = asyncio.create_task(client.call(wire.Transact(enqueue=ENQUEUE, headers=[wire.Header("a", "b")])))
        await until(lambda: client.routes.endpoint(leader.address).latest)
        with patch("trine._client.handover.HELD_S_MAX", 0):
            await client.call(ENQUEUE)
        unanswered.cancel()
        self.assertEqual([type(asked.message) for asked in first.asked], [wire.Transact, wire.Enqueue])

    async def test_the_client_stays_if_it_cannot_reach_the_leader(self) -> None:
        first, leader = await self.pair(leader="node2")
        await leader.stop()
        client = await self.client(first)
        await client.call(ENQUEUE)
        await until(lambda: not client.routes.successors)
        await client.call(ENQUEUE)
        self.assertEqual(kinds(first), [(wire.Enqueue, OPENS), (wire.Enqueue, None)])
