"""An outage uses no attempt of a plain consumer's job, or of a synchronous task. The shared scenarios cover async tasks."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine.jobs.job import give_back_all
from trine.worker import Worker

from .cluster import OnNodes, eventually, needs_nodes, taken, until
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
        job = await self.take()
        with self.assertRaises(ValueError):
            async with job:
                with outage(self.t):
                    try:
                        await job.save(1)
                    except errors.Unreachable as error:
                        raise ValueError("cannot save") from error
        self.t.advance(2)
        await self.assert_back_in_first_attempt()

    async def test_a_block_that_loses_its_job(self) -> None:
        job = await self.take()
        with outage(self.t) as failed:
            with self.assertRaises(trine.Lost), mock.patch("trine.hold.lease_time", lambda: job.claim.taken + 601):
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
        with mock.patch("trine.hold.lease_time", lambda: job.claim.taken + 3), outage(self.t):
            job.claim.hold.start(None)
            await has_lost.wait()
        with mock.patch.object(self.t.caller, "call", wraps=self.t.caller.call) as call:
            await until(lambda: any(isinstance(each.args[0], wire.Extend) for each in call.call_args_list))


@needs_nodes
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
