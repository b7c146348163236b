"""An outage uses no attempt of a plain consumer's job, or of a synchronous task. The shared scenarios cover async tasks."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine._client.call import Call
from trine._client.connection import Failure
from trine.jobs.job import give_back_all
from trine.worker import Worker

from .cluster import ADDRESSES, OnNodes, eventually, taken, until
from .test_outcomes import WithWorker


@contextmanager
def outage(t: trine.Trine) -> Iterator[list[object]]:
    """Yields the requests that have failed."""
    failed: list[object] = []

    async def fail(request: object, *_: Any, **__: Any) -> Any:
        failed.append(request)
        raise errors.Unreachable("the cluster is away")

    with mock.patch.object(t.caller, "call", fail):
        yield failed


async def until_repeated(failed: list[object], command: type) -> None:
    await until(lambda: sum(isinstance(request, command) for request in failed) >= 3)


class Consumers(WithWorker):
    async def take(self, visibility: float = 600) -> trine.Job:
        await self.t.queue("tasks").send("x", max_deliveries=1)
        return await taken(self.t.queue("tasks"), visibility)

    async def assert_back_in_first_attempt(self) -> None:
        await eventually(lambda: self.messages("Ready"))
        self.assertEqual((await taken(self.t.queue("tasks"))).attempt, 1)

    async def test_the_end_of_a_block_waits_for_the_cluster(self) -> None:
        async def consume(job: trine.Job, error: Exception | None) -> None:
            async with job:
                if error:
                    raise error

        endings = [(None, wire.Ack), (ValueError("broken"), wire.Nack), (trine.Reject("bad"), wire.Nack), (trine.Snooze(600), wire.Snooze)]
        for error, report in endings:
            job = await self.take()
            with outage(self.t) as failed:
                consuming = asyncio.create_task(consume(job, error))
                await until_repeated(failed, report)
            await asyncio.gather(consuming, return_exceptions=True)
            self.assertEqual(await self.messages("InFlight"), [])
        self.assertEqual([note.partition(" [")[0].rpartition(": ")[2] for note in await self.dead()], ["broken", "bad"])

    async def test_a_call_that_fails_in_a_block(self) -> None:
        async def consume(job: trine.Job) -> None:
            async with job:
                try:
                    await job.save(1)
                except errors.Unreachable as error:
                    raise ValueError("cannot save") from error

        job = await self.take()
        with outage(self.t) as failed:
            consuming = asyncio.create_task(consume(job))
            await until_repeated(failed, wire.Snooze)
        with self.assertRaises(ValueError):
            await consuming
        self.node.advance(2)
        await self.assert_back_in_first_attempt()

    async def test_a_call_to_another_cluster_uses_the_attempt_of_a_block(self) -> None:
        with self.assertRaises(errors.Unreachable):
            async with await self.take():
                raise errors.Unreachable("another cluster is away")
        self.assertEqual(len(await self.dead()), 1)

    async def test_a_lock_that_is_lost_in_an_outage(self) -> None:
        """The cluster is back when the block ends, so only the lock's renewals have found it away."""
        with self.assertRaises(trine.Lost):
            async with await self.take(), self.t.lock("a"):
                with outage(self.t):
                    await asyncio.Event().wait()
        self.node.advance(2)
        self.assertEqual(await self.dead(), [])
        await self.assert_back_in_first_attempt()

    async def test_a_lock_that_a_blocked_loop_loses_uses_the_attempt(self) -> None:
        with self.assertRaises(trine.Lost):
            async with await self.take(), self.t.lock("a", lease=0.1):
                time.sleep(0.2)  # noqa: ASYNC251
        self.assertEqual(len(await self.dead()), 1)

    async def test_a_block_that_loses_its_job(self) -> None:
        job = await self.take()
        with outage(self.t) as failed:
            with self.assertRaises(trine.Lost), mock.patch("trine._leases.hold.lease_time", lambda: job.claim.taken + 601):
                async with job:
                    await asyncio.Event().wait()
            await until_repeated(failed, wire.GiveBack)
        await self.assert_back_in_first_attempt()

    async def test_a_job_that_nobody_has_begun(self) -> None:
        job = await self.take()
        with outage(self.t) as failed:
            await give_back_all([job])
            await until_repeated(failed, wire.GiveBack)
        await self.assert_back_in_first_attempt()

    async def test_work_that_cannot_be_cancelled_is_renewed_again(self) -> None:
        """A synchronous function or a task of taskiq goes on after the loss."""
        job = await self.take(visibility=2)
        self.addCleanup(job.claim.hold.stop)
        has_lost = asyncio.Event()
        job.claim.hold.on_lost = has_lost.set
        with mock.patch("trine._leases.hold.lease_time", lambda: job.claim.taken + 3), outage(self.t):
            job.claim.hold.start(None)
            await has_lost.wait()
        with mock.patch.object(self.t.caller, "call", wraps=self.t.caller.call) as call:
            await until(lambda: any(isinstance(each.args[0], wire.Extend) for each in call.call_args_list))


class SynchronousTasks(OnNodes):
    async def test_a_call_that_fails_in_a_step(self) -> None:
        ran: list[object] = []
        is_away = threading.Event()

        @self.t.task(queue=self.tag, max_attempts=1, keep=600)
        def order(job: trine.sync.Job) -> None:
            def notify() -> None:
                ran.append(job.attempt)
                is_away.wait()
                job.save(1)

            try:
                job.step("notify", notify)
            except errors.Unreachable:
                job.step("undo", ran.append, "undo")

        worker = Worker(self.t, grace=0)
        self.addAsyncCleanup(asyncio.wait_for, asyncio.create_task(worker.run()), 20)
        self.addCleanup(worker.stop)
        sent = await order.send()
        await until(lambda: ran)
        with self.assertLogs("trine.worker", "WARNING"):
            with outage(self.t) as failed:
                is_away.set()
                await until_repeated(failed, wire.Snooze)
            await order.result(sent, timeout=30)
        self.assertEqual(ran, [1, 1])


class SecondClients(OnNodes):
    async def run_call(self, call: Callable[[], Awaitable[object]]) -> list[bool]:
        """Makes a call in a task with one attempt, and then in a step. Returns whether each has run again."""
        runs: list[bool] = []

        @self.t.task(queue=self.tag, max_attempts=1, keep=600)
        async def calling(job: trine.Job, is_in_step: bool) -> None:
            async def once() -> None:
                runs.append(is_in_step)
                if runs.count(is_in_step) == 1:
                    await call()

            await (job.step("call", once) if is_in_step else once())

        worker = Worker(self.t, grace=0)
        self.addAsyncCleanup(asyncio.wait_for, asyncio.create_task(worker.run()), 20)
        self.addCleanup(worker.stop)
        with self.assertLogs("trine.worker", "WARNING"):
            for is_in_step in (False, True):
                await asyncio.gather(calling.result(await calling.send(is_in_step), timeout=60), return_exceptions=True)
        return [runs.count(is_in_step) > 1 for is_in_step in (False, True)]

    async def run_failing_read(self, failure: Callable[[], Failure]) -> list[bool]:
        second = trine.connect(ADDRESSES, deadline=1)
        self.addAsyncCleanup(second.close)
        await second.caller.groups()
        attempt = Call.attempt

        async def fail_reads(call: Call, *values: Any, **options: Any) -> Any:
            if isinstance(call.request, wire.ShowQueue) and call.request.queue == "elsewhere":
                raise failure()
            return await attempt(call, *values, **options)

        with mock.patch.object(Call, "attempt", fail_reads):
            return await self.run_call(lambda: second.call(wire.ShowQueue("elsewhere")))

    async def test_a_wrong_address_uses_an_attempt(self) -> None:
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            second = trine.connect(f"127.0.0.1:{unused.getsockname()[1]}", deadline=0.2)
            self.addAsyncCleanup(second.close)
            self.assertEqual(await self.run_call(lambda: second.call(wire.Status())), [False, False])

    async def test_a_short_deadline_uses_an_attempt(self) -> None:
        self.assertEqual(await self.run_failing_read(lambda: Failure("cut off", errors.DeadlineExceeded("too late"))), [False, False])

    async def test_another_group_without_a_leader_uses_none(self) -> None:
        self.assertEqual(await self.run_failing_read(lambda: Failure("answered", errors.NoLeader("an election"))), [True, True])
