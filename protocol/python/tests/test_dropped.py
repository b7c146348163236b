"""A client that nothing refers to closes itself, unless it holds something."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import suppress
from contextvars import ContextVar

import trine
import trine.sync
from trine import errors, wire

from .cluster import until
from .node import Asked, Cut
from .test_routes import ENQUEUE, WithNodes, done

REQUEST: ContextVar[object] = ContextVar("request")


def answer(asked: Asked) -> object:
    if isinstance(asked.message, wire.Put):
        raise Cut
    got, granted = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache"), wire.Granted(5, 60_000)
    answers = {wire.Acquire: granted, wire.Release: wire.Released(True), wire.GetCopy: wire.CopyGot(got, None)}
    return answers.get(type(asked.message)) or done(asked)


class Dropped(WithNodes):
    async def asyncSetUp(self) -> None:
        self.only = await self.node("node1", 1, answer)

    def connect(self) -> trine.Trine:
        return trine.connect(self.only.address, deadline=20)

    def is_closed(self) -> bool:
        return bool(self.only._writers) and all(writer.is_closing() for writer in self.only._writers)

    def is_collected(self) -> bool:
        if not self.is_closed():
            gc.collect()
        return self.is_closed()

    async def test_a_client_for_each_request_needs_no_garbage_collector(self) -> None:
        def view() -> None:
            trine.sync.connect(self.only.address, deadline=20).queue("mail").send("x")

        gc.disable()
        self.addCleanup(gc.enable)
        tasks = asyncio.all_tasks()
        await asyncio.to_thread(view)
        await self.connect().queue("mail").send("x")
        await until(lambda: self.is_closed() and asyncio.all_tasks() == tasks)

    async def test_neither_context_nor_errors_keep_a_client(self) -> None:
        gone = await self.node("node2", 2)
        await gone.stop()

        async def view() -> None:
            t = trine.connect([gone.address, self.only.address], deadline=20)
            REQUEST.set(t)
            async with t.lock("l", lease=60):
                await t.near.get("k")
                await t.queue("mail").send("x")
            with suppress(errors.OutcomeUnknown):
                await t.cache.set("k", "v")

        await asyncio.create_task(view())
        await until(self.is_collected)

    async def test_a_call_and_work_in_the_background_finish_first(self) -> None:
        self.assertEqual((await self.connect().caller.call(ENQUEUE)).id, 41)
        caller, may_end = self.connect().caller, asyncio.Event()
        await caller.call(ENQUEUE)
        caller.spawn(may_end.wait())
        del caller
        await self.connect().status()
        self.assertFalse(self.only._writers[1].is_closing())
        may_end.set()
        await until(self.is_collected)

    async def test_a_finalizer_can_use_the_client_that_is_collected_with_it(self) -> None:
        finalized: list[trine.Trine] = []

        class Buffer:
            def __init__(self, t: trine.Trine) -> None:
                self.t, self.cycle = t, self

            def __del__(self) -> None:
                finalized.append(self.t)

        buffer = Buffer(self.connect())
        await buffer.t.status()
        del buffer
        await until(self.is_collected)
        async with finalized[0] as t:
            self.assertEqual((await t.call(ENQUEUE)).id, 41)

    async def test_a_lock_without_a_scope_keeps_its_client(self) -> None:
        leased, tied = self.connect(), self.connect()
        await leased.lock("l", lease=60).acquire()
        await tied.call(wire.Acquire("l", "me", 1, through_session=True))
        references = [weakref.ref(leased.caller), weakref.ref(tied.caller)]
        del leased, tied
        gc.collect()
        for reference in references:
            caller = reference()
            assert caller, "the client was dropped"
            await caller.close()
