"""Tasks and their worker in this process."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import sys
import threading
import unittest
from datetime import date
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine.worker import Lines, Worker, load
from trine.worker.attempt import CLEAN_UP_S
from trine.worker.metrics import Metrics, serving

from . import program
from .clock import ManualClock
from .cluster import OnOwnNode, taken, until


class Tasks(OnOwnNode):
    async def asyncSetUp(self) -> None:
        program.done.clear()
        self.addAsyncCleanup(program.t.close)
        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)

    async def work(self, until: int) -> None:
        """Runs a worker until so many calls are noted and the queue is empty."""
        worker = Worker(program.t, concurrency=3, grace=1)
        running = asyncio.create_task(worker.run())
        async with asyncio_timeout(20):
            while len(program.done) < until or await self.left():
                await asyncio.sleep(0.001)
        worker.stop()
        await asyncio.wait_for(running, 20)

    async def left(self) -> int:
        line = (await self.t.call(wire.ShowQueue(program.QUEUE))).line
        return line.ready + line.delayed + line.in_flight

    def test_two_tasks_of_a_queue_cannot_have_the_same_unique_format(self) -> None:
        t = trine.connect()
        t.task(name="ship", unique="order:{order}")(lambda order: None)
        for unique in ("order:{order}", "order:{number}", "order:{number.real}"):
            with self.assertRaisesRegex(ValueError, f"ship and mail .* unique='mail:{unique}'.* one task"):
                t.task(name="mail", unique=unique)(lambda order, number: None)
        t.task(name="mail", unique="mail:order:{order}")(lambda order: None)
        t.task(name="bill", unique="order:{order}", queue="billing")(lambda order: None)
        self.assertEqual(list(t.tasks), ["ship", "mail", "bill"])

    async def dead(self) -> list[str]:
        messages = (await self.t.call(wire.Peek(program.QUEUE, "Dead", count_max=9))).messages
        return [message.dead.note for message in messages if message.dead]

    async def test_a_task_is_still_its_function(self) -> None:
        self.assertEqual(await program.send(program.Mail("ann", date.today()), 3), 3)
        queue = self.t.queue(program.QUEUE)
        await queue.send("any")
        await (await taken(queue)).nack(delay=0)
        with self.assertRaises(RuntimeError):
            await program.fail(await taken(queue))
        self.assertEqual(program.done[-1], 2)
        self.assertEqual(program.send.name, "tests.program:send")

    async def test_tasks_run_with_their_types(self) -> None:
        mail = program.Mail("ann", date(2026, 2, 3))
        await program.send.send(mail, copies=2)
        await program.send.options(delay=60).send(mail)
        await program.in_thread.send("sync")
        self.node.advance(60)
        await self.work(3)
        self.assertCountEqual(program.done, [(mail, 2), (mail, 1), ("sync", True)])

    async def test_a_wrong_call_is_told_to_the_sender(self) -> None:
        with self.assertRaises(TypeError):
            await program.send.send()  # type: ignore[call-arg]
        with self.assertRaises(TypeError):
            await program.fail.send("too much")  # type: ignore[call-arg]

    async def test_a_failing_task_is_tried_again_and_then_dead(self) -> None:
        await program.fail.send()
        await program.hang.send()
        await self.work(2)
        self.assertEqual(program.done, [1, 2])
        self.assertCountEqual([note.partition(":")[0] for note in await self.dead()], ["RuntimeError", "TimeoutError"])

    async def test_what_is_no_task_is_rejected(self) -> None:
        await self.t.queue(program.QUEUE).send("hello")
        await self.work(0)
        (note,) = await self.dead()
        self.assertIn("no task", note)

    async def test_a_second_stop_gives_the_jobs_back(self) -> None:
        await program.stuck.send()
        clock = ManualClock()
        worker = clock.worker(program.t, grace=60)
        running = asyncio.create_task(worker.run())
        await until(lambda: worker.pool.has_running_jobs)
        worker.stop()
        await clock.advance(59)
        self.assertTrue(await self.t.cache.get(f"{program.QUEUE}:begun"))
        self.assertFalse(running.done())
        worker.stop()
        await asyncio.wait_for(running, 20)
        job = await self.t.queue(program.QUEUE).get()
        assert job
        self.assertEqual(job.attempt, 1)

    async def test_a_result_comes_back_with_its_type_until_it_expires(self) -> None:
        sent = await program.due.send(3)
        await self.work(0)
        result: date = await program.due.result(sent)
        self.assertEqual(result, date(2026, 2, 3))
        self.node.advance(60)
        with self.assertRaises(TimeoutError):
            await program.due.result(sent, timeout=0)
        with self.assertRaisesRegex(ValueError, "keeps no results"):
            await program.send.result(sent)

    async def test_a_task_that_cannot_be_acknowledged_yet_runs_once(self) -> None:
        for keep in (None, 60):
            await self.runs_once(keep)
        await self.runs_once(60, refusal=errors.InvalidArgument("the node has just started", 0, "needs_level"))

    async def test_a_task_is_done_if_only_the_answer_to_its_acknowledgement_is_lost(self) -> None:
        await self.runs_once(None, is_executed=True)

    async def runs_once(self, keep: int | None, is_executed: bool = False, refusal: errors.TrineError | None = None) -> None:
        t, runs = trine.connect(), list[int]()
        self.addAsyncCleanup(t.close)
        failures, call = [refusal or errors.Overloaded("short of room"), errors.DeadlineExceeded("late")], t.caller.call

        async def failing(request: Any, *args: Any, **kwargs: Any) -> Any:
            if failures and isinstance(request, (wire.Ack, wire.AckBatch, wire.AckAndDequeue, wire.Transact)):
                if is_executed and isinstance(failures[-1], errors.DeadlineExceeded):
                    await call(request, *args, **kwargs)
                raise failures.pop()
            return await call(request, *args, **kwargs)

        @t.task(name="charge", keep=keep)
        async def charge() -> None:
            runs.append(1)

        await charge.send()
        worker = Worker(t)
        with mock.patch.object(t.caller, "call", failing):
            running = asyncio.create_task(worker.run())
            await until(lambda: any(count for name, count in worker.metrics.samples.items() if name.startswith("jobs_total")))
            worker.stop()
            await running
        self.assertEqual((runs, failures, worker.metrics.samples.get('jobs_total{task="charge",outcome="done"}')), ([1], [], 1))

    async def test_a_thread_that_has_outlived_its_job_writes_nothing(self) -> None:
        t = self.t
        program.gate.clear()
        self.addCleanup(program.gate.set)
        has_begun = threading.Event()

        @t.task(name="slow", timeout=60, max_deliveries=1)
        def slow() -> None:
            with contextlib.suppress(BaseException):
                has_begun.set()
                program.gate.wait(20)
            program.gate.wait(20)  # The interruption may come before the first wait.
            try:
                program.done.append(trine.sync.Trine(t).cache.add("n"))
            except trine.Lost:
                program.done.append("lost")

        await slow.send()
        clock = ManualClock()
        worker = clock.worker(t)
        running = asyncio.create_task(worker.run())
        await until(has_begun.is_set)
        await clock.advance(60 + CLEAN_UP_S)
        await until(lambda: worker.metrics.samples.get('jobs_total{task="slow",outcome="dead"}'))
        program.gate.set()
        await until(lambda: not worker.is_busy)
        worker.stop()
        await running
        self.assertEqual((program.done, await t.cache.get("n")), (["lost"], None))

    async def test_metrics_are_served_and_nothing_else(self) -> None:
        metrics, answers = Metrics(8), []
        metrics.ended('a"b', "given back", 0.2)
        with self.assertLogs("trine.worker") as logged:
            async with serving("127.0.0.1:0", lambda: metrics.samples):
                for request in (b"x" * 17_000, b"GET / HTTP/1.1\r\n\r\n", b"GET /metrics HTTP/1.1\r\n\r\n"):
                    reader, writer = await asyncio.open_connection("127.0.0.1", vars(logged.records[0])["fields"]["port"])
                    writer.write(request)
                    answers.append((await reader.read()).decode())
                    writer.close()
        self.assertEqual([answer[9:12] for answer in answers], ["", "404", "200"])
        for line in (r'jobs_total{task="a\"b",outcome="given_back"} 1', 'le="0.1"} 0', 'le="0.5"} 1', 'le="+Inf"} 1'):
            self.assertIn(f"{line}\n", answers[2])

    def test_lines_are_for_people_or_programs(self) -> None:
        record = logging.LogRecord("trine.worker", logging.INFO, "", 0, "done", None, None)
        record.fields = {"queue": "mail", "job": 7}
        self.assertTrue(Lines(as_json=False).format(record).endswith('INFO done queue="mail" job=7'))
        line = json.loads(Lines(as_json=True).format(record))
        self.assertEqual((line["message"], line["queue"], line["job"]), ("done", "mail", 7))

    def test_the_program_is_found_by_its_name(self) -> None:
        self.assertIs(load("tests.program:t"), program.t)
        for wrong in ("tests.program", "tests.program:done", "tests.program:none", "tests.gone:t"):
            with self.subTest(wrong), self.assertRaises((ValueError, TypeError, AttributeError, ImportError)):
                load(wrong)


def asyncio_timeout(seconds: float) -> Any:
    """`asyncio.timeout`, which Python 3.10 does not have; a test that hangs there is ended by whoever runs it."""
    from contextlib import AsyncExitStack

    return asyncio.timeout(seconds) if sys.version_info >= (3, 11) else AsyncExitStack()


if __name__ == "__main__":
    unittest.main()
