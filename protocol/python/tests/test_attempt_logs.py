"""The lines that an attempt has logged, in the history of its job."""

from __future__ import annotations

import asyncio
import logging
import threading
import unittest
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine._reporting import attempts as reporting
from trine.worker import Worker
from trine.worker.attempt_log import AttemptLog

from .cluster import eventually, intercepted, needs_nodes
from .test_harm import WithHarm
from .test_verbs import HOUR, WithWorker

# As a library's logger may, it passes nothing on to the root logger.
LOG = logging.getLogger("tests.attempt_logs")
LOG.propagate = False
LOG.setLevel(logging.INFO)
LOG.addHandler(logging.NullHandler())


def messages(log: str) -> list[str]:
    """The lines without their times."""
    return [line.partition("Z ")[2] for line in log.splitlines()]


async def logged(t: trine.Trine, queue: str, job_id: int, count: int = 1) -> list[list[str]]:
    """The messages of each attempt, once that many have some."""
    found: list[list[str]] = []

    async def are_there() -> bool:
        job = (await t.call(wire.ShowJobRecord(queue, job_id))).job
        found[:] = [messages(attempt.log) for attempt in job.attempts if attempt.log] if job else []
        return len(found) >= count

    await eventually(are_there)
    return found


class Collecting(unittest.TestCase):
    def collect(self, *texts: str) -> str:
        mirror = mock.Mock()
        attempt_log = AttemptLog(mirror)
        for text in texts:
            attempt_log.add(logging.makeLogRecord({"name": "shop", "levelname": "INFO", "msg": text}))
        self.assertLessEqual(max(len(call.args[0]) for call in mirror.call_args_list), wire.RECORDED_BYTES_MAX + 1)
        log = attempt_log.end()
        self.assertLessEqual(len(log.encode()), wire.RECORDED_BYTES_MAX)
        self.assertGreater(len(log.encode()), wire.RECORDED_BYTES_MAX - 100)
        return log

    def test_a_long_log_keeps_its_last_whole_lines(self) -> None:
        lines = messages(self.collect(*(f"é {number}" for number in range(1000))))
        self.assertEqual(lines, [f"INFO é {number}" for number in range(1000 - len(lines), 1000)])

    def test_a_long_line_is_cut_at_a_character(self) -> None:
        for padding in ("", ".", ".."):
            self.assertRegex(self.collect("€" * 10_000 + padding, "\udcff"), r"^€+\.*\n\S+ INFO \\udcff\n$")


class InWorker(WithWorker):
    async def logged(self, sent: wire.Enqueued, count: int = 1) -> list[list[str]]:
        return await logged(self.t, self.queue.name, sent.id, count)

    async def test_jobs_that_run_together_each_have_their_own_lines(self) -> None:
        all_run = threading.Barrier(4)

        def meet(name: str) -> None:
            all_run.wait(30)
            LOG.warning("thread of %s", name)

        @self.t.task(queue=self.queue.name, logs=True)
        def synchronous(name: str) -> None:
            LOG.info("begin %s", name)
            LOG.debug("below the level")
            meet(name)

        @self.t.task(queue=self.queue.name, logs=True)
        async def awaits(name: str) -> None:
            LOG.info("begin %s", name)
            await asyncio.create_task(asyncio.to_thread(meet, name))

        sent = {"a": await synchronous.send("a"), "b": await synchronous.send("b"), "c": await awaits.send("c"), "d": await awaits.send("d")}
        # The reports leave with the acknowledgements, and do not wait for a round.
        with mock.patch.object(reporting, "GATHER_S", HOUR):
            self.work()
            for name, job in sent.items():
                self.assertEqual(await self.logged(job), [[f"INFO begin {name}", f"WARNING thread of {name}"]])

    async def test_each_way_to_end_has_the_lines_of_its_attempt(self) -> None:
        ways = ["fails", "hangs", "sleeps", "rejects"]

        @self.t.task(queue=self.queue.name, logs=True, timeout=1, back_off=0.001)
        async def varies(job: trine.Job) -> None:
            way = ways.pop(0)
            try:
                if way == "fails":
                    raise OSError
                if way == "hangs":
                    await asyncio.Event().wait()
                raise trine.Snooze(0.001) if way == "sleeps" else trine.Reject("no")
            finally:
                LOG.info(way)

        expected = [[f"INFO {way}"] for way in ways]
        self.work()
        self.assertEqual(await self.logged(await varies.send(), 4), expected)

    async def test_a_job_that_is_suspended_for_a_call_has_its_lines(self) -> None:
        called = self.t.task(queue=f"{self.tag}b", name="called")(lambda: None)

        @self.t.task(queue=self.queue.name, logs=True)
        async def calls(job: trine.Job) -> None:
            LOG.info("calling")
            await job.call("call", called.prepare())

        self.work(queues=[self.queue.name])
        self.assertEqual(await self.logged(await calls.send()), [["INFO calling"]])

    async def test_the_task_decides_before_the_worker_and_an_empty_log_is_not_sent(self) -> None:
        tasks = {logs: self.t.task(queue=self.queue.name, name=str(logs), logs=logs)(lambda text: LOG.info(text)) for logs in (None, True, False)}
        silent = self.t.task(queue=self.queue.name, name="silent", logs=True)(lambda: None)
        for of_worker, expected in ((False, ["INFO True"]), (True, ["INFO None", "INFO True"])):
            await silent.send()
            for logs, task in tasks.items():
                await task.send(str(logs))
            with intercepted(self.t, wire.ReportAttempts) as call, self.assertLogs("trine.worker"), mock.patch.object(reporting, "STOP_S", 30):
                await Worker(self.t, max_jobs=4, logs=of_worker).run()
            reports = [report for each in call.call_args_list for report in each.args[0].reports]
            self.assertCountEqual([messages(report.log) for report in reports], [[line] for line in expected])

    async def test_the_handlers_of_the_program_get_each_record_first(self) -> None:
        def redact(record: logging.LogRecord) -> bool:
            record.args = ("***",)
            return True

        handlers = list(logging.getLogger().handlers)
        task = self.t.task(queue=self.queue.name, name="pay", logs=True)(lambda: LOG.info("card %s", "4242", extra={"order": 7}))
        with self.assertLogs(LOG) as own:
            LOG.handlers[0].addFilter(redact)
            self.work()
            self.assertEqual(await self.logged(await task.send()), [["INFO card *** order=7"]])
        self.assertEqual((own.output, logging.getLogger().handlers), ([f"INFO:{LOG.name}:card ***"], handlers))

    async def test_a_cluster_that_is_too_old_for_logs_gets_the_tracebacks(self) -> None:
        def refuse_logs(request: wire.ReportAttempts) -> Any:
            if any(report.log for report in request.reports):
                raise errors.InvalidArgument("it needs feature level 7", 0, "needs_level")
            return mock.DEFAULT

        @self.t.task(queue=self.queue.name, logs=True, max_deliveries=2, back_off=0.001)
        async def fails() -> None:
            LOG.info("failing")
            raise OSError("down")

        async def has_tracebacks() -> bool:
            job = (await self.t.call(wire.ShowJobRecord(self.queue.name, sent.id))).job
            return job is not None and sum("down" in attempt.traceback for attempt in job.attempts) == 2

        with intercepted(self.t, wire.ReportAttempts, side_effect=refuse_logs):
            self.work()
            sent = await fails.send()
            await eventually(has_tracebacks)


@needs_nodes
class InProcesses(WithHarm):
    async def test_the_lines_outlast_their_process(self) -> None:
        await self.work("--logs", "--concurrency", "1")
        # With "hang" the process ends by itself, and with "block" it is killed.
        for kind in ("nothing", "segfault", "hang", "block"):
            sent = await self.call("talk", kind)
            first, *_ = await logged(self.t, self.queue, sent.id)
            self.assertEqual(first, [f"INFO before {kind}"])
