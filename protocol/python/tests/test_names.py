"""Endpoints with a host name: several addresses, slow name servers, and nodes that move."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections import Counter
from typing import Any
from unittest.mock import patch

from trine import errors, wire
from trine._client.client import Client, Settings
from trine._client.connection import host_and_port

from .cluster import until
from .node import Node
from .test_failover import fails, set_groups
from .test_routes import DELETE, ENQUEUE, WithNodes, lists


class Names(WithNodes):
    async def asyncSetUp(self) -> None:
        self.first, self.second = await self.node("node1", 1), await self.node("node2", 2)
        self.records: list[Node] | OSError = [self.first, self.second]
        self.lookups = Counter[str]()
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.addCleanup(self.may_answer.set)
        resolver = patch("socket.getaddrinfo", self.getaddrinfo)
        resolver.start()
        self.addCleanup(resolver.stop)

    def getaddrinfo(self, host: str, *_: object) -> list[Any]:
        self.lookups[host] += 1
        self.may_answer.wait(30)
        if isinstance(self.records, OSError):
            raise self.records
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", host_and_port(node.address)) for node in self.records]

    def named(self, *hosts: str) -> Client:
        client = Client(Settings([f"{host}:4101" for host in hosts or ["trine.test"]], "test", deadline_s=20))
        self.addAsyncCleanup(client.close)
        return client

    async def assert_served_by_second(self, client: Client) -> None:
        for request in (DELETE, ENQUEUE):
            await client.call(request)
            self.assertEqual(self.second.asked[-1].message, request)

    async def test_a_silent_address_does_not_hide_the_others(self) -> None:
        self.first.is_silent = True
        await self.assert_served_by_second(self.named())

    async def test_an_address_of_another_program_does_not_hide_the_others(self) -> None:
        self.first._refuse = errors.Unauthenticated("another secret")
        await self.assert_served_by_second(self.named())
        await self.second.stop()
        with self.assertRaises(errors.Unauthenticated):
            await self.named().start()

    async def test_a_node_that_cannot_serve_is_left_for_another_address(self) -> None:
        self.first._answer = fails(errors.NoLeader("cut off"))
        lists(self.first, "")
        set_groups(self.first, ready=False)
        await self.assert_served_by_second(self.named())

    async def test_a_node_that_takes_no_part_is_left_for_another_address(self) -> None:
        self.first.status = self.first.status._replace(incarnation=9, outside="node1 waits to be admitted")
        lists(self.second, "node2", node1=(self.first.address, 1), node2=(self.second.address, 2))
        await self.assert_served_by_second(self.named())

    @patch("trine._client.names.HEAD_START_S", 20)
    async def test_a_name_stays_at_its_node_until_the_address_is_withdrawn(self) -> None:
        client = self.named()
        for records in ([self.first, self.second], [self.second, self.first], [self.second]):
            self.records = records
            await client.call(DELETE)
            await client.cache.close(0)
        self.assertEqual((len(self.first.asked), len(self.second.asked), len(client.routes.configured)), (2, 1, 1))

    async def test_slow_lookups_run_side_by_side_and_outlive_their_attempts(self) -> None:
        self.may_answer.clear()
        client = self.named("a.test", "b.test")
        with patch.object(wire, "HANDSHAKE_MS_MAX", 20):
            with self.assertRaisesRegex(errors.Unreachable, "lookup"):
                await client.cache.connection(20)
            await until(lambda: len(self.lookups) == 2)
            sending = asyncio.create_task(client.call(ENQUEUE))
            await until(lambda: client.routes.configured[1].is_gone)
        self.assertEqual(self.lookups, {"a.test": 1, "b.test": 1})
        self.may_answer.set()
        self.assertEqual((await sending).id, 41)

    async def test_addresses_outlast_their_name_server_but_not_their_name(self) -> None:
        self.records, client = [self.second], self.named()
        await client.start()
        self.records = socket.gaierror(socket.EAI_AGAIN, "the name server is down")
        await client.cache.close(0)
        await self.assert_served_by_second(client)
        self.may_answer.clear()
        await client.cache.close(0)
        await self.assert_served_by_second(client)
        self.records = socket.gaierror(socket.EAI_NONAME, "no such name")
        self.may_answer.set()
        await client.cache.close(0)
        with patch("trine._client.names.HEAD_START_S", 20), self.assertRaisesRegex(errors.Unreachable, "no such name"):
            await client.cache.connection(20)

    async def test_a_lookup_needs_no_thread_of_the_default_pool(self) -> None:
        self.records = [self.second]
        await asyncio.get_running_loop().shutdown_default_executor()
        await self.assert_served_by_second(self.named())

    async def test_a_lookup_works_when_python_starts_no_more_threads(self) -> None:
        self.records = [self.second]
        with patch("_thread.start_new_thread", side_effect=RuntimeError("can't create new thread at interpreter shutdown")):
            await self.assert_served_by_second(self.named())
