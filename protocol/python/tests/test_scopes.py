"""What the background renews ends with its scope, and no earlier."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import AsyncExitStack, ExitStack
from functools import cache, partial
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import AsyncMock, patch

import trine
import trine.sync
from trine._runtime.portal import PORTAL

from .cluster import ADDRESSES, needs_nodes, taken
from .interruptions import LEASE_S, Interrupting, Interruption, block, failing_block, interrupt, managers, stacked, wrapped

HOUR = 3600
# The instruction that begins a long block has a prefix in Python 3.10.
LONG_BLOCK = compile("with manager:\n    if not manager:\n" + "        print()\n" * 200, "long", "exec")


@needs_nodes
class Threads(Interrupting):
    def test_nothing_is_held_after_an_interruption(self) -> None:
        kinds = {**managers(self.t, self.tag), "job": self.job}
        # These lose an exit themselves, and the traceback keeps them alive.
        self.interrupt_each("stacked", kinds["lock"], stacked)
        self.interrupt_each("wrapped", lambda name: wrapped(kinds["lock"](name)), block)
        kept = cache(kinds["lock"])
        self.interrupt_each("kept", kept, stacked)
        self.errors.clear()
        gc.collect()
        for kind, make in kinds.items():
            self.interrupt_each(kind, make, block)
        self.interrupt_each("failing", kinds["lock"], failing_block)
        self.interrupt_each("long", kinds["lock"], lambda manager: exec(LONG_BLOCK, {"manager": manager}))  # noqa: S102
        self.assert_ends(self.held)
        self.assertEqual(self.t.cache.add(self.tag), 1, "no guard is left that would raise Lost")

    def test_the_thread_gets_the_same_lock_again_at_once(self) -> None:
        lock = self.t.lock(self.tag, lease=HOUR, wait=20)

        def again(_: str) -> trine.sync.Lock:
            block(lock)
            return lock

        self.interrupt_each("again", again, block)
        again("")
        self.assertEqual(self.held(), [])

    def test_a_client_is_closed(self) -> None:
        sessions: list[Any] = []
        clients: list[trine.sync.Trine] = []

        def connected(_: str) -> trine.sync.Trine:
            clients.append(t := trine.sync.connect(ADDRESSES))
            self.addCleanup(t.close)
            return t

        def send(t: trine.sync.Trine) -> None:
            t.queue(self.tag).send("x")
            sessions.extend(t._it.caller.of_portal().sessions.values())

        def use(t: trine.sync.Trine) -> None:
            with t:
                send(t)

        def is_outside_send(frame: FrameType | None) -> bool:
            return frame is None or (frame.f_code is not send.__code__ and is_outside_send(frame.f_back))

        with patch.object(self, "is_traced", is_outside_send), patch("trine._leases.scope.CHECK_S", 0.05):
            self.interrupt_each("client", connected, use)
        self.assertTrue(sessions)
        self.assert_ends(lambda: [session for session in sessions if not session.ended])

    def test_a_fill_is_passed_on(self) -> None:
        keys: list[str] = []

        def key(name: str) -> str:
            keys.append(name)
            return name

        @self.t.cached("{name}", lease=LEASE_S)
        def cached(name: str) -> int:
            return 1

        self.interrupt_each("fill", key, lambda name: self.t.cache.get_or_fill(name, lambda: 1, lease=LEASE_S))
        self.interrupt_each("cached", key, cached)
        self.assertEqual({self.observer.cache.get_or_fill(name, lambda: 1) for name in keys}, {b"1"})

    def test_an_acquire_that_does_not_reach_its_caller_is_undone(self) -> None:
        wait = PORTAL.wait

        def interrupted(awaitable: Awaitable[object]) -> None:
            wait(awaitable)
            interrupt()

        with patch.object(PORTAL, "wait", interrupted):
            self.assertRaises(Interruption, self.t.lock(f"{self.tag}a", lease=HOUR).acquire)
            self.assertRaises(Interruption, self.t.try_lock(f"{self.tag}b", lease=HOUR).acquire)
            self.assertRaises(Interruption, self.t.lock(f"{self.tag}c", lease=HOUR).__enter__)
        self.assert_ends(self.held)

    def test_a_release_that_has_not_begun_still_happens(self) -> None:
        held = self.t.lock(self.tag, lease=HOUR).acquire()
        with patch.object(PORTAL, "wait", side_effect=Interruption):
            self.assertRaises(Interruption, held.release)
        self.assert_ends(self.held)
        self.assertTrue(held.release())

    def test_a_lock_stays_while_the_program_may_rely_on_it(self) -> None:
        self.stack.enter_context(patch("trine._leases.scope.CHECK_S", 0.001))

        def lock(name: str) -> trine.sync.Lock:
            return self.t.lock(self.tag + name, lease=HOUR)

        lock("acquired").acquire()
        lock("entered").__enter__()
        looked_up = lock("looked-up")
        end = looked_up.__exit__
        looked_up.__enter__()
        del end, looked_up
        self.stack.enter_context(lock("stacked"))
        with ExitStack() as stack:
            popped = stack.enter_context(lock("popped"))
            stack.enter_context(lock("popped-for-good"))
            stack.pop_all()
        del stack
        with lock("block"):
            ExitStack().enter_context(lock("dropped"))
            with patch.object(ExitStack, "__exit__", lambda *_: None):
                stacked(lock("lost-exit"))
            gc.collect()
            self.assert_ends(lambda: [name for name in self.held() if name == f"{self.tag}lost-exit"])
            names = ("acquired", "block", "dropped", "entered", "looked-up", "popped", "popped-for-good", "stacked")
            self.assertEqual(self.held(), [self.tag + name for name in names])
        self.assertTrue(popped.release())

    def test_a_block_ends_its_own_grant_in_any_thread(self) -> None:
        permits = self.t.lock(self.tag, permits=(1, 2))

        def holding() -> Generator[trine.sync.Held, None, None]:
            with permits as held:
                yield held

        first, second = holding(), holding()
        of_first, of_second = asyncio.run(asyncio.to_thread(first.__next__)), next(second)
        first.close()
        self.assertEqual([of_first.is_lost, of_second.is_lost], [True, False])
        second.close()


async def async_block(manager: Any) -> None:
    async with manager:
        await asyncio.sleep(0)


async def async_stacked(manager: Any) -> None:
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(manager)


@needs_nodes
class Tasks(Interrupting):
    """An exception inside asyncio or a connection would break the event loop for all runs, so these count as one bytecode."""

    TRACED = ("test_scopes", "scope", "locks", "hold", "guards", "listener", "ephemeral", "cache", "fill", "job", "block", "claim", "contextlib")
    task: asyncio.Task[None]

    def is_traced(self, frame: FrameType) -> bool:
        return asyncio.current_task() is self.task and Path(frame.f_code.co_filename).stem in self.TRACED

    def test_nothing_is_held_after_an_interruption_or_a_cancellation(self) -> None:
        asyncio.run(self.interrupt_all())

    def test_a_task_gets_a_lock_right_after_its_cancelled_attempt(self) -> None:
        async def attempts() -> None:
            async with trine.connect(ADDRESSES) as t:
                lock = t.lock(self.tag, holder="ann", lease=HOUR)
                await (await lock.acquire()).release()
                asyncio.get_running_loop().call_soon((asyncio.current_task() or self.fail("no task")).cancel)
                with self.assertRaises(asyncio.CancelledError):
                    await lock.acquire()
                self.assertTrue(await (await lock.acquire()).release())

        asyncio.run(attempts())

    def test_a_block_ends_its_own_grant_if_a_wrapper_waits_before_the_entry(self) -> None:
        enter = trine.Lock.__aenter__

        async def enter_later(lock: trine.Lock) -> trine.Held:
            await asyncio.sleep(0)
            return await enter(lock)

        async def blocks() -> None:
            async with trine.connect(ADDRESSES) as t:
                permits, is_inside = t.lock(self.tag, permits=(1, 2)), asyncio.Event()

                async def short() -> None:
                    async with permits:
                        await is_inside.wait()

                other = asyncio.create_task(short())
                async with permits as held:
                    is_inside.set()
                    await other
                    self.assertFalse(held.is_lost)

        with patch.object(trine.Lock, "__aenter__", enter_later):
            asyncio.run(blocks())

    def test_a_stack_keeps_its_locks_unless_it_has_lost_its_exit(self) -> None:
        async def lose_exit(t: trine.Trine) -> None:
            with patch.object(AsyncExitStack, "__aexit__", AsyncMock(return_value=False)):
                async with AsyncExitStack() as stack:
                    await stack.enter_async_context(t.lock(f"{self.tag}lost", lease=HOUR))
                    stack.enter_context(self.t.lock(f"{self.tag}lost-sync", lease=HOUR))

        async def stacks() -> None:
            async with trine.connect(ADDRESSES) as t, AsyncExitStack() as outer:
                await outer.enter_async_context(t.lock(f"{self.tag}open", lease=HOUR))
                await AsyncExitStack().enter_async_context(t.lock(f"{self.tag}dropped", lease=HOUR))
                async with AsyncExitStack() as stack:
                    await stack.enter_async_context(t.lock(f"{self.tag}popped", lease=HOUR))
                    stack.pop_all()
                del stack
                await lose_exit(t)
                gc.collect()
                await asyncio.to_thread(self.assert_ends, lambda: [name for name in self.held() if "lost" in str(name)])
                self.assertEqual(self.held(), [self.tag + name for name in ("dropped", "open", "popped")])

        with patch("trine._leases.scope.CHECK_S", 0.001):
            asyncio.run(stacks())

    def test_the_steps_of_a_job_do_not_keep_a_stack_alive_that_has_lost_its_exit(self) -> None:
        async def lose_exit(job: trine.Job, step: Callable[[trine.Job], Awaitable[object]]) -> None:
            with patch.object(AsyncExitStack, "__aexit__", AsyncMock(return_value=False)):
                async with AsyncExitStack() as stack:
                    await stack.enter_async_context(job)
                    await step(job)
                    interrupt()

        def reject() -> None:
            raise trine.Reject("the steps keep this exception, whose traceback has the stack")

        async def jobs() -> None:
            async with trine.connect(ADDRESSES) as t:
                queue = t.queue(f"{self.tag}jobs")
                await queue.send_many(["done", "failed", "asleep", "raised"])
                done, failed, asleep, raised = [await taken(queue, 2) for _ in range(4)]
                await asyncio.gather(lose_exit(done, lambda job: job.step("a", int)), return_exceptions=True)
                await asyncio.gather(lose_exit(failed, lambda job: job.step("a", lambda: 1 / 0)), return_exceptions=True)
                await asyncio.gather(lose_exit(asleep, lambda job: job.sleep("a", HOUR)), return_exceptions=True)
                with self.assertRaises(BaseException):  # noqa: B017 - This task lives on.
                    await lose_exit(raised, lambda job: job.step("a", reject))
                await asyncio.to_thread(self.assert_ends, self.held_without_garbage)
                self.assertEqual(len(await queue.peek("Ready")), 4)

        asyncio.run(jobs())

    async def interrupt_all(self) -> None:
        async with trine.connect(ADDRESSES, deadline=30) as t:
            queue = t.queue(f"{self.tag}jobs")

            async def job(name: str) -> trine.Job:
                await queue.send(name)
                return await taken(queue, LEASE_S)

            kinds = {**managers(t, self.tag), "job": job}
            # A stack loses an exit itself, and the traceback keeps it alive.
            for kind in ("lock", "job"):
                await self.interrupt_tasks(f"{kind}-stacked", kinds[kind], interrupt, async_stacked)
            self.errors.clear()
            for kind, make in kinds.items():
                await self.interrupt_tasks(f"{kind}-raised", make, interrupt)
                await self.interrupt_tasks(f"{kind}-cancelled", make, lambda: self.task.cancel())
            await asyncio.to_thread(partial(self.assert_ends, self.held_without_garbage))

    def held_without_garbage(self) -> list[object]:
        gc.collect()
        return self.held()

    async def interrupt_tasks(
        self, kind: str, make: Callable[[str], Any], act: Callable[[], object], use: Callable[[Any], Coroutine[Any, Any, None]] = async_block
    ) -> None:
        for name, tracer in self.rounds(kind, act):
            made = make(name)
            self.task = asyncio.create_task(use(await made if asyncio.iscoroutine(made) else made))
            try:
                tracer.start()
                await self.task
            except (Interruption, asyncio.CancelledError) as error:
                self.errors.append(error)
            except (trine.Lost, trine.errors.LockNotHeld):
                if not tracer.has_outlasted_lease:
                    raise
            finally:
                sys.settrace(None)
