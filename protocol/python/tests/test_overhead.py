"""What a worker spends on short jobs, counted in requests and objects."""

from __future__ import annotations

import asyncio
import gc
import inspect
import unittest
import weakref
from typing import Any
from unittest import mock

import trine
from trine import wire
from trine._client.codec import HEAD
from trine._client.connection import Connection
from trine.values import Calls
from trine.worker import Worker, intake

from .cluster import OnNodes, eventually, intercepted, taken, until
from .test_verbs import HOUR, WithWorker


class Overhead(WithWorker):
    async def test_short_jobs_return_to_full_batches_after_a_partial_one(self) -> None:
        ran: list[int] = []
        requested: list[int] = []
        call = self.t.caller.call

        @self.t.task(queue=self.queue.name, name="short")
        async def short() -> None:
            ran.append(1)

        async def slower_than_the_jobs(request: Any, *args: Any, **kwargs: Any) -> Any:
            dequeue = request.dequeue if isinstance(request, wire.AckAndDequeue) else request
            if isinstance(dequeue, wire.Dequeue):
                if not requested:  # As after a long poll, which brings one job.
                    request = dequeue._replace(count_max=1)
                requested.append(dequeue.count_max)
            if isinstance(request, wire.Dequeue):
                await until(lambda: not worker.pool.held)
            return await call(request, *args, **kwargs)

        await short.send_many([()] * 40)
        with mock.patch.object(self.t.caller, "call", slower_than_the_jobs), mock.patch.object(intake, "LINGER_S", HOUR):
            worker = self.work(concurrency=8)
            await until(lambda: len(ran) == 40)
        self.assertEqual(requested[:6], [8, 7, 8, 8, 8, 8])

    async def test_a_lone_job_takes_one_request_and_a_backlog_still_fills_the_slots(self) -> None:
        running: list[int] = []

        @self.t.task(queue=self.queue.name, name="lone", keep=60)
        async def lone(blocks: bool) -> None:
            if blocks:
                running.append(1)
                await asyncio.Future()

        async def one_job() -> None:
            await until(lambda: not worker.pool.held)
            await eventually(lambda: self.has_waiter(self.queue.name))
            await lone.result(await lone.send(blocks=False))

        with mock.patch.object(intake, "BUSY_WAIT_S", 0), intercepted(self.t, wire.Dequeue) as dequeues:
            worker = self.work(concurrency=8)
            for _ in range(2):
                await one_job()
            dequeues.reset_mock()
            for _ in range(5):
                await one_job()
            self.assertEqual({made.args[0].count_max for made in dequeues.call_args_list}, {1})
            await lone.send_many([(True,)] * 8)
            await until(lambda: len(running) == 8)
            self.assertIn(6, [made.args[0].count_max for made in dequeues.call_args_list])

    async def test_lone_jobs_do_not_keep_a_worker_from_finding_added_partitions(self) -> None:
        @self.t.task(queue=self.queue.name, name="lone")
        async def lone() -> None: ...

        async def run_in(partition: int, count: int) -> None:
            sender = self.new().queue(f"{self.queue.name}#{partition}")
            await sender.send(lone.definition.pack((), {}))
            await self.outcomes(worker, count)

        async def is_idle() -> bool:
            return not worker.pool.held and await self.has_waiter(f"{self.queue.name}#0")

        await self.queue.declare(partitions=2)
        # A steady trickle of jobs never lets a round end.
        with mock.patch.object(intake, "ROUND_S", HOUR):
            worker = self.work(concurrency=8)
            for count in (1, 2):
                await eventually(is_idle)
                await run_in(0, count)
            await eventually(is_idle)
            await self.new().queue(self.queue.name).declare(partitions=3)
            await run_in(0, 3)
            await run_in(2, 4)
        self.assertEqual(await self.queue.size(), 0)

    async def test_a_wait_gets_the_result_with_its_answer(self) -> None:
        sent = await self.queue.send("a", keep=60)
        with intercepted(self.t, wire.ShowJob, wire.Get) as requests:
            waiting = asyncio.create_task(self.queue.result(sent))
            await (await taken(self.queue)).ack(result=[1])
            self.assertEqual([await waiting, await self.queue.result(sent, timeout=0)], [[1], [1]])
        self.assertEqual({type(made.args[0]) for made in requests.call_args_list}, {wire.ShowJob})

    async def test_a_job_is_freed_without_the_garbage_collector(self) -> None:
        jobs: list[weakref.ref[trine.Job]] = []
        earlier_job_is_freed = asyncio.Future[bool]()

        @self.t.task(queue=self.queue.name, name="note")
        async def note(job: trine.Job) -> None:
            jobs.append(weakref.ref(job))
            if len(jobs) == 10:
                earlier_job_is_freed.set_result(jobs[4]() is None)

        gc.disable()
        self.addCleanup(gc.enable)
        await note.send_many([()] * 10)
        self.work(concurrency=1)
        self.assertTrue(await asyncio.wait_for(earlier_job_is_freed, 30))


class Writes(OnNodes):
    async def test_a_result_and_the_next_take_are_written_together(self) -> None:
        writes: list[list[int]] = []
        send = Connection._send

        def note(connection: Connection, frames: bytes) -> None:
            send(connection, frames)
            writes.append([])
            while frames:
                length, _, _, code = HEAD.unpack_from(frames)
                writes[-1].append(code)
                frames = frames[length + 4 :]

        @self.t.task(queue=self.tag, keep=60)
        async def short() -> int:
            return 1

        sent = await short.send_many([()] * 10)
        worker = Worker(self.t, concurrency=1)
        with mock.patch.object(Connection, "_send", note):
            running = asyncio.create_task(worker.run())
            await short.result(sent[-1])
            worker.stop()
            await running
        together = [wire.COMMANDS[wire.Transact].code, wire.COMMANDS[wire.Dequeue].code]
        # Now and then, the worker reads the settings of the queue in between.
        self.assertGreaterEqual(writes.count(together), 8)


class Binding(unittest.TestCase):
    def test_a_remembered_call_is_arranged_as_by_its_signature(self) -> None:
        def function(a: int, /, b: int = 0, c: int = 0, *rest: int, d: int = 0, **others: int) -> None:
            pass

        calls = Calls(function)
        for first in (10, 20):
            for count, keywords in ((1, ""), (5, ""), (1, "cb"), (1, "c"), (2, "xdc"), (4, "a")):
                args = range(first, first + count)
                kwargs = {name: first + ord(name) for name in keywords}
                expected = inspect.signature(function).bind(*args, **kwargs)
                self.assertEqual(calls.bind(args, kwargs), (expected.args, expected.kwargs))
            with self.assertRaisesRegex(TypeError, "multiple values"):
                calls.bind([1, 2], {"b": 3})
