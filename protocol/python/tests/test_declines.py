"""A job that a worker cannot start waits for a newer worker, and a job knows its last attempt."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import InitVar, dataclass
from typing import Any

import trine
from trine import wire
from trine.worker import Worker
from trine.worker.history import earlier_outcomes

from .cluster import OnNodes, eventually, intercepted, taken, until
from .test_outcomes import WithWorker


@dataclass
class Line:
    cents: int
    scale: InitVar[int] = 1


def message(task: str, *args: object, **kwargs: object) -> dict[str, object]:
    return {"task": task, "args": args, "kwargs": kwargs}


class Declines(OnNodes):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.queue = self.t.queue(self.tag)
        self.ran: list[object] = []

    def start(self, t: trine.Trine) -> Worker:
        worker = Worker(t)
        running = asyncio.create_task(worker.run())
        self.addAsyncCleanup(asyncio.wait_for, running, 20)
        self.addCleanup(worker.stop)
        return worker

    async def test_an_unknown_task_or_field_costs_no_attempt_and_few_lines_of_the_log(self) -> None:
        @self.t.task(queue=self.tag, name="bill")
        async def bill(lines: list[Line]) -> None:
            self.fail("the old task has begun")

        messages = [message("added"), message("added"), message("bill", [], dry_run=True), message("bill", [{"cents": 1, "tax": 2}])]
        await self.queue.send_many(messages, max_deliveries=1)
        with self.assertLogs("trine.worker", logging.WARNING) as logged:
            old = self.start(self.t)
            await until(lambda: sum(count for name, count in old.metrics.samples.items() if "declined" in name) >= 4)
        old.stop()
        self.assertRegex(logged.output[0], "declined .*unknown task 'added'")
        self.assertRegex(logged.output[1], "declined .*unknown field 'dry_run'")

        async def newer(job: trine.Job, *args: Any, **kwargs: Any) -> None:
            self.ran.append(job.attempt)

        new = self.new()
        for name in ("added", "bill"):
            new.task(queue=self.tag, name=name)(newer)
        self.start(new)
        await until(lambda: len(self.ran) == 4)
        self.assertEqual((self.ran, len(logged.output)), ([1] * 4, 2))

    async def test_a_decline_does_not_hide_that_a_job_has_crashed_a_process(self) -> None:
        await self.queue.send(message("added"), max_deliveries=2)
        await (await taken(self.queue)).nack("ProcessDied: SIGSEGV", delay=0)
        await (await taken(self.queue)).claim.decline("unknown task 'added'")
        self.assertEqual(await earlier_outcomes(await taken(self.queue)), ["ProcessDied: SIGSEGV"])

    async def test_a_decline_does_not_hide_the_timeouts_of_a_message_without_limits(self) -> None:
        await self.queue.send(message("added"))
        await taken(self.queue, visibility=0.001)
        await (await taken(self.queue)).claim.decline("unknown task 'added'")
        self.assertEqual(await earlier_outcomes(await taken(self.queue)), ["TimedOut"])

    async def test_a_job_knows_its_last_attempt_also_after_a_redrive(self) -> None:
        @self.t.task(queue=self.tag, name="task", max_attempts=2, back_off=0)
        async def task(job: trine.Job) -> None:
            self.ran.append(job.is_last_attempt)
            await job.nack()

        async def run_until_dead(count: int) -> list[object]:
            await until(lambda: worker.metrics.samples.get('jobs_total{task="task",outcome="dead"}') == count)
            ran, self.ran = self.ran, []
            return ran

        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)
        worker = self.start(self.t)
        await task.options(max_attempts=3).send()
        self.assertEqual(await run_until_dead(1), [False, False, True])
        await self.queue.redrive()
        self.assertEqual(await run_until_dead(2), [False, False, True])
        await self.queue.send(message("task"))
        self.assertEqual(await run_until_dead(3), [False, True])


class UnknownFields(WithWorker):
    async def declined(self, count: int) -> list[str]:
        """Runs a worker until so many attempts have ended, and returns the reasons of the declines."""
        with intercepted(self.t, wire.Decline) as declines:
            self.start(concurrency=1)
            await self.outcomes(count)
        return list(dict.fromkeys(each.args[0].reason for each in declines.call_args_list))

    async def test_an_unknown_task_or_field_is_declined_and_a_wrong_argument_keeps_its_reason(self) -> None:
        @self.t.task(name="bill")
        async def bill(line: Line) -> None: ...

        messages = [message("added"), message("bill", dry_run=True), message("bill", {"cents": 1, "tax": 2}), message("bill", 1, 2), message("bill")]
        await self.t.queue("tasks").send_many(messages, max_attempts=1)
        declined = await self.declined(5)
        await eventually(self.dead)
        heads = [reason.partition(":")[0] for reason in (*declined, *await self.dead())]
        fields = [f"unknown field '{name}' in a job of task 'bill'" for name in ("dry_run", "tax", "args[1]")]
        self.assertEqual(heads, ["unknown task 'added'", *fields, "TypeError"])

    async def test_a_task_that_ignores_unknown_fields_keeps_its_positions_and_is_not_told_to_ignore_them(self) -> None:
        @self.t.task(name="bill", ignore_unknown_fields=True)
        async def bill(job: trine.Job, cents: int) -> None: ...

        await self.t.queue("tasks").send(message("bill", 1, 2), max_attempts=1)
        reason = "unknown field 'args[1]' in a job of task 'bill': deploy a worker whose task takes it, or cancel the job"
        self.assertEqual(await self.declined(1), [reason])

    async def test_a_task_can_ignore_unknown_fields(self) -> None:
        @self.t.task(name="bill", ignore_unknown_fields=True)
        async def bill(lines: list[Line], copies: int = 1) -> None:
            self.ran.append((lines, copies))

        await self.t.queue("tasks").send(message("bill", [{"cents": 1, "tax": 2, "scale": 3}], copies=2, dry_run=True))
        self.start()
        self.assertEqual((await self.outcomes(1), self.ran), ({"bill done": 1}, [([Line(1)], 2)]))

    def test_each_worker_has_a_consumer_name_of_its_own(self) -> None:
        names = {Worker(self.t, queues=["tasks"]).pool.consumer for _ in range(2)}
        self.assertEqual(len(names), 2)

    async def test_an_option_has_the_name_of_the_other_languages_too(self) -> None:
        task = self.t.cron("@daily", timezone="Asia/Jakarta", name="task", max_attempts=3)(lambda: None)
        await self.t.schedules.put("other", task.prepare(), "@daily", timezone="Asia/Jakarta", tz="Asia/Jakarta")
        expected = wire.Timing("@daily", "Asia/Jakarta", 0)
        self.assertEqual((self.t.program.crons["task"].definition.timing, task.settings.options["max_deliveries"]), (expected, 3))
        with self.assertRaisesRegex(ValueError, "the same option"):
            self.t.cron("@daily", timezone="UTC", tz="Asia/Jakarta")
        with self.assertRaisesRegex(ValueError, "the same option"):
            task.options(max_attempts=1, max_deliveries=2)
