"""A job's stream: what `emit` sends and when, and what readers get. The shared vectors cover replays of async tasks."""

from __future__ import annotations

import asyncio
import itertools
from datetime import date
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine.jobs.steps.emitter import BUFFERED_MAX

from .cluster import intercepted, taken, until
from .test_outcomes import WithWorker


class WithStreams(WithWorker):
    async def stream(self, sent: trine.Sent | str, after: int = 0) -> list[trine.JobEvent]:
        async def read() -> list[trine.JobEvent]:
            return [event async for event in self.t.queue("tasks").events(sent, after)]

        return await asyncio.wait_for(read(), 60)

    async def shown(self, sent: trine.Sent) -> list[Any]:
        """The values that a reader is left with, once it has obeyed the restarts."""
        kept: list[trine.JobEvent] = []
        for event in await self.stream(sent):
            if event.kind == "restart":
                kept = [other for other in kept if other.step != event.step]
            elif event.kind == "value":
                kept.append(event)
        return [event.value for event in kept]

    async def job(self) -> tuple[trine.Sent, trine.Job]:
        sent = await self.t.queue("tasks").send("x", unique="only")
        return sent, await taken(self.t.queue("tasks"))


class Readers(WithStreams):
    async def test_an_event_arrives_while_its_job_runs(self) -> None:
        is_read = asyncio.Event()

        @self.t.task(name="task")
        async def task(job: trine.Job) -> None:
            await job.emit({"word": "hello"})
            await is_read.wait()

        self.start()
        events = task.events(await task.send())
        self.assertEqual(await asyncio.wait_for(anext(events), 60), trine.JobEvent(1, "value", "", {"word": "hello"}))
        is_read.set()
        self.assertEqual([(event.offset, event.kind, event.state) async for event in events], [(1, "end", "Done")])

    async def test_a_reader_resumes_at_an_offset_and_learns_why_the_job_is_dead(self) -> None:
        _, job = await self.job()
        for number in range(3):
            await job.emit(number)
        await job.reject("no such customer")
        last, end = await self.stream("only", after=2)
        self.assertEqual((last.offset, last.value, end.offset, end.state), (3, 2, 3, "Dead"))
        self.assertIn("no such customer", end.summary)

    async def test_a_reader_is_told_what_it_has_missed_and_outlasts_an_outage(self) -> None:
        sent, _ = await self.job()
        first = wire.EventsRead([wire.JobEvent(8, "ask", "1", False)], missed=5, after=8, ended=False, state="Running", summary="", moved_to=None)
        last = wire.EventsRead([], missed=0, after=8, ended=True, state="Done", summary="", moved_to=None)
        with intercepted(self.t, wire.ReadEvents, side_effect=[first, errors.Unreachable("down"), errors.StillWaiting("later"), last]) as reads:
            events = await self.stream(sent, after=2)
        self.assertEqual([(event.offset, event.kind, event.count) for event in events], [(7, "missed", 5), (8, "value", 0), (8, "end", 0)])
        self.assertEqual([call.args[0].after for call in reads.call_args_list], [2, 8, 8, 8])

    async def test_a_reader_that_names_nothing_gets_an_error(self) -> None:
        sent, _ = await self.job()
        with self.assertRaises(trine.UnknownJob):
            await self.stream("no such key")
        with self.assertRaisesRegex(ValueError, "offset of the last event"):
            await self.stream(sent, after=-1)
        with self.assertRaises(errors.InvalidArgument):
            await self.stream(sent, after=1)

    async def test_synchronous_code_emits_and_reads(self) -> None:
        t = trine.sync.Trine(self.t)

        @t.task(name="task")
        def task(job: trine.sync.Job) -> None:
            job.emit("begun")
            job.step("ask", job.emit, "asking")
            job.emit("asked")
            job.sleep("nap", 0.01)
            job.emit("awake")

        self.start()
        events = await asyncio.to_thread(lambda: list(task.events(task.send())))
        expected = [("", "begun"), ("ask", "asking"), ("after ask", "asked"), ("after nap", "awake"), ("", None)]
        self.assertEqual([(event.step, event.value) for event in events], expected)
        await asyncio.to_thread(t.close)


class Emitting(WithStreams):
    async def test_a_flood_goes_in_batches_and_is_held_up_by_the_buffer(self) -> None:
        sent, job = await self.job()
        with intercepted(self.t, wire.EmitEvents) as emits:
            for number in range(BUFFERED_MAX):
                await job.emit(number)
            self.assertEqual(emits.call_count, 0)
            await job.emit(BUFFERED_MAX)
            self.assertGreater(emits.call_count, 0)
            await job.ack()
        self.assertEqual([call.args[0].emitted for call in emits.call_args_list], list(range(0, BUFFERED_MAX + 1, wire.LIST_MAX)))
        self.assertEqual(await self.shown(sent), list(range(BUFFERED_MAX + 1)))

    async def test_a_lost_answer_doubles_no_event(self) -> None:
        sent, job = await self.job()
        call, answers = self.t.caller.call, itertools.count()

        async def lose_first_answer(request: Any, *args: Any, **kwargs: Any) -> Any:
            answer = await call(request, *args, **kwargs)
            if isinstance(request, wire.EmitEvents) and next(answers) == 0:
                raise errors.OutcomeUnknown("cut off")
            return answer

        with mock.patch.object(self.t.caller, "call", lose_first_answer):
            await job.emit("once")
            await job.ack()
        self.assertEqual((await self.shown(sent), next(answers)), (["once"], 2))

    async def test_each_way_to_end_a_delivery_stores_its_events_first(self) -> None:
        queue = self.t.queue("tasks")

        async def leave_block(job: trine.Job) -> None:
            async with job:
                pass

        for end in (trine.Job.ack, trine.Job.reject, leave_block, lambda job: queue.ack_many([job]), lambda job: queue.ack_and_get([job], 1)):
            sent, job = await self.job()
            await job.emit("last")
            await end(job)
            self.assertEqual(await self.shown(sent), ["last"])
            with self.assertRaisesRegex(trine.Lost, "cannot emit"):
                await job.emit("too late")

    async def test_a_late_worker_emits_nothing(self) -> None:
        sent, late = await self.job()
        await self.t.call(wire.GiveBack("tasks", [late.claim.receipt]))
        job = await taken(self.t.queue("tasks"))
        await late.emit("late")
        await until(lambda: late.is_lost)
        with self.assertRaises(trine.Lost):
            await late.emit("later")
        await job.ack()
        self.assertEqual(await self.shown(sent), [])

    async def test_a_refusal_fails_the_attempt_even_if_the_function_has_returned(self) -> None:
        async def awaiting(job: trine.Job) -> None:
            await job.emit(1)

        def synchronous(job: trine.sync.Job) -> None:
            job.emit(1)

        await self.t.task(name="awaiting", max_attempts=1)(awaiting).send()
        await self.t.task(name="synchronous", max_attempts=1)(synchronous).send()
        with intercepted(self.t, wire.EmitEvents, side_effect=errors.InvalidArgument("upgrade first", 0, "needs_level")):
            self.start()
            self.assertEqual(await self.outcomes(2), {"awaiting dead": 1, "synchronous dead": 1})
        self.assertEqual(["upgrade first" in note for note in await self.dead()], [True, True])

    async def test_a_full_quota_fails_the_attempt_and_does_not_reject_the_job(self) -> None:
        async def flow(job: trine.Job, ending: str) -> None:
            if job.attempt > 1:
                return
            await job.emit(1)
            if ending == "step":
                await job.step("ask", int)
            elif ending == "call":
                await job.call("ask", self.t.queue("other").prepare("x"))

        task = self.t.task(name="flow", max_attempts=2, back_off=0)(flow)
        for ending in ("step", "call", "return"):
            await task.send(ending)
        with intercepted(self.t, wire.EmitEvents, side_effect=errors.TooLarge("the quota job_data_bytes is used up")):
            self.start()
            self.assertEqual(await self.outcomes(6), {"flow failed": 3, "flow done": 3})

    async def test_a_value_is_checked_when_it_is_emitted(self) -> None:
        sent, job = await self.job()
        with self.assertRaisesRegex(errors.TooLarge, "emit it in parts"):
            await job.emit("x" * wire.VALUE_BYTES_MAX)
        with self.assertRaises(TypeError):
            await job.emit(object())
        await job.emit(date(2026, 2, 3))
        await job.ack()
        self.assertEqual(await self.shown(sent), [date(2026, 2, 3)])

    async def test_a_stream_stays_for_the_keep_of_its_task(self) -> None:
        @self.t.task(name="task", keep=7200)
        async def task(job: trine.Job) -> None:
            await job.emit("kept")

        # The sender does not know the task's keep.
        sent = await self.t.queue("tasks").send({"task": "task"})
        self.start()
        await self.outcomes(1)
        self.node.advance(3600)
        self.assertEqual(await self.shown(sent), ["kept"])

    async def test_branches_that_emit_after_the_same_step_lose_nothing_in_a_retry(self) -> None:
        @self.t.task(name="task", back_off=0)
        async def task(job: trine.Job) -> None:
            async def branch(name: str) -> None:
                await job.emit(name)
                if name == "flaky" and job.attempt == 1:
                    raise RuntimeError("not yet")
                await job.step(name, str)
                await job.emit(f"{name} has ended")

            await job.step("plan", str)
            await job.emit("planned")
            await job.gather(branch("steady"), branch("flaky"))
            await job.emit("joined")
            await job.sleep("nap", 0.01)

        self.start()
        shown = await self.shown(await task.send())
        self.assertCountEqual(shown, ["planned", "steady", "flaky", "steady has ended", "flaky has ended", "joined"])
