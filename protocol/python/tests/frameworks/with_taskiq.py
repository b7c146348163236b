"""The broker and the result backend of taskiq."""

from __future__ import annotations

import asyncio
import ctypes
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import DEFAULT, patch

from taskiq import SmartRetryMiddleware, TaskiqResult
from taskiq.acks import AcknowledgeType
from taskiq.depends.progress_tracker import TaskProgress
from taskiq.exceptions import SendTaskError
from taskiq.receiver import Receiver

from trine import Job, errors, wire
from trine.taskiq import NoResult, TrineBroker, TrineResultBackend
from trine.taskiq.runs import EARLY_S

from ..cluster import ADDRESSES, OnNodes, eventually, intercepted, taken, until


async def divide(a: int, b: int) -> float:
    return a / b


class Taskiq(OnNodes):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.results: TrineResultBackend[Any] = TrineResultBackend(self.t, prefix=self.tag)
        self.use_broker(visibility=3600)
        self.queue = self.new().queue(self.tag)

    def use_broker(self, visibility: float) -> None:
        self.broker = TrineBroker(self.t, self.tag, visibility=visibility).with_result_backend(self.results)
        self.divide = self.broker.register_task(divide, "divide")
        self.addAsyncCleanup(self.broker.shutdown)

    async def test_a_worker_stores_results_and_errors_and_acknowledges(self) -> None:
        self.broker.add_middlewares(SmartRetryMiddleware(default_retry_count=2, default_retry_label=True, default_delay=0.05))
        good, bad = await self.divide.kiq(6, 4), await self.divide.kiq(1, 0)
        self.assertFalse(await good.is_ready())
        with self.assertLogs("taskiq"):
            await asyncio.wait_for(Receiver(self.broker, max_async_tasks=2, max_tasks_to_execute=3).listen(asyncio.Event()), 30)
        self.assertEqual((await good.wait_result(timeout=5)).return_value, 1.5)
        self.assertIsInstance((await bad.get_result()).error, ZeroDivisionError)
        self.assertEqual((await self.t.call(wire.ShowQueue(self.tag))).line.bytes, 0)

    async def test_an_unknown_task_waits_for_a_newer_worker(self) -> None:
        newer = TrineBroker(self.new(), self.tag).with_result_backend(self.results)
        self.addAsyncCleanup(newer.shutdown)
        added = await newer.register_task(divide, "added").kiq(6, 3)
        known = await self.divide.kiq(6, 4)
        with self.assertLogs("trine.taskiq") as logs:
            await asyncio.wait_for(Receiver(self.broker, max_async_tasks=1, max_tasks_to_execute=1).listen(asyncio.Event()), 30)
        self.assertIn("unknown task 'added'", logs.output[0])
        self.assertEqual((await known.get_result()).return_value, 1.5)
        await asyncio.wait_for(Receiver(newer, max_async_tasks=1, max_tasks_to_execute=1).listen(asyncio.Event()), 30)
        self.assertEqual((await added.get_result()).return_value, 2)

    async def test_a_message_that_cannot_be_read_is_dead(self) -> None:
        await self.queue.send("foreign")
        await self.divide.kiq(6, 4)
        with self.assertLogs("trine.taskiq"):
            await asyncio.wait_for(Receiver(self.broker, max_async_tasks=1, max_tasks_to_execute=1).listen(asyncio.Event()), 30)
        [dead] = await self.queue.peek("Dead")
        self.assertIn("no task: JSONDecodeError", dead.reason)

    async def test_whoever_waits_learns_why_a_result_cannot_be_stored(self) -> None:
        for value, cause in (("x" * 2**26, "TooLarge"), (object(), "serialize")):
            with self.assertLogs("trine.taskiq"):
                await self.results.set_result(cause, TaskiqResult(is_err=False, return_value=value, execution_time=0))
            with self.assertRaisesRegex(ValueError, f"its result cannot be stored: .*{cause}"):
                (await self.results.get_result(cause)).raise_for_error()

    async def test_the_prefix_of_a_url_keeps_applications_apart(self) -> None:
        url = f"trine://{ADDRESSES.replace(',', '/')}/2?prefix={self.tag}."
        broker = TrineBroker(url).with_result_backend(TrineResultBackend(url))
        self.addAsyncCleanup(broker.shutdown)
        task = broker.register_task(divide, "divide")
        await task.kicker().with_labels(queue_name="other").kiq(1, 1)
        sent = await task.kiq(6, 4)
        await asyncio.wait_for(Receiver(broker, max_async_tasks=1, max_tasks_to_execute=1).listen(asyncio.Event()), 30)
        self.assertIsNotNone(await self.t.cache.get(f"{self.tag}.db2.taskiq:result:{sent.task_id}"))
        await taken(self.t.queue(f"{self.tag}.db2.other"))

    async def test_labels_become_options(self) -> None:
        await self.divide.kicker().with_labels(delay=60).kiq(1, 1)
        await self.divide.kicker().with_labels(queue_name=f"{self.tag}b", priority=7, trine_key="k", trine_tenant="eu").kiq(1, 1)
        self.assertEqual((await taken(self.t.queue(f"{self.tag}b"))).attributes, wire.Attributes(7, "k", "eu"))
        self.assertEqual((await self.t.call(wire.ShowQueue(self.tag))).line.delayed, 1)
        with self.assertRaises(SendTaskError) as raised:
            await self.divide.kicker().with_labels(priority="high").kiq(1, 1)
        self.assertIn("'priority' has to be of the type int", str(raised.exception.__cause__))

    async def test_a_message_is_hidden_until_it_is_dropped_or_the_worker_stops(self) -> None:
        self.use_broker(visibility=self.lease_s)
        for name in ("kept", "dropped"):
            await self.divide.kicker().with_task_id(name).kiq(1, 1)
        messages = self.broker.listen()
        kept = await anext(messages)
        await anext(messages)
        self.assertEqual([job.json()["task_id"] for job in await self.queue.get_many(2, wait=30)], ["dropped"])
        await self.broker.shutdown()
        self.assertEqual([(job.json()["task_id"], job.attempt) for job in await self.queue.get_many(2)], [("kept", 1)])
        with self.assertLogs("trine.taskiq"):
            await (kept.ack() or self.fail("nothing to await"))

    async def test_a_worker_outlasts_an_outage_but_not_a_refusal(self) -> None:
        await self.divide.kiq(1, 1)
        job = await taken(self.queue)
        answers = [errors.Unreachable("away"), [job], errors.Forbidden("no permission")]
        messages = self.broker.listen()
        with patch("trine.jobs.queue.Taker.get_many", side_effect=answers), self.assertLogs("trine.taskiq"):
            self.assertEqual((await anext(messages)).data, job.body)
            with self.assertRaises(errors.Forbidden):
                await anext(messages)

    def run_one(self, **options: Any) -> asyncio.Task[None]:
        return asyncio.create_task(Receiver(self.broker, max_async_tasks=1, max_tasks_to_execute=1, **options).listen(asyncio.Event()))

    async def test_a_task_that_blocks_its_loop_or_holds_the_gil_keeps_its_message(self) -> None:
        self.use_broker(visibility=self.lease_s)
        rivals: list[asyncio.Task[Job]] = []
        for library in (ctypes.CDLL, ctypes.PyDLL):

            async def block(library: Any = library) -> None:
                # The node would send the message to this request as soon as its lease ended.
                rivals.append(asyncio.create_task(taken(self.queue)))
                await eventually(lambda: self.has_waiter(self.tag))
                library(None).sleep(round(self.lease_s) + 1)

            sent = await self.broker.register_task(block, "block").kiq()
            await asyncio.wait_for(self.run_one(), 30)
            self.assertFalse((await sent.get_result()).is_err)
            await self.queue.send("next")
            job = await rivals.pop()
            await job.ack()
            self.assertEqual(job.body, b"next")

    async def test_a_task_whose_lease_ends_is_cancelled_without_a_result_or_a_retry(self) -> None:
        self.use_broker(visibility=self.lease_s)
        self.broker.add_middlewares(SmartRetryMiddleware(default_retry_count=2, default_retry_label=True, default_delay=0))
        started = asyncio.Event()

        async def endless() -> None:
            started.set()
            await asyncio.Event().wait()

        def cut_off_after_start(_: wire.Retime) -> object:
            if started.is_set():
                raise errors.Unreachable("cut off")
            return DEFAULT

        sent = await self.broker.register_task(endless, "endless").kiq()
        with (
            intercepted(self.t, wire.Retime, side_effect=cut_off_after_start),
            patch("trine._deliveries.holder.Holder.start_keeper"),
            self.assertLogs("trine.taskiq") as logs,
            self.assertLogs("taskiq"),
        ):
            await asyncio.wait_for(self.run_one(), 30)
        self.assertTrue(started.is_set())
        self.assertIn(f"endless[{sent.task_id}]", logs.output[0])
        self.assertFalse(await sent.is_ready())
        self.assertEqual((await taken(self.queue)).json()["labels"], {})
        self.assertIsNone(await self.queue.get(wait=0))

    async def test_a_synchronous_task_that_waits_for_a_thread_does_not_start_after_its_lease(self) -> None:
        self.use_broker(visibility=self.lease_s)
        calls: list[None] = []

        def late() -> None:
            calls.append(None)

        sent = await self.broker.register_task(late, "late").kiq()
        is_free = threading.Event()
        with ThreadPoolExecutor(1) as threads, self.assertLogs("trine.taskiq") as logs, self.assertLogs("taskiq"):
            threads.submit(is_free.wait, 30)
            with patch.object(threads, "submit", wraps=threads.submit) as submit:
                running = self.run_one(executor=threads)
                await until(lambda: submit.called)
            await self.queue.purge("InFlight")
            await until(lambda: logs.output)
            is_free.set()
            await asyncio.wait_for(running, 30)
        self.assertEqual((calls, await sent.is_ready()), ([], False))

    async def test_a_result_is_stored_although_its_acknowledgement_is_refused(self) -> None:
        async def outlast() -> int:
            await self.queue.purge("InFlight")
            time.sleep(2 * EARLY_S)  # noqa: ASYNC251
            return 1

        sent = await self.broker.register_task(outlast, "outlast").kiq()
        await asyncio.wait_for(self.run_one(ack_type=AcknowledgeType.WHEN_EXECUTED), 30)
        self.assertEqual((await sent.get_result()).return_value, 1)

    async def test_a_task_does_not_start_if_its_early_acknowledgement_is_refused(self) -> None:
        sent = await self.divide.kiq(1, 1)
        message = await anext(self.broker.listen())
        await self.queue.purge("InFlight")
        with self.assertLogs("trine.taskiq"), self.assertRaises(asyncio.CancelledError):
            await asyncio.create_task(Receiver(self.broker, max_async_tasks=1, ack_type=AcknowledgeType.WHEN_RECEIVED).callback(message))
        self.assertFalse(await sent.is_ready())

    async def test_progress_is_no_result_and_a_result_expires(self) -> None:
        progress = TaskProgress(state="STARTED", meta={"page": 2})
        self.assertIsNone(await self.results.get_progress("a"))
        await self.results.set_progress("a", progress)
        self.assertEqual(await self.results.get_progress("a"), progress)
        await TrineResultBackend[int](self.t, prefix=self.tag, keep=0.05).set_result("a", TaskiqResult(is_err=False, return_value=1, execution_time=0))
        with self.assertRaisesRegex(NoResult, "task a has no result"):
            for _ in range(1000):
                await self.results.get_result("a")
                await asyncio.sleep(0.02)
