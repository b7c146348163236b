"""Middleware, and the hooks for dead jobs."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import os
import signal
import threading
from collections.abc import Generator
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine.worker import deaths, keeper
from trine.worker.child import Child
from trine.worker.history import peek_delivery
from trine.worker.metrics import Metrics
from trine.worker.supervisor import Supervisor

from .cluster import intercepted, needs_nodes, until
from .test_harm import WithHarm
from .test_outcomes import WithWorker, raising
from .test_processes import PACKAGE

Around = Generator[None, Any, None]
NAME: contextvars.ContextVar[str] = contextvars.ContextVar("name", default="")


class Middleware(WithWorker):
    async def test_it_shares_thread_and_context_with_each_kind_of_task(self) -> None:
        seen: dict[str, list[object]] = {}

        @self.t.middleware
        def outer(_: object, task: str) -> Around:
            token = NAME.set(task)
            seen[task] = [threading.get_ident()]
            value = yield
            NAME.reset(token)
            seen[task] += ["outer", value]

        @trine.sync.Trine(self.t).middleware
        def inner(job: object, task: str) -> Around:
            seen[task].append(type(job))
            yield
            seen[task].append("inner")

        def synchronous() -> tuple[str, int]:
            return NAME.get(), threading.get_ident()

        async def awaits() -> tuple[str, int]:
            await asyncio.sleep(0)
            return synchronous()

        functions: dict[str, Any] = {"synchronous": synchronous, "async": awaits, "wrapped": functools.wraps(awaits)(lambda: awaits())}
        for name, function in functions.items():
            await self.t.task(name=name)(function).send()
        self.start()
        self.assertEqual(await self.outcomes(3), {"synchronous done": 1, "async done": 1, "wrapped done": 1})
        thread, loop = seen["synchronous"][0], threading.get_ident()
        self.assertEqual(seen["synchronous"], [thread, trine.sync.Job, "inner", "outer", ("synchronous", thread)])
        self.assertEqual(seen["async"], [loop, trine.Job, "inner", "outer", ("async", loop)])
        self.assertEqual(seen["wrapped"][1:], [trine.Job, "inner", "outer", ("wrapped", loop)])

    async def test_it_sees_how_a_task_ends_and_cannot_hide_a_failure(self) -> None:
        seen: dict[str, object] = {}

        @self.t.middleware
        def swallows(_: object, task: str) -> Around:
            try:
                seen[task] = type((yield))
            except BaseException as error:  # noqa: BLE001
                seen[task] = f"raises {type(error).__name__}"

        await self.t.task(name="fails", max_deliveries=1)(lambda: raising(OSError("down"))).send()
        await self.t.task(name="snoozes")(lambda: raising(trine.Snooze(600))).send()
        await self.t.task(name="hangs", max_deliveries=1, timeout=0.05)(asyncio.Event().wait).send()
        self.start()
        self.assertEqual(await self.outcomes(3), {"fails dead": 1, "snoozes snoozed": 1, "hangs dead": 1})
        await until(lambda: len(seen) == 3)
        self.assertEqual(seen, {"fails": "raises OSError", "snoozes": trine.Snooze, "hangs": "raises CancelledError"})

    async def test_its_own_mistake_fails_the_attempt(self) -> None:
        @self.t.middleware
        def wrong(_: object, task: str) -> Around:
            if task == "before":
                raise OSError("before")
            if task != "none":
                yield
            if task == "after":
                raise OSError("after")
            if task == "twice":
                yield

        for name in ("before", "none", "after", "twice"):
            await self.t.task(name=name, max_deliveries=1)(lambda name: self.ran.append(name)).send(name)
        await self.t.task(name="stops", max_deliveries=1)(lambda: raising(StopIteration("own"))).send()
        self.start()
        await self.outcomes(5)
        for reason, part in zip(await self.dead(), ["OSError: before", "before its `yield`", "OSError: after", "second `yield`", "StopIteration: own"], strict=True):
            self.assertIn(part, reason)
        self.assertCountEqual(self.ran, ["after", "twice"])

    def test_a_wrong_form_is_refused_at_once(self) -> None:
        async def awaits(job: object, task: str) -> Any:
            yield

        for function in (awaits, lambda job, task: None):
            with self.assertRaisesRegex(TypeError, "one `yield`"):
                self.t.middleware(function)
        wrong: Any = lambda job: None
        with self.assertRaisesRegex(TypeError, r"\(job, task, error\)"):
            self.t.on_dead(wrong)


class DeadJobs(WithWorker):
    def record(self) -> dict[str, str]:
        seen: dict[str, str] = {}

        @self.t.on_dead
        async def hook(job: trine.Job, task: str, error: BaseException) -> None:
            self.ran.append(job.id)
            seen[task] = f"{job.attempt} {error.hint if isinstance(error, trine.Dead) else repr(error)}"

        return seen

    async def test_the_hook_hears_once_of_each_way_to_die(self) -> None:
        seen, queue = self.record(), self.t.queue("tasks")

        @self.t.task(name="rejects")
        async def rejects(job: trine.Job) -> None:
            await job.reject("no such customer")

        await self.t.task(name="fails", max_deliveries=3, back_off=0)(lambda: raising(OSError("down"))).send()
        await self.t.task(name="hangs", max_deliveries=1, timeout=0.05)(asyncio.Event().wait).send()
        await self.t.task(name="good")(lambda: None).send()
        await rejects.send()
        await queue.send("no JSON")
        await queue.send({"task": "unknown", "args": [], "kwargs": {}}, max_deliveries=1)
        # A node gives this answer once declines have delayed a job for a day, which takes over a thousand of them.
        with intercepted(self.t, wire.Decline, side_effect=[wire.Declined("Dead", 0, True)]):
            self.start()
            await self.outcomes(8)
        await until(lambda: len(self.ran) >= 5)
        expected = {"fails": "3 OSError('down')", "hangs": "1 TimeoutError", "rejects": "1 no such customer", "": "1 no task", "unknown": "1 unknown task"}
        self.assertEqual({task: seen[task][: len(expected[task])] for task in seen}, expected)
        self.assertEqual(len(self.ran), 5)

    async def test_the_hook_runs_if_the_answer_to_the_last_report_is_lost(self) -> None:
        seen, call = self.record(), self.t.caller.call

        async def lossy(request: Any, *args: Any, **kwargs: Any) -> Any:
            answer = await call(request, *args, **kwargs)
            if isinstance(request, wire.Nack):
                raise errors.OutcomeUnknown("the connection broke")
            return answer

        await self.t.task(name="fails", max_deliveries=2, back_off=0)(lambda: raising(OSError("down"))).send()
        with mock.patch.object(self.t.caller, "call", lossy):
            self.start()
            await until(lambda: seen)
        self.assertEqual(seen, {"fails": "2 OSError('down')"})

    async def test_hooks_that_raise_or_hang_hold_up_no_job_no_other_hook_and_no_stop(self) -> None:
        gate, hanging = threading.Event(), []
        self.addCleanup(gate.set)
        self.t.on_dead(lambda *_: raising(SystemExit()))

        @self.t.on_dead
        def blocks(job: trine.sync.Job, *_: object) -> None:
            hanging.append(job.id)
            gate.wait()

        @self.t.on_dead
        async def waits(job: trine.Job, *_: object) -> None:
            await asyncio.Event().wait() if job.id % 2 else raising(SystemExit())

        self.record()
        await self.t.task(name="fails", max_deliveries=1)(lambda: raising(OSError())).send_many([()] * 30)
        await self.t.task(name="good")(lambda: None).send()
        self.start(self.clock, concurrency=1)
        self.assertEqual(await self.outcomes(31), {"fails dead": 30, "good done": 1})
        await until(lambda: len(self.ran) == 30 and len(hanging) >= deaths.CALLS_MAX)
        self.assertEqual(len(hanging), deaths.CALLS_MAX)
        self.worker.stop()
        await self.clock.skip(deaths.END_S)
        await until(lambda: not self.worker.pool.deaths.calls)


@needs_nodes
class DeadJobsOfProcesses(WithHarm):
    ARGUMENTS = ("tests.harmful:t", "--concurrency", "1", "--log-level", "error")

    def environment(self) -> AbstractContextManager[object]:
        import_path = f"{PACKAGE / 'src'}{os.pathsep}{PACKAGE}"
        return mock.patch.dict(os.environ, TEST_NOTES=str(self.file), TEST_QUEUE=self.queue, PYTHONPATH=import_path)

    async def assert_hook(self, task: str, kind: str, reason: str) -> None:
        """Sends a job that dies, and expects one more call of the hook."""
        earlier = len(self.notes("dead"))
        sent = await self.call(task, kind)
        # A timeout does not count while a node is slow, so the job may need several processes.
        with self.assertRaises(trine.Dead):
            await self.t.queue(self.queue).result(sent, timeout=180)
        await until(lambda: len(self.notes("dead")) > earlier)
        self.assertEqual([words[:3] for words in self.notes("dead")[earlier:]], [[task, kind, reason]])

    async def assert_hook_with_supervisor_here(self) -> None:
        supervisor = Supervisor(self.ARGUMENTS, 1, 1, None, reload=False)
        with self.environment(), self.assertLogs("trine.worker", "ERROR") as logged:
            running = asyncio.create_task(supervisor.run())
            try:
                await self.assert_hook("harm", "segfault", "ProcessDied:")
            finally:
                supervisor.stop()
                await running
        self.assertIn("dead", [line.split(":")[2].split()[0] for line in logged.output])

    async def test_the_next_process_calls_the_hook_after_a_crash_or_a_timeout(self) -> None:
        await self.work("--concurrency", "1", "--grace", "0.1")
        await self.assert_hook("harm", "segfault", "ProcessDied:")
        await self.assert_hook("overrun", "hang", "TimeoutError:")

    async def test_the_next_crash_does_not_cut_the_hook_short(self) -> None:
        await self.call("harm", "segfault")
        await self.call("harm", "os._exit")
        with mock.patch.dict(os.environ, TEST_HOOK_S="0.2"):
            await self.work("--concurrency", "1")
        await until(lambda: len(self.notes("harm")) == 2)
        self.assertEqual([words[0] for words in self.notes("dead")[:1]], ["harm"])

    async def test_the_hook_is_called_if_the_report_outlasts_the_start_of_the_next_process(self) -> None:
        with mock.patch.object(keeper, "REPORTS_S", 0):
            await self.assert_hook_with_supervisor_here()

    async def test_the_hook_gets_the_body_despite_an_outage(self) -> None:
        failures = [errors.NoLeader("an election")]

        async def peek(*args: Any) -> wire.PeekedMessage | None:
            if failures:
                raise failures.pop()
            return await peek_delivery(*args)

        with mock.patch.object(keeper, "peek_delivery", peek):
            await self.assert_hook_with_supervisor_here()

    async def test_a_process_that_ends_leaves_the_deaths_that_come_too_late_to_the_next(self) -> None:
        body = b'{"args": []}'
        early, late = (deaths.Death(self.queue, wire.Delivery(1, 1, 1, body), task, "why") for task in ("early", "late"))
        child = Child(1, [], lambda _: self.t.caller, Metrics(0))
        with self.environment():
            await child.start(self.ARGUMENTS, None, 0, cache_bytecode=False)
        child.send_deaths([early])
        child.stop(1, 60)
        await until(lambda: self.notes("stop"))
        child.send_deaths([late])
        await child.settle(await child.wait(), has_successor=False)
        self.assertEqual((self.notes("dead"), child.unannounced_deaths), ([["early", "why"]], [late]))

    async def test_a_supervisor_that_stops_starts_a_process_for_the_hook(self) -> None:
        await self.call("neighbour", 7)
        process = await self.work()
        await until(lambda: self.notes("waits"))
        process.terminate()
        await self.log(process, "finishing")
        os.kill(int(self.notes("waits")[0][1]), signal.SIGKILL)
        await asyncio.wait_for(process.communicate(), 60)
        self.assertEqual([words[:3] for words in self.notes("dead")], [["neighbour", "7", "ProcessDied:"]])

    async def test_a_worker_that_was_frozen_in_the_last_attempt_calls_the_hook(self) -> None:
        await self.t.queue(self.queue).declare(visibility_ms=2000)
        sent = await self.call("neighbour", 7)
        process = await self.work()
        await until(lambda: self.notes("waits"))
        both = [process.pid, int(self.notes("waits")[0][1])]
        try:
            for pid in both:
                os.kill(pid, signal.SIGSTOP)
            with self.assertRaises(trine.Dead):
                await self.t.queue(self.queue).result(sent, timeout=60)
        finally:
            for pid in both:
                os.kill(pid, signal.SIGCONT)
        await until(lambda: self.notes("dead"))
        self.assertEqual([words[:3] for words in self.notes("dead")], [["neighbour", "7", "WorkerLost:"]])
