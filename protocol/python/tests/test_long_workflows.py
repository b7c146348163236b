"""What keeps a long workflow cheap: calls that wait briefly, the steps that a worker keeps, and replays in the task's thread."""

from __future__ import annotations

import asyncio
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine._runtime.portal import Portal
from trine.jobs.steps.known import NO_PAGES, STEP_BYTES, Key, KnownSteps, Pages, read_pages

from .cluster import intercepted, taken
from .test_outcomes import WithWorker


def answer_call(request: wire.CallJob) -> wire.JobCalled:
    return wire.JobCalled(wire.StepLine(request.name, "Call", "Done", "7", 0, 0, None))


class Calls(WithWorker):
    async def waits(self, concurrency: int) -> dict[str, bool]:
        """Whether each call of a task may wait."""

        @self.t.task(name="task")
        async def task(job: trine.Job) -> None:
            await job.call("own", self.t.queue("tasks").prepare("x"))
            await job.call("other", self.t.queue("other").prepare("x"))
            await job.gather(job.call("branch", self.t.queue("other").prepare("x")))
            self.worker.drain()
            await job.call("stopping", self.t.queue("other").prepare("x"))

        await task.send()
        with intercepted(self.t, wire.CallJob, side_effect=answer_call) as calls:
            self.start(concurrency=concurrency, grace=60)
            self.assertEqual(await self.outcomes(1), {"task done": 1})
        return {call.args[0].name: call.args[0].may_wait for call in calls.call_args_list}

    async def test_a_call_waits_unless_it_is_in_a_branch_or_the_worker_stops(self) -> None:
        self.assertEqual(await self.waits(concurrency=2), {"own": True, "other": True, "branch": False, "stopping": False})

    async def test_a_call_does_not_wait_for_a_job_that_needs_its_slot(self) -> None:
        self.assertEqual(await self.waits(concurrency=1), {"own": False, "other": True, "branch": False, "stopping": False})

    async def test_the_timeout_starts_again_after_a_call(self) -> None:
        @self.t.task(name="task", timeout=10, max_attempts=1)
        async def task(job: trine.Job) -> None:
            for number in range(3):
                await self.clock.jump(9)
                self.ran.append(await job.call(f"call:{number}", self.t.queue("other").prepare("x")))
            await self.clock.jump(10)
            self.ran.append("beyond the timeout")

        await task.send()
        with intercepted(self.t, wire.CallJob, side_effect=answer_call):
            self.start(self.clock)
            self.assertEqual(await self.outcomes(1), {"task dead": 1})
        self.assertEqual(self.ran, [7, 7, 7])

    async def test_each_called_job_runs_once_whether_or_not_its_caller_is_suspended(self) -> None:
        @self.t.task(name="double")
        async def double(number: int) -> int:
            self.ran.append(number)
            return 2 * number

        @self.t.task(name="total", keep=60)
        async def total(job: trine.Job) -> int:
            return sum([await double.call(job, f"double:{number}", number) for number in range(20)])

        self.start()
        self.assertEqual((await total.result(await total.send(), timeout=120), self.ran), (380, list(range(20))))

    async def test_a_caller_does_not_wait_for_room_in_its_own_queue(self) -> None:
        await self.t.queue("tasks").send("x")
        job = await taken(self.t.queue("tasks"))
        with intercepted(self.t, wire.CallJob, side_effect=errors.QueueFull("full")), self.assertRaises(errors.QueueFull):
            await job.call("own", self.t.queue("tasks").prepare("x"))


class Replays(WithWorker):
    @contextmanager
    def steps_read(self) -> Iterator[list[str]]:
        names: list[str] = []
        call = self.t.caller.call

        async def note(request: Any, *args: Any, **kwargs: Any) -> Any:
            answer = await call(request, *args, **kwargs)
            if isinstance(answer, wire.StepsResumed):
                names.extend(entry.step.name for entry in answer.history.steps)
            return answer

        with mock.patch.object(self.t.caller, "call", note):
            yield names

    async def test_a_worker_reads_each_result_once_and_forgets_it_at_the_end(self) -> None:
        @self.t.task(name="task", keep=60)
        async def task(job: trine.Job) -> list[int]:
            values = []
            for number in range(4):
                values.append(await job.step(f"work:{number}", int, number))
                await job.wait(f"go:{number}")
            return values

        with self.steps_read() as names:
            self.start()
            sent = await task.send()
            for number in range(4):
                await self.outcomes(number + 1)
                await task.signal(sent, f"go:{number}")
            self.assertEqual(await self.outcomes(5), {"task snoozed": 4, "task done": 1})
        self.assertEqual(await task.result(sent), [0, 1, 2, 3])
        self.assertEqual([name for name in names if name.startswith("work")], [f"work:{number}" for number in range(4)])
        self.assertIs(self.worker.pool.known_steps.get("tasks", sent.id), NO_PAGES)

    async def test_a_synchronous_task_replays_without_the_event_loop(self) -> None:
        def task(job: trine.sync.Job) -> None:
            job.step("first", str)
            before = waits.call_count
            values = job.step("second", int, 2), job.wait("early"), job.call("called", self.t.queue("other").prepare("x"))
            self.ran.append((values, waits.call_count - before))

        sent = await self.t.task(name="task")(task).send()
        await self.t.queue("tasks").signal(sent, "early", 3)
        with mock.patch.object(Portal, "wait", autospec=True, side_effect=Portal.wait) as waits:
            self.start()
            await self.outcomes(1)
            await (await taken(self.t.queue("other"))).ack(result=4)
            await self.outcomes(2)
        self.assertEqual(self.ran, [((2, 3, 4), 0)])

    async def test_a_patch_is_only_for_jobs_that_have_not_gone_beyond_it(self) -> None:
        is_deployed = False

        def task(job: trine.sync.Job) -> None:
            job.step("charge", str)
            answers = [job.patched("tax"), job.patched("tax")] if is_deployed else []
            job.wait("shipped")
            self.ran.append((job.id, answers))

        defined: Any = self.t.task(name="task")(task)
        self.start(concurrency=1)
        old = await defined.send()
        await self.outcomes(1)
        is_deployed = True
        new = await defined.send()
        await self.outcomes(2)
        for sent in (old, new):
            await defined.signal(sent, "shipped")
        await self.outcomes(4)
        self.assertCountEqual(self.ran, [(old.id, [False, False]), (new.id, [True, True])])

    async def test_branches_may_ask_again_about_a_patch_but_a_step_may_not(self) -> None:
        await self.t.queue("tasks").send("x")
        job = await taken(self.t.queue("tasks"))
        with self.assertRaisesRegex(RuntimeError, "before the branches begin"):
            await job.gather(job.patched("tax"))
        self.assertTrue(await job.patched("tax"))
        self.assertEqual(await job.gather(job.patched("tax"), job.patched("tax")), [True, True])
        with self.assertRaisesRegex(ValueError, "1 to 114 bytes"):
            await job.patched("x" * 115)
        with self.assertRaisesRegex(RuntimeError, "is inside step 'outer'"):
            await job.step("outer", job.patched, "tax")


def page(*steps: tuple[str, int], start: int = 0, version: str = "v", aged_ms: int | None = None) -> wire.StepsResumed:
    """steps: Each with its name and age."""
    entries = [wire.StepEntry(wire.StepLine(name, "Run", "Done", "1", 0, age_ms, None), 0, False, False, False) for name, age_ms in steps]
    return wire.StepsResumed(wire.StepHistory("key", False, entries, 0), start, version, aged_ms)


class Known(unittest.IsolatedAsyncioTestCase):
    async def read(self, known: Pages, *pages: wire.StepsResumed) -> Pages:
        self.resume = mock.AsyncMock(side_effect=pages)
        _, read = await asyncio.wait_for(read_pages(self.resume, known), 30)
        return read

    async def test_pages_replace_known_steps_which_age(self) -> None:
        known = await self.read(NO_PAGES, page(("a", 5), ("b", 4)))
        read = await self.read(known, page(("b", 1), start=9, version="first", aged_ms=100), page(("c", 2), version="second", aged_ms=101))
        self.assertEqual([call.args for call in self.resume.call_args_list], [("v", 0), ("v", 9)])
        self.assertEqual([(key.name, age_ms) for key, age_ms in read.ages_ms.items()], [("a", 105), ("b", 1), ("c", 2)])
        self.assertEqual((read.version, read.size, len(known.entries)), ("first", 3 * (STEP_BYTES + 2), 2))

    async def test_steps_that_no_longer_count_are_forgotten(self) -> None:
        known = await self.read(NO_PAGES, page(("a", 5)))
        self.assertEqual(list((await self.read(known, page(("b", 1)))).entries), [Key("Run", "b")])
        read = await self.read(known, page(("b", 1), start=9, aged_ms=1), page(("c", 1)), page(("d", 1)))
        self.assertEqual((list(read.entries), self.resume.call_args.args), ([Key("Run", "d")], ("", 0)))

    async def test_the_job_that_has_run_longest_ago_makes_room(self) -> None:
        pages = await self.read(NO_PAGES, page(("a", 5)))
        known = KnownSteps(bytes_max=2 * pages.size)
        for job_id in (1, 2, 1, 3):
            known.keep("tasks", job_id, pages)
        known.keep("tasks", 4, pages._replace(size=3 * pages.size))
        self.assertEqual([job_id for job_id in range(1, 5) if known.get("tasks", job_id) is pages], [1, 3])
