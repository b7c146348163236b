"""A process that was frozen, or whose event loop was blocked, goes on without an error while the cluster is healthy."""

from __future__ import annotations

import asyncio
import socket
import sys
import time
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trine.sync
from trine import errors, wire
from trine._client.client import Client, Settings
from trine._client.codec import pack
from trine._runtime.clock import lease_time

from .cluster import until
from .node import Answer, Asked, Cut, Hang
from .test_direct import until_direct
from .test_failover import fails
from .test_routes import DELETE, ENQUEUE, WRITTEN, WithNodes, done

ACQUIRE = wire.Acquire("l", "me", 10_000, wait_ms=wire.WAIT_MS_FOREVER)
GRANTED = wire.Granted(5, 10_000)


class Freezes(WithNodes):
    async def asyncSetUp(self) -> None:
        self.frozen_s, self.forgotten = 0.0, 0
        self.answers: list[Answer] = []
        self.only = await self.node("node1", 1, self.answer)
        modules = ("call", "client", "connection", "direct", "outage", "sockets")
        clocks: dict[str, Any] = {f"trine._client.{module}.lease_time": lambda: lease_time() + self.frozen_s for module in modules}
        clocks["trine._client.call.time"] = SimpleNamespace(monotonic=lambda: time.monotonic() + self.frozen_s)
        for name, clock in clocks.items():
            patcher = patch(name, clock)
            patcher.start()
            self.addCleanup(patcher.stop)

    def answer(self, asked: Asked) -> object:
        if asked.connection <= self.forgotten:
            raise Cut
        return (self.answers.pop(0) if self.answers else done)(asked)

    def freeze(self, seconds: float = 64) -> None:
        """The time passes at once, and a gateway forgets all connections."""
        self.frozen_s += seconds
        self.forgotten = len(self.only._writers)

    def freeze_in_flight(self, _: Asked) -> object:
        self.freeze()
        raise Cut

    async def test_a_ping_that_has_waited_in_the_socket_does_not_vouch_for_the_connection(self) -> None:
        client = await self.client(self.only)
        self.only.send(pack(wire.PING, 7))
        self.freeze(11)
        await until(lambda: self.only.pongs)
        self.assertEqual(await client.call(DELETE), WRITTEN)

    async def test_a_write_works_after_a_short_freeze(self) -> None:
        client = await self.client(self.only)
        for has_ping_waited in (False, True):
            connection = await client.cache.connection(20)
            self.freeze(4)
            if has_ping_waited:
                connection.data_received(pack(wire.PING, 7))
            with patch.object(connection, "_send"), patch("trine._client.connection.PONG_S", 0.01):
                self.assertEqual(await client.call(DELETE), WRITTEN)

    async def test_a_late_pong_lets_no_request_overtake_those_in_flight(self) -> None:
        client, self.answers = await self.client(self.only), [fails(Hang())]
        self.addCleanup(asyncio.create_task(client.call(ENQUEUE)).cancel)
        await until(lambda: self.only.of(wire.Enqueue))
        self.frozen_s += 2
        with patch("trine._client.connection.PONG_S", 0):
            await client.call(DELETE)
        self.assertEqual(len(self.only.hellos), 1)

    async def test_an_idle_connection_is_kept_by_its_pings(self) -> None:
        with patch("trine._client.connection.PING_S", 0.005):
            client = await self.client(self.only)
            connection = await client.cache.connection(20)
            for _ in range(8):
                self.frozen_s += 2
                await until(lambda: not connection.is_quiet)
        with patch("trine._client.connection.PONG_S", 20):
            await asyncio.gather(client.call(DELETE), client.call(DELETE))
        self.assertEqual(len(self.only.hellos), 1)

    async def test_a_write_notices_that_the_node_has_closed_the_connection_meanwhile(self) -> None:
        client = await self.client(self.only)
        self.only._writers[0].get_extra_info("socket").shutdown(socket.SHUT_WR)
        self.freeze(1)
        self.assertEqual(await client.call(DELETE), WRITTEN)

    async def test_an_overdue_session_gets_no_new_command(self) -> None:
        t = trine.sync.connect(self.only.address, deadline=20)
        self.addAsyncCleanup(asyncio.to_thread, t.close)
        await asyncio.to_thread(until_direct, lambda: t.queue("orders").send("x"))
        *_, last = before = self.only.of(wire.Enqueue)
        self.freeze()
        await asyncio.to_thread(t.queue("orders").send, "x")
        (after,) = self.only.of(wire.Enqueue)[len(before) :]
        self.assertNotEqual(after.header.session, last.header.session)

    async def test_close_ends_a_replaced_session_too(self) -> None:
        client = await self.client(self.only)
        await client.call(ENQUEUE)
        (replaced,) = client.sessions.values()
        self.freeze()
        await client.call(ENQUEUE)
        self.assertFalse(replaced.ended or replaced in client.sessions.values())
        await client.close()
        self.assertTrue(replaced.ended)

    async def test_a_request_in_flight_keeps_its_stale_connection(self) -> None:
        client, self.answers = await self.client(self.only), [fails(Hang())]
        earlier = asyncio.create_task(client.call(DELETE))
        await until(lambda: self.only.asked)
        (identity,) = (await client.cache.connection(20))._pending
        self.freeze(11)
        await client.call(DELETE)
        self.only._writers[0].write(pack(wire.RESPONSE, identity, 0, WRITTEN))
        self.assertEqual(await earlier, WRITTEN)

    async def test_the_client_side_cache_replaces_its_connection(self) -> None:
        got = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache")
        self.answers = [lambda _: wire.CopyGot(got, None)]
        async with trine.connect(self.only.address, deadline=20) as t:
            await t.caller.link()
            self.freeze()
            self.assertEqual(await t.near.get("k"), b"v")
        self.assertEqual(self.only.of(wire.Get), [])

    async def test_a_read_and_a_poll_in_flight_start_over(self) -> None:
        got, dequeued = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache"), wire.Dequeued((wire.Delivery(41, 45, 1, b"x"),))
        self.answers = [self.freeze_in_flight, lambda _: got, self.freeze_in_flight, lambda _: dequeued]
        async with trine.connect(self.only.address, deadline=20) as t:
            self.assertEqual(await t.cache.get("k"), b"v")
            job = await t.queue("orders").get(wait=600, visibility=30)
        self.assertEqual(job and job.id, 41)

    async def test_a_write_in_flight_ends_as_unknown(self) -> None:
        client = await self.client(self.only)
        for request in (DELETE, ENQUEUE):
            self.answers = [self.freeze_in_flight]
            with self.assertRaises(errors.Unknown):
                await client.call(request)
            self.assertEqual(len(self.only.of(type(request))), 1)

    async def test_a_wait_for_a_lock_goes_on_in_a_new_session_until_a_deadlock_outlasts_its_own_grant(self) -> None:
        client = await self.client(self.only)
        expiry = [fails(errors.StillWaiting("")), self.freeze_in_flight, fails(errors.SessionExpired(""))]
        self.answers = [*expiry, lambda _: GRANTED]
        self.assertEqual((await client.wait(ACQUIRE, 5, None)).answer, GRANTED)
        self.assertEqual(len({asked.header.session for asked in self.only.of(wire.Acquire)}), 2)
        self.answers = [*expiry, *[fails(errors.Deadlock("me waits for you"))] * 2]
        with patch("trine._client.call.CANCEL_S", 0), self.assertRaises(errors.Deadlock):
            await client.wait(ACQUIRE._replace(lease_ms=100), 5, None)
        self.assertEqual(self.answers, [])

    async def test_an_outage_from_before_the_freeze_fails_no_call(self) -> None:
        client = await self.client(self.only)
        await client.cache.close(0)
        self.only._refuse, client.deadline_s = errors.Unreachable("down"), 0.02
        with self.assertRaises(errors.Unreachable):
            await client.unless_down(lambda: client.call(DELETE))
        self.only._refuse, client.deadline_s = None, 20
        self.freeze()
        self.assertEqual(await client.unless_down(lambda: client.call(DELETE)), WRITTEN)

    async def test_a_client_in_the_master_of_uwsgi_comes_to_rest_and_still_works(self) -> None:
        master = SimpleNamespace(worker_id=lambda: 0, mule_id=lambda: 0)
        with patch.dict(sys.modules, uwsgi=master), patch("trine._client.client.OFFERED_TIMEOUT_MS", 30):
            self.only.makes_offers = True
            client = Client(Settings([self.only.address], "test", deadline_s=20, session_timeout_s=0.03, near_bytes=4096))
            self.addAsyncCleanup(client.close)
            self.assertIsNone(await client.link())
            await client.call(ENQUEUE)
            await until(lambda: not client.sessions)
            self.only.send(pack(wire.PING, 7))
            await until(self.only._writers[0].is_closing)
            timers = vars(asyncio.get_running_loop())["_scheduled"]
            self.assertEqual([timer for timer in timers if not timer.cancelled()], [])
            self.assertEqual((await client.call(ENQUEUE)).id, 41)

    async def test_a_late_hello_is_repeated_and_a_bad_one_is_not(self) -> None:
        client = Client(Settings([self.only.address], "test", deadline_s=20))
        self.addAsyncCleanup(client.close)
        self.only._refuse = errors.NotReady("no handshake within 2000 ms")
        sending = asyncio.create_task(client.call(DELETE))
        await until(lambda: self.only.hellos)
        self.only._refuse = None
        self.assertEqual(await sending, WRITTEN)
        self.only._refuse = errors.BadFrame("this is no hello")
        with self.assertRaises(errors.BadFrame):
            await self.client(self.only)
