"""A client keeps no connection for an event loop that the program has left behind."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
import unittest
import warnings
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import trine
from trine import wire
from trine._runtime.portal import Portal

from .cluster import until
from .node import Asked
from .test_routes import ENQUEUE, WithNodes, done


def answer(asked: Asked) -> object:
    got = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache")
    copy = wire.CopyGot(got, wire.CopyLease(0, 1, 60_000))
    answers = {wire.GetCopy: copy, wire.Acquire: wire.Granted(5, 60_000), wire.Release: wire.Released(True)}
    return answers.get(type(asked.message)) or done(asked)


async def in_thread_that_ends(work: Callable[[], object]) -> None:
    thread = threading.Thread(target=work)
    thread.start()
    await asyncio.to_thread(thread.join)


class Loops(WithNodes):
    async def asyncSetUp(self) -> None:
        self.only = await self.node("node1", 1, answer)
        self.t = trine.connect(self.only.address, deadline=20)
        self.lasting_thread = ThreadPoolExecutor(1)
        self.addCleanup(self.lasting_thread.shutdown)
        # Python warns of each loop that is not closed. unittest restores the filters after its run.
        warnings.simplefilter("ignore", ResourceWarning)
        gc.disable()
        self.addCleanup(gc.collect)
        self.addCleanup(gc.enable)

    async def use(self) -> None:
        async with self.t.lock("l", lease=60):
            await self.t.call(ENQUEUE)
        await self.t.near.get("k")

    async def in_lasting_thread(self, work: Callable[[], object]) -> None:
        await asyncio.wrap_future(self.lasting_thread.submit(work))

    def open_connections(self) -> int:
        return sum(not writer.is_closing() for writer in self.only._writers)

    async def test_the_end_of_its_thread_ends_the_connections_and_copies_of_a_loop_that_can_still_run_again(self) -> None:
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        for sends in (1, 2):
            await in_thread_that_ends(lambda: loop.run_until_complete(self.use()))
            self.assertEqual((len(self.only.of(wire.Enqueue)), self.t.near.stats.copies), (sends, 0))
            await until(lambda: not self.open_connections())

    async def test_closing_a_loop_ends_its_connections(self) -> None:
        await self.in_lasting_thread(lambda: asyncio.run(self.use()))
        self.assertEqual(self.t.near.stats.copies, 0)
        await until(lambda: not self.open_connections())

    async def test_a_loop_that_is_dropped_is_collected_quietly_with_its_connections(self) -> None:
        loops = [asyncio.new_event_loop()]
        dropped = weakref.ref(loops[0])
        await self.in_lasting_thread(lambda: loops.pop().run_until_complete(self.use()))
        with self.assertNoLogs("asyncio", "ERROR"):
            gc.collect()
        self.assertIsNone(dropped())
        await until(lambda: not self.open_connections())

    async def test_a_loop_that_pauses_in_a_living_thread_keeps_its_connections_also_through_a_fork(self) -> None:
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        await self.in_lasting_thread(lambda: loop.run_until_complete(self.t.call(ENQUEUE)))
        gc.collect()
        # In the child, all other threads end.
        if not (child := os.fork()):
            os._exit(0)
        await asyncio.to_thread(os.waitpid, child, 0)
        await self.in_lasting_thread(lambda: loop.run_until_complete(self.t.call(ENQUEUE)))
        self.assertEqual([asked.connection for asked in self.only.of(wire.Enqueue)], [1, 1])


class OwnLoop(unittest.TestCase):
    def test_a_loop_that_cannot_start_is_an_error_and_no_hang(self) -> None:
        # So does Python 3.11 in the second interpreter of a process.
        refusal = RuntimeError("Cannot run the event loop while another loop is running")
        with patch.object(asyncio.BaseEventLoop, "run_forever", side_effect=refusal), self.assertRaisesRegex(RuntimeError, "--single-interpreter"):
            Portal().soon(lambda: None)
