"""Which node a request goes to, if advertised addresses mislead or change."""

from __future__ import annotations

import asyncio
import unittest
from unittest.mock import patch

import trine
from trine import errors, wire
from trine._client.client import Client, Settings
from trine.cache import Cache

from .cluster import until
from .node import Answer, Asked, Hang, Node

ENQUEUE = wire.Enqueue("orders", b"x")
DELETE = wire.Delete("key")
WRITTEN = wire.Written(wire.Version(1, 0))


def done(asked: Asked) -> object:
    if isinstance(asked.message, wire.WriteKeys):
        return wire.KeysWritten([{"Ok": WRITTEN}] * len(asked.message.writes))
    return wire.Enqueued(41) if isinstance(asked.message, wire.Enqueue) else WRITTEN


def lists(node: Node, leader: str, **nodes: tuple[str, int]) -> None:
    """Lets a node list these addresses and incarnations, and one leader of all groups."""
    listed = [wire.NodeAddresses(name, address, "", incarnation=incarnation) for name, (address, incarnation) in nodes.items()]
    groups = [wire.GroupStatus(group, "Follower", 1, None, leader, 0, 0, 0, True, True, "") for group in range(3)]
    node.status = node.status._replace(nodes=listed, groups=groups)


class WithNodes(unittest.IsolatedAsyncioTestCase):
    async def node(self, name: str, incarnation: int, answer: Answer = done, refuse: errors.TrineError | None = None) -> Node:
        node = await Node(answer, refuse).start()
        node.status = node.status._replace(node=name, incarnation=incarnation)
        self.addAsyncCleanup(node.stop)
        return node

    async def client(self, *nodes: Node, cache_any: bool = False) -> Client:
        client = Client(Settings([node.address for node in nodes], "test", deadline_s=20, cache_any=cache_any))
        self.addAsyncCleanup(client.close)
        await client.start()
        return client


class Routes(WithNodes):
    async def test_a_watch_leaves_its_only_endpoint_for_a_node_that_it_has_heard_of(self) -> None:
        def cut_off(_: Asked) -> object:
            raise errors.BusLeaseLapsed("not now")

        got = wire.Got(b"v", wire.Version(1, 0), "E", "LocalCache")
        given, other = await self.node("node1", 11, cut_off), await self.node("node2", 22, lambda _: wire.KeyWatched(got))
        lists(given, "node1", node1=(given.address, 11), node2=(other.address, 22))
        self.assertEqual(await Cache(await self.client(given)).changed("k", None, wait=2), got)

    async def test_a_stranger_at_an_advertised_address_gets_no_request(self) -> None:
        for leader in ("node1", "node2"):
            for refusal in (None, errors.WrongCluster("another id"), errors.Unauthenticated("another secret")):
                with self.subTest(leader=leader, refusal=refusal):
                    far, stranger = await self.node("node1", 1), await self.node(leader, 9, refuse=refusal)
                    lists(far, leader, **{leader: (stranger.address, 2 if leader == "node2" else 0)})
                    await (await self.client(far)).call(ENQUEUE)
                    self.assertEqual((len(far.of(wire.Enqueue)), stranger.asked), (1, []))

    async def test_a_backup_is_read_at_the_node_that_has_begun_it(self) -> None:
        def refuse(_: Asked) -> None:
            raise errors.Forbidden("no cluster:backup")

        first, leader = await self.node("node1", 1, refuse), await self.node("node2", 2, refuse)
        lists(first, "node2", node1=(first.address, 1), node2=(leader.address, 2))
        client = await self.client(first)
        for request in (wire.Backup(0), wire.BackupReplica(0, False), wire.BackupRead(1, 0)):
            with self.assertRaises(errors.Forbidden):
                await client.call(request)
        self.assertEqual((len(first.asked), leader.asked), (3, []))

    async def test_queue_and_cache_follow_a_node_that_moves(self) -> None:
        old, other, new = await self.node("node1", 1), await self.node("node2", 2), await self.node("node1", 1)
        lists(old, "node1", node1=(old.address, 1), node2=(other.address, 2))
        for node in (other, new):
            lists(node, "node1", node1=(new.address, 1), node2=(other.address, 2))
        client = await self.client(old)
        await old.stop()
        await client.routes.configured[0].close(0)
        await client.call(DELETE)
        await client.call(ENQUEUE)
        self.assertEqual((len(new.of(wire.Delete)), other.of(wire.Delete)), (1, []))

    async def test_a_new_client_starts_where_another_has_found_the_cluster(self) -> None:
        old, new = await self.node("node1", 1), await self.node("node2", 2)
        lists(old, "node1", node1=(old.address, 1), node2=(new.address, 2))
        lists(new, "node2", node2=(new.address, 2))
        first = await self.client(old)
        await old.stop()
        await first.routes.configured[0].close(0)
        await first._ask_for_leaders()
        second = await self.client(old, cache_any=True)
        await second.call(ENQUEUE)
        await second.call(DELETE)
        self.assertEqual((len(new.of(wire.Enqueue)), len(new.of(wire.Delete))), (1, 1))

    async def test_a_load_balancer_gets_a_new_connection_if_its_node_has_no_leader(self) -> None:
        def only_the_second(asked: Asked) -> object:
            if asked.connection == 1:
                raise errors.NoLeader("cut off")
            return done(asked)

        balancer = await self.node("node1", 1, only_the_second)
        lists(balancer, "node1", node1=("127.0.0.1:1", 1))
        with patch("trine._client.routes.KEPT_S", 0.01):
            await (await self.client(balancer)).call(ENQUEUE)

    async def test_a_node_that_takes_no_part_counts_as_down_unless_it_is_the_only_one(self) -> None:
        wiped, other = await self.node("node1", 1), await self.node("node2", 2)
        for node in (wiped, other):
            lists(node, "node1", node1=(wiped.address, 1), node2=(other.address, 2))
        earlier = await self.client(wiped, other)
        await earlier.routes.configured[0].close(0)
        wiped.status = wiped.status._replace(incarnation=9, outside="node1 waits to be admitted")
        for client in (earlier, await self.client(wiped, other)):
            await client.call(ENQUEUE)
        self.assertEqual((wiped.asked, len(other.of(wire.Enqueue))), ([], 2))
        self.assertEqual((await (await self.client(wiped)).call(wire.Status())).node, "node1")

    async def test_a_fill_lease_keeps_its_connection_open_until_it_is_used(self) -> None:
        def answer(asked: Asked) -> object:
            if isinstance(asked.message, wire.Dequeue):
                raise Hang
            return wire.Filling(None, 7) if isinstance(asked.message, wire.GetOrFill) else done(asked)

        balancer = await self.node("node1", 1, answer)
        lists(balancer, "node1", node1=("127.0.0.1:1", 1))
        client = await self.client(balancer)
        await client.call(wire.GetOrFill("key", 60_000))
        connection = client.routes.for_waits(client.cache).latest
        assert connection
        wait = asyncio.create_task(client.call(wire.Dequeue("orders", 1000, 1, wait_ms=5000)))
        await until(lambda: balancer.of(wire.Dequeue))
        wait.cancel()
        await asyncio.wait([wait])
        await client.settle()
        self.assertIsNone(connection.lost)
        with patch("trine._client.routes.KEPT_S", 0):
            client.routes.retire(client.cache)
            self.assertIsNone(connection.lost)
            await client.call(wire.Put("key", b"x", fill=7))
            await until(lambda: connection.lost)

    async def test_a_cache_node_that_falls_silent_is_passed_over_until_it_is_back(self) -> None:
        got = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache")
        first, second = await self.node("node1", 1, lambda _: got), await self.node("node2", 2, lambda _: got)
        for node in (first, second):
            lists(node, "node1", node1=(first.address, 1), node2=(second.address, 2))
        client = await self.client(first, second)
        first.is_silent = True
        with patch("trine._client.routes.RETURN_S", 600):
            with patch("trine._client.connection.SILENCE_S", 0.2):
                await client.call(wire.Get("k"))
            connections = len(first._writers)
            for anywhere in (False, True):
                for key in "abcdef":
                    await client.call(wire.Get(key), anywhere=anywhere)
        self.assertEqual((len(first._writers), len(second.of(wire.Get))), (connections, 13))
        first.is_silent = False
        with patch("trine._client.routes.RETURN_S", 0):
            await client.call(wire.Get("k"))
            await until(lambda: not client.cache.is_avoided)
        await client.call(wire.Get("back"))
        self.assertEqual(first.asked[-1].message, wire.Get("back"))

    async def test_a_cached_function_goes_on_when_the_first_node_dies(self) -> None:
        def answer(asked: Asked) -> object:
            absent = wire.Got(None, wire.Version(0, 0), "I", "MainMemory")
            answers = {wire.Get: absent, wire.GetCopy: wire.CopyGot(absent, None), wire.GetOrFill: wire.Filling(None, 7)}
            return answers.get(type(asked.message)) or done(asked)

        first, second = await self.node("node1", 1, answer), await self.node("node2", 2, answer)
        for node in (first, second):
            lists(node, "node1", node1=(first.address, 1), node2=(second.address, 2))
        async with trine.connect([first.address, second.address], deadline=20) as t:

            @t.cached("double:{number}")
            async def double(number: int) -> int:
                return 2 * number

            self.assertEqual(await double(1), 2)
            await first.stop()
            while not second.of(wire.GetCopy):
                self.assertEqual(await double(2), 4)
            await double.invalidate(2)
        self.assertEqual({asked.message.through for asked in second.of(wire.Delete)}, {True})
        self.assertEqual({asked.message.evictable for asked in second.of(wire.WriteKeys)}, {True})

    async def test_a_batch_of_keys_goes_to_a_leader_and_on_when_the_first_node_dies(self) -> None:
        first, second = await self.node("node1", 1), await self.node("node2", 2)
        for node in (first, second):
            lists(node, "node1", node1=(first.address, 1), node2=(second.address, 2))
        async with trine.connect([second.address, first.address], deadline=20) as t:
            await t.cache.set("a", 1, evictable=True)
        async with trine.connect([first.address, second.address], deadline=20) as t:
            await t.status()
            await first.stop()
            await until(lambda: (connection := t.caller._current().cache.latest) is None or connection.lost)  # type: ignore[attr-defined]
            await t.cache.delete_many(["a", "b"])
        self.assertEqual([[len(asked.message.writes) for asked in node.of(wire.WriteKeys)] for node in (first, second)], [[1], [2]])

    async def test_the_writes_of_a_batch_that_were_not_done_are_repeated(self) -> None:
        def answer(asked: Asked) -> object:
            codes = {"refused": errors.TooLarge.code, "busy": errors.Overloaded.code if len(asked.message.writes) > 1 else 0}
            keys = [write["Put"][0] for write in asked.message.writes]
            return wire.KeysWritten([{"Err": wire.Error(codes[key], key)} if codes.get(key) else {"Ok": WRITTEN} for key in keys])

        node = await self.node("node1", 1, answer)
        async with trine.connect(node.address, deadline=20) as t:
            with self.assertRaisesRegex(errors.TooLarge, "refused"):
                await t.cache.set_many({"busy": 1, "refused": 2, "done": 3})
        self.assertEqual([[write["Put"][0] for write in asked.message.writes] for asked in node.asked], [["busy", "refused", "done"], ["busy"]])

    async def test_marked_values_that_have_no_room_together_go_in_smaller_batches(self) -> None:
        def answer(asked: Asked) -> object:
            count = len(asked.message.writes)
            return wire.KeysWritten([{"Err": wire.Error(errors.TooLarge.code, "full")} if count > 2 else {"Ok": WRITTEN}] * count)

        node = await self.node("node1", 1, answer)
        async with trine.connect(node.address, deadline=20) as t:
            await t.cache.set_many(dict.fromkeys("abcd", 1), evictable=True)
        self.assertEqual([len(asked.message.writes) for asked in node.asked], [4, 2, 2])

    async def test_a_restored_cluster_behind_all_endpoints_is_refused_with_the_way_out(self) -> None:
        first, second = await self.node("node1", 1), await self.node("node2", 2)
        client = await self.client(first, second)
        first._refuse = errors.WrongCluster("another id")
        await client.routes.configured[0].close(0)
        await client.call(ENQUEUE)
        second._refuse = first._refuse
        await client.routes.configured[1].close(0)
        with self.assertRaisesRegex(errors.WrongCluster, "restored or recovered, restart the program"):
            await client.call(ENQUEUE)
