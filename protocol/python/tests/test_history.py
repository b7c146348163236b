"""What a worker adds to the history of jobs, and its entry in the list of workers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine._reporting import attempts as reporting
from trine.worker import Worker

from .cluster import eventually, intercepted, until
from .test_verbs import HOUR, WithWorker


def charge() -> None:
    raise LookupError("no such card")


class History(WithWorker):
    async def tracebacks(self, sent: wire.Enqueued, count: int = 1) -> list[str]:
        found: list[str] = []

        async def are_there() -> bool:
            job = (await self.t.call(wire.ShowJobRecord(self.queue.name, sent.id))).job
            found[:] = [attempt.traceback for attempt in job.attempts if attempt.traceback] if job else []
            return len(found) == count

        await eventually(are_there)
        return found

    async def test_each_failed_attempt_has_its_traceback(self) -> None:
        @self.t.task(queue=self.queue.name, back_off=0.001)
        def flaky(job: trine.sync.Job) -> None:
            if job.attempt < 3:
                raise ValueError(f"{'é' * wire.RECORDED_BYTES_MAX}\udcff attempt {job.attempt}")

        self.work()
        for number, text in enumerate(await self.tracebacks(await flaky.send(), 2), 1):
            self.assertRegex(text, rf"(?s)^Traceback.* in flaky.*attempt {number}\n$")

    async def test_a_failed_step_has_one_even_if_its_task_catches_it(self) -> None:
        @self.t.task(queue=self.queue.name, back_off=0.001)
        async def order(job: trine.Job) -> None:
            try:
                await job.step(trine.Step("charge", attempts=2), charge)
            except LookupError:
                await job.step("apologise", lambda: None)

        self.work()
        for text in await self.tracebacks(await order.send(), 2):
            self.assertRegex(text, r"(?s) in charge.*no such card")

    async def test_failures_that_the_function_has_not_raised_have_one(self) -> None:
        @self.t.task(queue=self.queue.name, keep=60)
        async def unstorable() -> object:
            return object()

        @self.t.task(queue=self.queue.name, timeout=0.05, max_deliveries=1)
        async def hang() -> None:
            await asyncio.Event().wait()

        self.work()
        for task, expected in ((unstorable, "TypeError"), (hang, " in hang.*took longer")):
            (text,) = await self.tracebacks(await task.send())
            self.assertRegex(text, f"(?s)^Traceback.*{expected}")

    async def test_a_stop_sends_the_waiting_reports(self) -> None:
        sent = await self.t.task(queue=self.queue.name, max_deliveries=1)(charge).send()
        with mock.patch.multiple(reporting, GATHER_S=HOUR, STOP_S=30), self.assertLogs("trine.worker"):
            await Worker(self.t, max_jobs=1).run()
        await self.tracebacks(sent)

    async def test_a_worker_is_listed_with_its_jobs_until_it_stops(self) -> None:
        @self.t.task(queue=self.queue.name, name="hang")
        async def hang() -> None:
            await asyncio.Event().wait()

        async def listed() -> Sequence[wire.WorkerProcess]:
            return [line.worker for line in (await self.t.call(wire.ListWorkers(self.queue.name))).workers if line.worker.running]

        sent, worker = await hang.send(), Worker(self.t, concurrency=3, grace=0)
        with mock.patch.multiple(reporting, ANNOUNCE_S=0.02, STOP_S=HOUR):
            running = asyncio.create_task(worker.run())
            await eventually(listed)
            (shown,) = await listed()
            worker.stop()
            await running
        self.assertEqual(shown[1:5], (worker.pool.consumer, f"python {reporting.VERSION}", (self.queue.name,), 3))
        self.assertEqual([job[:3] for job in shown.running], [(self.queue.name, sent.id, "hang")])
        self.assertFalse((await self.t.call(wire.ListWorkers(self.queue.name))).workers)


class Troubles(WithWorker):
    def test_the_version_is_that_of_the_package(self) -> None:
        self.assertIn(f'\nversion = "{reporting.VERSION}"\n', (Path(__file__).parents[1] / "pyproject.toml").read_text())

    async def test_a_cluster_that_forbids_the_commands_is_asked_once(self) -> None:
        await self.t.task(queue=self.queue.name, max_deliveries=1)(charge).send_many([()] * 5)
        with (
            mock.patch.multiple(reporting, GATHER_S=0, ANNOUNCE_S=0.001),
            intercepted(self.t, wire.ReportAttempts, wire.AnnounceWorker, side_effect=errors.Forbidden("no")) as call,
            self.assertLogs("trine.worker"),
        ):
            await Worker(self.t, concurrency=1, max_jobs=5).run()
        kinds = [type(each.args[0]) for each in call.call_args_list]
        self.assertEqual((kinds.count(wire.ReportAttempts), kinds.count(wire.AnnounceWorker)), (1, 1))

    async def test_requests_without_an_answer_hold_up_no_job_and_no_stop(self) -> None:
        real_call = self.t.caller.call

        async def call(request: Any, *args: Any, **kwargs: Any) -> Any:
            if isinstance(request, (wire.ReportAttempts, wire.AnnounceWorker)):
                await asyncio.Event().wait()
            return await real_call(request, *args, **kwargs)

        await self.t.task(queue=self.queue.name, max_deliveries=1)(charge).send_many([()] * 5)
        with mock.patch.multiple(reporting, GATHER_S=0, STOP_S=0.01), mock.patch.object(self.t.caller, "call", call), self.assertLogs("trine.worker"):
            await asyncio.wait_for(Worker(self.t, concurrency=1, max_jobs=5).run(), 30)

    async def test_the_newest_reports_outlast_an_outage_and_none_is_counted_twice(self) -> None:
        failures = [errors.NoLeader("not done"), errors.OutcomeUnknown("done")]
        stored: list[int] = []

        async def call(request: wire.ReportAttempts) -> None:
            self.assertLessEqual(len(request.reports), wire.REPORTS_MAX)
            failure = failures.pop() if failures else None
            if not isinstance(failure, errors.NotDone):
                stored.extend(report.receipt.id for report in request.reports)
            if failure:
                raise failure

        reports = reporting.Reporting(self.t.caller, "test", "python")
        numbers = range(reporting.WAITING_MAX + 10)
        for number in numbers:
            reports.add("a", wire.AttemptReport(wire.Receipt(number, 1)))
        with mock.patch.object(self.t.caller, "call", call):
            reports.start(lambda: reporting.Activity((), 0, ()))
            await until(lambda: len(stored) >= reporting.WAITING_MAX)
            await reports.stop()
        self.assertEqual(sorted(stored), list(numbers[10:]))
