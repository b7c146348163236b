"""The body of a lost lock sends no write, and can still give back what it holds."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import trine
from trine import wire
from trine._leases.guards import Guard
from trine.worker import Worker

from .cluster import OnNodes, taken, until

SCHEMA = json.loads((Path(__file__).resolve().parents[2] / "schema.json").read_text(encoding="utf-8"))


class Guards(OnNodes):
    @asynccontextmanager
    async def lost_lock(self) -> AsyncIterator[None]:
        """A body that has not been cancelled yet, as after it has blocked the event loop."""
        with mock.patch("trine._leases.hold.Hold.start"), self.assertRaisesRegex(trine.Lost, "its time may be over"):
            async with self.t.lock(f"{self.tag}l", lease=0.1) as lock:
                await until(lambda: lock.is_lost)
                try:
                    yield
                except trine.Lost as lost:
                    raise AssertionError("the body may do this") from lost

    async def test_every_write_of_the_schema_raises_lost(self) -> None:
        # Only nodes send the steps of transfers, so the package does not have them.
        names = {command["name"] for command in SCHEMA["commands"] if command["writes"]} - {"ApplyTransfer", "ReadTransfer"}
        writes = [getattr(wire, name) for name in sorted(names)]
        self.assertLessEqual({wire.Put, wire.Amend, wire.Hold, wire.Undeclare, wire.Fence, wire.WriteKeys}, set(writes))
        slipped = []
        async with self.lost_lock():
            for kind in writes:
                # No node would execute this, so one that slips through does no harm.
                request: Any = kind(*[None] * len(kind._fields))
                (outcome,) = await asyncio.gather(self.t.call(request), return_exceptions=True)
                if not isinstance(outcome, trine.Lost):
                    slipped.append(kind.__name__)
        self.assertEqual(slipped, [])

    async def test_every_method_that_manages_a_queue_raises_lost(self) -> None:
        queue = self.t.queue(f"{self.tag}q")
        async with self.lost_lock():
            for write in (queue.declare(), queue.amend(fair=True), queue.hold(1), queue.pause(), queue.purge(), queue.delete()):
                with self.assertRaises(trine.Lost):
                    await write
        self.assertIsNone((await self.t.call(wire.ShowQueue(queue.name))).policy)

    async def test_locks_and_jobs_are_given_back_and_results_invalidated(self) -> None:
        queue, other, calls = self.t.queue(f"{self.tag}q"), await self.t.lock(f"{self.tag}m").acquire(), []

        @self.t.cached(f"{{{self.tag}}}k")
        async def cached() -> int:
            calls.append(1)
            return len(calls)

        await queue.send("m")
        self.assertEqual(await cached(), 1)
        async with self.lost_lock():
            await (await taken(queue)).nack(delay=0)
            await (await taken(queue)).snooze(0)
            await cached.invalidate()
            self.assertTrue(await other.release())
            with self.assertRaises(trine.Lost):
                await cached()
        # Its fill lease was passed on, so nobody waits for its lease.
        begun = time.monotonic()
        self.assertEqual((await cached(), await queue.size()), (3, 1))
        self.assertLess(time.monotonic() - begun, 20)

    async def test_an_acknowledgement_whose_answer_is_lost_is_repeated_although_the_lock_ends(self) -> None:
        queue, check = self.t.queue(f"{self.tag}q"), mock.Mock()
        await queue.send("m")
        job, call = await taken(queue), self.t.caller.call

        async def cut_once(request: Any, **options: Any) -> Any:
            if check.side_effect:
                return await call(request, **options)
            check.side_effect = trine.Lost("the lease has ended during the failover")
            raise trine.errors.OutcomeUnknown("cut off")

        guard = Guard(check)
        with mock.patch.object(self.t.caller, "call", cut_once):
            try:
                await job.ack(result=7)
            finally:
                guard.end()
        self.assertEqual((await self.t.call(wire.ShowQueue(queue.name))).line.in_flight, 0)

    async def test_a_worker_acknowledges_what_it_has_done(self) -> None:
        done = []

        @self.t.task(queue=f"{self.tag}q")
        async def plain() -> None:
            done.append(1)

        @self.t.task(queue=f"{self.tag}q", keep=60)
        async def keeping() -> int:
            done.append(1)
            return 7

        _, sent = await plain.send(), await keeping.send()
        worker = Worker(self.t)
        guard = Guard(mock.Mock(side_effect=trine.Lost("the lock around the worker")))
        working = asyncio.create_task(worker.run())
        await until(lambda: len(done) == 2)
        worker.stop()
        await working
        guard.end()
        line = (await self.t.call(wire.ShowQueue(f"{self.tag}q"))).line
        self.assertEqual((await keeping.result(sent, timeout=0), line.ready, line.in_flight), (7, 0, 0))
