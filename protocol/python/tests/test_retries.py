"""Attempts and back-off come from the job, its queue, the worker's task or the defaults."""

from __future__ import annotations

from typing import Any

import trine

from .cluster import OnNodes, taken, until
from .test_verbs import HOUR, WithWorker


class Messages(OnNodes):
    async def test_a_message_has_the_defaults_and_names_them_last(self) -> None:
        task = self.t.task()(lambda: None)
        cases: list[tuple[Any, bytes]] = [
            ({}, b'10,"sent_with_default":"both"'),
            ({"max_deliveries": 10}, b'10,"sent_with_default":"back_off"'),
            ({"max_deliveries": 0}, b'0,"sent_with_default":"back_off"'),
            ({"back_off": 5}, b'10,"sent_with_default":"attempts"'),
            ({"max_deliveries": 30, "back_off": 5}, b"30"),
        ]
        for chosen, ending in cases:
            with self.subTest(chosen):
                job, options = task.options(**chosen).prepare().outgoing
                self.assertEqual(options, {"max_deliveries": 10, "back_off": (1, 600), **chosen})
                self.assertTrue(job.enqueue.body.endswith(b'"sent_with_max_deliveries":%s}' % ending), job.enqueue.body)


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

    async def test_a_task_keeps_its_defaults_with_a_plain_consumer(self) -> None:
        task = self.t.task(queue=self.queue.name)(lambda: None)
        for delay in (None, HOUR):
            sent = await task.send()
            for attempt in range(1, 11):
                await task.run_now(sent)
                await (await taken(self.queue)).nack(delay=delay)
                # The first default waits are so short that they may be over already.
                if attempt > 6:
                    self.assertEqual((await task.state(sent)).state, "Delayed" if attempt < 10 else "Dead")

    async def test_the_defaults_yield_to_the_queue(self) -> None:
        await self.queue.declare(max_deliveries=2, back_off=0.001)
        await self.assert_attempts(2, {}, {})

    async def test_a_queue_may_allow_more_than_the_default(self) -> None:
        await self.queue.declare(max_deliveries=21)
        await self.assert_attempts(21, {"back_off": 0}, {})

    async def test_a_chosen_limit_wins_and_leaves_the_back_off_to_the_queue(self) -> None:
        await self.queue.declare(max_deliveries=1, back_off=0.001)
        await self.assert_attempts(12, {}, {"max_attempts": 12})

    async def test_a_chosen_back_off_wins_and_leaves_ten_attempts(self) -> None:
        await self.assert_attempts(10, {"back_off": HOUR}, {"back_off": 0})

    async def test_the_defaults_yield_to_the_task_of_the_worker(self) -> None:
        were_last: dict[int, list[bool]] = {3: [], 12: []}

        async def failing(job: trine.Job, limit: int) -> None:
            were_last[limit].append(job.is_last_attempt)
            raise OSError

        sender = self.new()
        for limit in were_last:
            self.t.task(queue=self.queue.name, name=f"of {limit}", max_attempts=limit, back_off=0)(failing)
            await sender.task(queue=self.queue.name, name=f"of {limit}")(failing).send(limit)
        self.work()
        await until(lambda: all(True in flags for flags in were_last.values()))
        self.assertEqual(were_last, {limit: [False] * (limit - 1) + [True] for limit in were_last})
