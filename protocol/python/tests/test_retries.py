"""Attempts and back-off come from the job, its queue, the worker's task or the defaults. In memory and on real nodes."""

from __future__ import annotations

from typing import Any
from unittest import mock

import trine
from trine import wire
from trine.jobs.limits import Limits

from .cluster import OnMemory, OnNodes, needs_nodes, taken
from .test_verbs import HOUR, WithWorker


class Messages(OnMemory):
    async def test_a_message_tells_nodes_and_older_workers_that_it_lacks_a_default(self) -> None:
        task = self.t.task()(lambda: None)
        cases: list[tuple[Any, bytes]] = [
            ({}, b"null"),
            ({"max_deliveries": 3}, b"null"),
            ({"back_off": 5}, b"null"),
            ({"max_deliveries": 30, "back_off": 5}, b"30"),
            ({"max_deliveries": 30}, b"30"),
            ({"max_deliveries": 0}, b"0"),
        ]
        for chosen, limit in cases:
            with self.subTest(chosen):
                job, options = task.options(**chosen).prepare().outgoing
                self.assertEqual(options, chosen)
                self.assertTrue(job.enqueue.body.endswith(b'"sent_with_max_deliveries":%s}' % limit), job.enqueue.body)

    async def test_a_task_keeps_its_defaults_without_a_worker(self) -> None:
        task = self.t.task()(lambda: None)
        sent = await task.send()
        for attempt in range(1, 11):
            await task.run_now(sent)
            await (await taken(self.t.queue("tasks"))).nack()
            self.assertEqual((await task.state(sent)).state, "Delayed" if attempt < 10 else "Dead")


class Retries(WithWorker):
    async def assert_attempts(self, count: int, of_task: Any, of_job: Any) -> None:
        """The job must have no back-off to speak of."""
        were_last = []

        @self.t.task(queue=self.queue.name, **of_task)
        async def failing(job: trine.Job) -> None:
            were_last.append(job.is_last_attempt)
            raise OSError

        await failing.options(**of_job).send()
        self.assertEqual(await self.outcomes(self.work(), count), {"failed": count - 1, "dead": 1})
        self.assertEqual(were_last, [False] * (count - 1) + [True])

    async def test_the_defaults_yield_to_the_queue(self) -> None:
        await self.queue.declare(max_deliveries=2, back_off=0.001)
        await self.assert_attempts(2, {}, {})

    async def test_a_queue_may_allow_more_than_the_default(self) -> None:
        await self.queue.declare(max_deliveries=12)
        await self.assert_attempts(12, {"back_off": 0}, {})

    async def test_a_chosen_limit_wins_and_leaves_the_back_off_to_the_queue(self) -> None:
        await self.queue.declare(max_deliveries=1, back_off=0.001)
        await self.assert_attempts(12, {}, {"max_attempts": 12})

    async def test_a_chosen_back_off_wins_and_leaves_ten_attempts(self) -> None:
        await self.assert_attempts(10, {"back_off": HOUR}, {"back_off": 0})


@needs_nodes
class RetriesOnNodes(OnNodes, Retries):
    async def test_a_worker_names_the_delay_so_that_the_node_adds_no_limit(self) -> None:
        await self.queue.send("x", back_off=HOUR)
        job = await taken(self.queue)
        job.claim.limits = Limits(20, 0, 0)
        with mock.patch.object(job.claim.caller, "call", wraps=job.claim.caller.call) as call:
            await job.nack()
        delays = [made.args[0].delay_ms for made in call.call_args_list if isinstance(made.args[0], wire.Nack)]
        self.assertEqual(delays, [HOUR * 1000])
