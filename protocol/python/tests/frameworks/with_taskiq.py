"""The broker and the result backend of taskiq."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

from taskiq import SmartRetryMiddleware, TaskiqResult
from taskiq.depends.progress_tracker import TaskProgress
from taskiq.exceptions import SendTaskError
from taskiq.receiver import Receiver

from trine import errors, wire
from trine.taskiq import NoResult, TrineBroker, TrineResultBackend

from ..cluster import OnNodes, taken


async def divide(a: int, b: int) -> float:
    return a / b


class Taskiq(OnNodes):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.results: TrineResultBackend[Any] = TrineResultBackend(self.t, prefix=self.tag)
        self.broker = TrineBroker(self.t, self.tag, visibility=self.lease_s).with_result_backend(self.results)
        self.divide = self.broker.register_task(divide, "divide")
        self.queue = self.new().queue(self.tag)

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
        for value, cause in (("x" * 2_000_000, "TooLarge"), (object(), "serialize")):
            with self.assertLogs("trine.taskiq"):
                await self.results.set_result(cause, TaskiqResult(is_err=False, return_value=value, execution_time=0))
            with self.assertRaisesRegex(ValueError, f"its result cannot be stored: .*{cause}"):
                (await self.results.get_result(cause)).raise_for_error()

    async def test_labels_become_options(self) -> None:
        await self.divide.kicker().with_labels(delay=60).kiq(1, 1)
        await self.divide.kicker().with_labels(queue_name=f"{self.tag}b", priority=7, trine_key="k", trine_tenant="eu").kiq(1, 1)
        self.assertEqual((await taken(self.t.queue(f"{self.tag}b"))).attributes, wire.Attributes(7, "k", "eu"))
        self.assertEqual((await self.t.call(wire.ShowQueue(self.tag))).line.delayed, 1)
        with self.assertRaises(SendTaskError) as raised:
            await self.divide.kicker().with_labels(priority="high").kiq(1, 1)
        self.assertIn("'priority' has to be of the type int", str(raised.exception.__cause__))

    async def test_a_message_is_hidden_until_it_is_dropped_or_the_worker_stops(self) -> None:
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
        with patch("trine.Queue.get_many", side_effect=answers), self.assertLogs("trine.taskiq"):
            self.assertEqual((await anext(messages)).data, job.body)
            with self.assertRaises(errors.Forbidden):
                await anext(messages)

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
