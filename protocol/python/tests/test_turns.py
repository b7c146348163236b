"""How the queues of a worker share its slots."""

from __future__ import annotations

import asyncio
import contextvars
from collections import Counter
from typing import Any
from unittest import mock

import trine
from trine.worker import Worker, intake
from trine.worker.command import make_parser

from .clock import ManualClock
from .cluster import taken, until
from .test_verbs import WithWorker


class Turns(WithWorker):
    def setUp(self) -> None:
        self.ran: list[str] = []
        self.gate = asyncio.Semaphore(0)
        self.clock = ManualClock()

    def task(self, letter: str, *, blocks: bool = True) -> Any:
        async def task() -> None:
            self.ran.append(letter)
            if blocks:
                await self.gate.acquire()

        return self.t.task(queue=self.tag + letter, name=letter)(task)

    async def job_is_pending(self) -> None:
        """Returns once the worker has a job that waits for a slot."""
        await self.clock.timer_for("_give_back")

    async def test_busy_queues_share_the_slots_by_their_weights(self) -> None:
        for letter in "ab":
            await self.task(letter).send_many([()] * 20)
        self.work(concurrency=8, weights={f"{self.tag}a": 3})
        await until(lambda: len(self.ran) == 8)
        self.assertEqual(Counter(self.ran), {"a": 6, "b": 2})

    async def test_a_single_slot_goes_round_by_the_weights(self) -> None:
        for letter in "abc":
            await self.task(letter, blocks=False).send_many([()] * 30)
        self.work(concurrency=1, weights={f"{self.tag}a": 4})
        await until(lambda: len(self.ran) >= 30)
        self.assertEqual(Counter(self.ran[:30]), {"a": 20, "b": 5, "c": 5})

    async def test_a_queue_of_short_jobs_loses_no_slot_to_one_of_long_jobs(self) -> None:
        await self.task("a", blocks=False).send_many([()] * 100)
        await self.task("b").send_many([()] * 20)
        self.work(concurrency=4)
        await until(lambda: self.ran.count("a") == 100)
        self.assertEqual(self.ran[:90].count("b"), 2)
        await until(lambda: self.ran.count("b") == 4)

    async def late_job(self) -> None:
        """Sends a job to `a` while `b` has the only slot."""
        late = self.task("a")
        await self.task("b").send_many([()] * 3)
        self.work(clock=self.clock, concurrency=1)
        await until(lambda: self.ran)
        await late.send()
        await self.job_is_pending()

    async def test_a_job_that_finds_no_slot_gets_the_next_one(self) -> None:
        with mock.patch.object(intake, "give_back_all") as give_back:
            await self.late_job()
            self.gate.release()
            await until(lambda: len(self.ran) == 2)
        self.assertEqual((self.ran, give_back.call_count), (["b", "a"], 0))

    async def test_a_job_that_gets_no_slot_soon_goes_to_another_worker(self) -> None:
        await self.late_job()
        await self.clock.advance(intake.SLOT_WAIT_S)
        self.assertEqual(((await taken(self.queue)).attempt, self.ran), (1, ["b"]))

    async def test_a_job_inherits_nothing_from_the_one_whose_slot_it_gets(self) -> None:
        user = contextvars.ContextVar("user", default="nobody")

        @self.t.task(queue=f"{self.tag}b", name="b")
        async def first() -> None:
            self.ran.append(user.set("ann").var.get())
            await self.gate.acquire()

        second = self.t.task(queue=self.queue.name, name="a")(lambda: self.ran.append(user.get()))
        await first.send()
        self.work(clock=self.clock, concurrency=1)
        await until(lambda: self.ran)
        await second.send()
        await self.job_is_pending()
        self.gate.release()
        await until(lambda: len(self.ran) == 2)
        self.assertEqual(self.ran, ["ann", "nobody"])

    async def test_a_wrong_weight_is_told_at_once(self) -> None:
        self.task("a")
        with self.assertRaisesRegex(ValueError, "none of the worker's queues"):
            Worker(self.t, weights={"typo": 2})
        with self.assertRaisesRegex(ValueError, "a whole number from 1"):
            Worker(self.t, weights={self.queue.name: 0})
        self.assertEqual(make_parser().parse_args(["app:t", "--weight", "a=b=3"]).weight, [("a=b", 3)])

    async def test_a_queue_with_a_rate_keeps_the_only_slot_as_long_as_the_job_before_it(self) -> None:
        def lasting(letter: str, seconds: float) -> Any:
            async def task() -> None:
                self.ran.append(letter)
                await self.clock.advance(seconds)

            return self.t.task(queue=self.tag + letter, name=letter)(task)

        await self.queue.declare(rate="1/s", limit_by="key")
        await lasting("a", 0.25).send_many([()] * 20)
        await lasting("b", 0.75).send_many([()] * 20)
        self.work(clock=self.clock, concurrency=1)
        await until(lambda: len(self.ran) >= 12)
        self.assertIn("baaabaaab", "".join(self.ran))

    async def test_a_queue_with_a_rate_goes_on_beside_jobs_that_never_end(self) -> None:
        for letter, partitions in (("a", 1), ("c", 3)):
            queue: trine.Queue = self.t.queue(self.tag + letter)
            await queue.declare(partitions=partitions, rate="10/s", limit_by="key")
            task = self.task(letter, blocks=False)
            for key in "xyz":
                await task.options(key=key).send_many([()] * 5)
        await self.task("b").send_many([()] * 20)
        with mock.patch.object(intake, "give_back_all") as give_back:
            self.work(clock=self.clock, concurrency=4)
            await until(lambda: self.ran.count("a") == self.ran.count("c") == 15)
        self.assertEqual((self.ran.count("b"), give_back.call_count), (2, 0))
