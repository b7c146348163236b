"""A client with more sends than its node answers. The node withholds those answers, and gives all others at once."""

from __future__ import annotations

import asyncio
import time
import unittest
from collections.abc import Iterable
from typing import Any
from unittest.mock import patch

from trine import errors, wire
from trine._client import connection, session
from trine._client.client import Client, Settings
from trine._client.connection import Request
from trine._client.send_window import SLOW_S, STALE_AFTER_S, SendWindow
from trine._runtime.within import within

from .node import LIMITS, Asked, Hang, Node

PATIENCE_S = 10.0
MIB = 1024 * 1024
LARGE = bytes(64 * 1024)
# All names have one hash tag, and so one group and one session.
QUEUE, OTHER_QUEUE, LOCK = "{a}orders", "{a}mails", "{a}lock"
TOKEN = 5
RENEW = wire.Renew(LOCK, "me", TOKEN, 10_000)
RELEASE = wire.Release(LOCK, "me", TOKEN)
RECEIPT = wire.Receipt(1, 9)
ACK = wire.Ack(QUEUE, {"Receipt": RECEIPT})
ANSWERS: dict[type, object] = {
    wire.Enqueue: wire.Enqueued(1),
    wire.Put: wire.Written(wire.Version(1, 0)),
    wire.Renew: wire.Granted(TOKEN, 10_000),
    wire.Release: wire.Released(True, 0),
    wire.Ack: wire.Acked(1),
}


def numbered(count: int, padding: bytes = b"") -> list[wire.Enqueue]:
    return [wire.Enqueue(QUEUE, b"%d" % number + padding) for number in range(count)]


class Flooded(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)  # It would record a stack for each of thousands of tasks.
        self.is_busy = True
        self.node = await Node(self.answer).start()
        self.node.limits = LIMITS._replace(in_flight_max=wire.IN_FLIGHT_MAX)
        self.addAsyncCleanup(self.node.stop)
        self.client = Client(Settings([self.node.address], "test", deadline_s=50))
        self.addAsyncCleanup(self.client.close)

    def answer(self, asked: Asked) -> object:
        kind = type(asked.message)
        if self.is_busy and kind not in (wire.Renew, wire.Release, wire.Ack):
            raise Hang
        return ANSWERS[kind]

    def recover(self) -> None:
        self.is_busy = False
        self.node.answer_late()

    async def call(self, request: Request[Any]) -> Any:
        return await within(self.client.call(request), PATIENCE_S)

    async def flood(self, requests: Iterable[Request[Any]]) -> list[asyncio.Task[Any]]:
        """Returns once each request has been written or has begun to wait."""
        if not self.client.sessions:
            await self.call(RENEW)
        calls = [asyncio.create_task(self.client.call(request)) for request in requests]
        self.addAsyncCleanup(self.cancel, calls)
        await asyncio.sleep(0)
        return calls

    async def cancel(self, calls: list[asyncio.Task[Any]]) -> None:
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    def arrived(self, kind: type = wire.Enqueue) -> list[Any]:
        return [asked.message for asked in self.node.of(kind)]


class WorkThatHasBegun(Flooded):
    async def test_a_renewal_has_one_window_ahead_of_it(self) -> None:
        await self.flood(numbered(200, LARGE))
        await self.call(RENEW)
        self.assertEqual(len(self.arrived()), 1)

    async def test_a_new_connection_of_a_holder_begins_with_the_small_window(self) -> None:
        self.client.holds_leases = True
        await self.call(ACK)
        await self.flood(numbered(200, LARGE))
        await self.call(ACK)
        self.assertEqual(len(self.arrived()), 1)

    async def test_cache_writes_share_that_limit(self) -> None:
        await self.flood([wire.Put("key", LARGE)] * 200)
        # On a connection that has been quiet, a write first reads what has arrived, and a renewal could pass even the first one.
        await self.node.until_asked(wire.Put)
        await self.call(RENEW)
        self.assertEqual(len(self.arrived(wire.Put)), 1)

    async def test_it_passes_more_sends_than_a_session_and_a_connection_have_room_for(self) -> None:
        await self.flood(numbered(wire.SESSION_WINDOW_MAX + 100))
        for request in (RENEW, ACK, RELEASE):
            await self.call(request)

    async def test_a_quarter_of_the_slots_is_kept_for_it(self) -> None:
        self.node.limits = LIMITS._replace(in_flight_max=16)
        await self.flood(numbered(30))
        await self.call(RENEW)
        self.assertEqual(len(self.arrived()), 12)

    async def test_it_is_written_although_the_socket_is_full(self) -> None:
        await self.call(RENEW)
        (await self.client.cache.connection(PATIENCE_S)).pause_writing()
        await self.call(RENEW)

    async def test_one_slow_send_stops_it_only_after_eight_windows(self) -> None:
        with patch.object(session, "SESSION_WINDOW_MAX", 4):
            await self.flood(numbered(1))
            acks = await self.flood([ACK] * 40)
            await within(asyncio.gather(*acks[:30]), PATIENCE_S)
            await self.call(wire.Status())
            self.assertEqual(len(self.arrived(wire.Ack)), 31)
            self.recover()
            await within(asyncio.gather(*acks), PATIENCE_S)

    async def test_a_node_that_answers_only_pings_is_not_given_up(self) -> None:
        sends = await self.flood(numbered(200, LARGE))
        opened = await self.client.cache.connection(PATIENCE_S)
        for _ in range(3 * connection.SILENCES_MAX):
            for _ in range(2):
                # Each check sets a timer for the next. If those piled up, they would count as many silences at once.
                if opened._silence_timer:
                    opened._silence_timer.cancel()
                opened._check_silence()
            opened.is_in_doubt = True
            await opened.confirm(PATIENCE_S)
        self.recover()
        await within(asyncio.gather(*sends), PATIENCE_S)
        self.assertEqual(len(self.node.hellos), 1)


class Window(unittest.TestCase):
    def test_it_doubles_with_quick_answers_and_shrinks_with_slow_ones_or_a_pause(self) -> None:
        window, size_bytes = SendWindow(wire.IN_FLIGHT_MAX), 4096

        def held(now: float, took_s: float) -> int:
            count = 0
            while window.try_take(size_bytes, now):
                count += 1
            with patch.object(window.held, "waiting", 1):
                for _ in range(count):
                    window.note_answer(size_bytes, now - took_s, now)
                    window.free(size_bytes)
            return count

        self.assertEqual([held(100, 0) for _ in range(6)], [64, 128, 256, 512, 1024, 1024])
        self.assertEqual([held(100, SLOW_S) for _ in range(9)], [1024, 512, 256, 128, 64, 32, 16, 8, 8])
        self.assertEqual(held(100 + 2 * STALE_AFTER_S, 0), 64)
        window.expect_renewals()
        self.assertEqual([held(now, 0) for now in (105, 105, 105 + 2 * STALE_AFTER_S)], [8, 16, 8])


class HeldSends(Flooded):
    async def test_they_keep_their_order(self) -> None:
        requests = [*numbered(100, LARGE), *numbered(2 * wire.SESSION_WINDOW_MAX)]
        early = await self.flood(requests[:-1000])
        self.recover()
        late = [call for request in requests[-1000:] for call in await self.flood([request])]
        await within(asyncio.gather(*early, *late), 3 * PATIENCE_S)
        self.assertTrue(self.arrived() == requests)

    async def test_one_that_is_larger_than_the_limit_goes_alone(self) -> None:
        sends = await self.flood(numbered(2, bytes(4 * MIB - 1024)))
        await self.call(RENEW)
        self.assertEqual(len(self.arrived()), 1)
        self.recover()
        await within(asyncio.gather(*sends), PATIENCE_S)

    async def test_one_whose_deadline_passes_is_not_done(self) -> None:
        await self.flood(numbered(100, LARGE))
        self.client.deadline_s = 0.05
        late = wire.Enqueue(QUEUE, b"late")
        with self.assertRaises(errors.TooManyInFlight):
            await self.call(late)
        self.client.deadline_s = 50
        self.recover()
        await self.call(wire.Enqueue(QUEUE, b"last"))
        self.assertFalse(late in self.arrived())

    async def test_the_node_learns_the_time_that_is_left_after_the_wait(self) -> None:
        sends = await self.flood(numbered(100, LARGE))
        started = time.monotonic()
        await self.call(RENEW)
        waited_ms = (time.monotonic() - started) * 1000
        self.recover()
        await within(asyncio.gather(*sends), PATIENCE_S)
        self.assertLessEqual(self.node.of(wire.Enqueue)[-1].header.remaining_ms, 50_000 - waited_ms)

    async def test_cancelled_ones_count_until_the_node_has_answered(self) -> None:
        await self.cancel(await self.flood(numbered(100, LARGE)))
        await self.call(RENEW)
        written = len(self.arrived())
        sends = await self.flood(numbered(100, LARGE))
        await self.call(RENEW)
        self.assertEqual(len(self.arrived()), written)
        self.recover()
        await within(asyncio.gather(*sends), PATIENCE_S)

    async def test_they_go_on_over_a_new_connection(self) -> None:
        requests = numbered(100, LARGE)
        sends = await self.flood(requests)
        await self.call(RENEW)
        self.is_busy = False
        (await self.client.cache.connection(PATIENCE_S)).close()
        await within(asyncio.gather(*sends), PATIENCE_S)

    async def test_a_free_sequence_wakes_only_one_of_them(self) -> None:
        count = 400
        self.is_busy = False
        with (
            patch.object(session, "SESSION_WINDOW_MAX", 2),
            patch.object(session.Session, "has_room", autospec=True, side_effect=session.Session.has_room) as has_room,
            patch.object(session.Session, "_fits_sends", autospec=True, side_effect=session.Session._fits_sends) as fits,
        ):
            await within(asyncio.gather(*await self.flood(numbered(count))), 3 * PATIENCE_S)
        self.assertLess(has_room.call_count + fits.call_count, 10 * count)


class FencedSends(Flooded):
    FENCED = wire.Enqueue(OTHER_QUEUE, b"fenced", wire.IfToken(LOCK, TOKEN))
    BEFORE_IT = wire.Enqueue(OTHER_QUEUE, b"before")
    AFTER_IT = wire.Enqueue(OTHER_QUEUE, b"after")

    def last_arrived(self, count: int) -> list[Any]:
        return [asked.message for asked in self.node.asked[-count:]]

    async def check_release_behind(self, flood: list[wire.Enqueue]) -> None:
        await self.flood([*flood, self.BEFORE_IT, self.FENCED, self.AFTER_IT])
        await self.call(ACK)
        self.assertFalse(self.FENCED in self.arrived(), "the acknowledgement has another token")
        await self.call(RELEASE)
        self.assertEqual(self.last_arrived(4), [ACK, self.BEFORE_IT, self.FENCED, RELEASE])

    async def test_a_release_takes_along_one_that_waits_for_the_connection(self) -> None:
        await self.check_release_behind(numbered(100, LARGE))

    async def test_a_release_takes_along_one_that_waits_for_the_session(self) -> None:
        await self.check_release_behind(numbered(wire.SESSION_WINDOW_MAX + 100))

    async def test_an_acknowledgement_takes_along_the_send_of_its_job(self) -> None:
        send = wire.Submit(wire.Enqueue(OTHER_QUEUE, b"child"), if_delivery=wire.QueueReceipt(QUEUE, RECEIPT))
        await self.flood([*numbered(100, LARGE), send])
        await self.call(ACK)
        self.assertEqual([type(message) for message in self.last_arrived(2)], [wire.Submit, wire.Ack])

    async def test_a_release_waits_for_more_of_them_than_can_be_in_flight(self) -> None:
        self.node.limits = LIMITS._replace(in_flight_max=16)
        calls = await self.flood([*[self.FENCED] * 40, RELEASE])
        await self.call(ACK)
        self.recover()
        await within(asyncio.gather(*calls), PATIENCE_S)
        self.assertEqual(self.last_arrived(2), [self.FENCED, RELEASE])
