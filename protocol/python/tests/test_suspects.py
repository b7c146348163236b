"""Jobs whose deliveries have timed out: a worker on a clock that the test moves."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

from trine import errors, wire
from trine._client.requests import wait_ms_of
from trine.jobs.job import give_back_all
from trine.worker import suspects
from trine.worker.journal import State

from .cluster import intercepted, taken, until
from .test_outcomes import WithWorker


class WithGates(WithWorker):
    def setUp(self) -> None:
        super().setUp()
        self.gates: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        # The number of requests that the node is about to answer. A long poll is none of them.
        self.under_way = 0
        call = self.t.caller.call

        async def counted(request: Any, *args: Any, **kwargs: Any) -> Any:
            weight = int(not wait_ms_of(request))
            self.under_way += weight
            try:
                return await call(request, *args, **kwargs)
            finally:
                self.under_way -= weight

        patch = mock.patch.object(self.t.caller, "call", counted)
        patch.start()
        self.addCleanup(patch.stop)

        @self.t.task(name="wait")
        async def wait(label: str) -> None:
            self.ran.append(label)
            await self.gates[label].wait()

    async def send(self, queue: str, label: str, *, attempts: int = 10) -> None:
        body = {"task": "wait", "args": [label], "sent_with_max_deliveries": attempts}
        await self.t.queue(queue).send(body, max_deliveries=attempts)

    async def time_out(self, queue: str, *, jobs: int = 1, times: int = 1) -> None:
        for _ in range(times):
            for job in [await taken(self.t.queue(queue)) for _ in range(jobs)]:
                await self.t.call(wire.Extend(queue, job.claim.receipt, 1))

    async def tick_until(self, condition: Callable[[], object]) -> None:
        """Moves the clocks of worker and cluster on in small steps, for less time than any guard of a suspect lasts."""
        end = self.clock.now() + suspects.GUARD_S
        await self.react()
        while not condition():
            self.assertLess(self.clock.now(), end)
            self.node.advance(suspects.QUIET_S)
            await self.clock.advance(suspects.QUIET_S)
            await self.react()

    async def react(self) -> None:
        """Returns once the worker has acted on all answers, so that the time of a request does not count on its clock."""
        # This answer comes after those of the long polls that have ended.
        await self.t.call(wire.ShowQueue("mail"))
        await self.clock.advance(0)
        while self.under_way:
            await until(lambda: not self.under_way)
            await self.clock.advance(0)


class Suspects(WithGates):
    async def test_suspects_run_beside_each_other_and_beside_ordinary_jobs(self) -> None:
        for label in "abc":
            await self.send("exports", label)
        await self.time_out("exports", jobs=3, times=2)
        self.start(self.clock, queues=["exports", "mail"])
        await self.tick_until(lambda: len(self.ran) == 3)
        await self.send("mail", "mail")
        await self.tick_until(lambda: len(self.ran) == 4)
        self.assertCountEqual(self.ran, ["a", "b", "c", "mail"])

    async def test_a_timed_out_last_attempt_runs_beside_no_timed_out_job_of_another_queue(self) -> None:
        for queue, attempts in (("last", 2), ("other", 10)):
            await self.send(queue, queue, attempts=attempts)
            await self.time_out(queue)
        with intercepted(self.t, wire.Decline) as declined:
            self.start(self.clock, queues=["last", "other"])
            await self.tick_until(lambda: self.ran and declined.called)
        self.assertEqual(len(self.ran), 1)
        self.gates["last"].set()
        self.gates["other"].set()
        await self.tick_until(lambda: len(self.ran) == 2)
        self.assertEqual(await self.outcomes(2), {"wait done": 2})

    async def test_an_only_attempt_waits_in_its_queue_and_starts_before_the_next_suspect(self) -> None:
        for label in ("second", "first"):
            await self.send("exports", label)
        await self.time_out("exports", jobs=2, times=2)
        second = await taken(self.t.queue("exports"))
        self.start(self.clock, queues=["exports", "mail"])
        pool = self.worker.pool
        await self.tick_until(lambda: self.ran)
        await self.send("mail", "mail", attempts=1)
        await self.tick_until(lambda: pool.suspects.paused and len(pool.held) == 1)
        self.assertEqual(len(await self.messages("Ready", "mail")), 1)
        await self.t.call(wire.Extend("exports", second.claim.receipt, 1))
        await self.tick_until(lambda: len(pool.held) == 2)
        self.gates["mail"].set()
        self.gates["first"].set()
        await self.tick_until(lambda: len(self.ran) == 3)
        self.assertEqual(self.ran, ["first", "mail", "second"])

    async def test_an_only_attempt_that_was_asked_for_beside_a_suspect_goes_back_after_its_end_too(self) -> None:
        await self.check_returned_once(lambda: self.send("mail", "letter", attempts=1))

    async def test_so_does_a_redriven_job_although_it_has_earlier_deliveries(self) -> None:
        await self.send("mail", "letter", attempts=1)
        await (await taken(self.t.queue("mail"))).reject("no such address")
        await self.check_returned_once(self.t.queue("mail").redrive)

    async def check_returned_once(self, make_ready: Callable[[], Awaitable[object]]) -> None:
        """Lets the job `letter` answer a poll that began beside a suspect, after that suspect has ended."""
        await self.send("exports", "suspect")
        await self.time_out("exports", times=2)
        self.start(self.clock, queues=["exports", "mail"])
        await self.tick_until(lambda: self.ran)
        journal = self.worker.pool.journal
        with intercepted(self.t, wire.Dequeue, wire.GiveBack) as sent, mock.patch.object(journal, "enter", wraps=journal.enter) as enter:

            def requests() -> list[wire.Dequeue | wire.GiveBack]:
                return [call.args[0] for call in sent.call_args_list if call.args[0].queue == "mail"]

            def is_polling() -> bool:
                return any(isinstance(request, wire.Dequeue) and request.wait_ms > 1 and request.holds_back_from for request in requests())

            # An ordinary job ends the long poll that began before the suspect.
            self.gates["reset"].set()
            await self.send("mail", "reset")
            await self.tick_until(is_polling)
            self.gates["suspect"].set()
            await self.tick_until(lambda: not self.worker.pool.suspects.guarded)
            enter.reset_mock()
            await make_ready()
            await self.tick_until(lambda: "letter" in self.ran)
            self.assertEqual(sum(isinstance(request, wire.GiveBack) for request in requests()), 1)
            # If the process had died with the first delivery, its supervisor would have given that back instead of running it.
            self.assertEqual([call.args[2] for call in enter.call_args_list], [State.UNFINISHED, State.TAKEN])

    async def hold_back_mail(self) -> None:
        await self.send("exports", "suspect")
        await self.time_out("exports", times=2)
        await self.send("mail", "mail", attempts=1)
        mail = await taken(self.t.queue("mail"))
        self.start(self.clock, queues=["exports", "mail"])
        await self.tick_until(lambda: self.ran)
        await give_back_all([mail])
        await self.tick_until(lambda: self.worker.pool.suspects.paused or "mail" in self.ran)

    async def test_a_hanging_suspect_pauses_a_queue_until_the_node_clears_it(self) -> None:
        is_cleared = mock.AsyncMock(return_value=False)
        with mock.patch.object(suspects, "is_cleared", is_cleared):
            await self.hold_back_mail()
            await self.clock.advance(suspects.LONG_S + suspects.ASK_S)
            self.assertEqual((self.ran, is_cleared.call_count), (["suspect"], 2))
            is_cleared.return_value = True
            await self.clock.advance(suspects.ASK_S)
            await self.tick_until(lambda: "mail" in self.ran)

    async def test_a_job_passes_those_that_are_held_back_after_a_pause(self) -> None:
        await self.hold_back_mail()
        await self.send("mail", "ordinary")
        await self.clock.advance(suspects.PAUSE_S - 1)
        await self.react()
        self.assertEqual(self.ran, ["suspect"])
        await self.tick_until(lambda: "ordinary" in self.ran)
        await self.tick_until(lambda: self.worker.pool.suspects.paused)
        self.assertEqual(self.ran, ["suspect", "ordinary"])

    async def test_the_pause_ends_even_if_the_node_does_not_tell(self) -> None:
        with intercepted(self.t, wire.ShowJobs, side_effect=errors.Forbidden("no")):
            await self.hold_back_mail()
            await self.clock.advance(suspects.LONG_S + suspects.ASK_S)
            await self.react()
            self.assertEqual(self.ran, ["suspect"])
            await self.clock.jump(suspects.UNANSWERED_S)
            await self.tick_until(lambda: "mail" in self.ran)
        self.assertEqual(self.ran, ["suspect", "mail"])

    async def test_under_a_supervisor_the_pause_includes_the_time_for_the_start_of_the_program(self) -> None:
        @self.t.on_worker_start
        async def start_slowly() -> None:
            self.worker.pool.is_supervised = lambda: True
            self.worker.pool.began_at -= 30

        await self.hold_back_mail()
        await self.clock.jump(30)
        await self.react()
        self.assertEqual(self.ran, ["suspect"])
        await self.clock.advance(suspects.GUARD_S)
        await self.tick_until(lambda: "mail" in self.ran)

    async def test_under_a_supervisor_no_suspect_starts_beside_a_last_attempt(self) -> None:
        await self.send("exports", "next")
        await self.time_out("exports", times=2)
        next_suspect = await taken(self.t.queue("exports"))
        await self.hold_back_mail()
        pool = self.worker.pool
        pool.is_supervised = lambda: True
        pool.set_busy_elsewhere(1)
        with mock.patch.object(suspects, "_put_off") as put_off:
            self.gates["suspect"].set()
            await self.tick_until(lambda: "mail" in self.ran)
            await self.t.call(wire.Extend("exports", next_suspect.claim.receipt, 1))
            await self.tick_until(lambda: pool.suspects.guarded)
            await self.clock.jump(suspects.LAST_ATTEMPTS_WAIT_S)
            self.assertTrue(put_off.called)
            self.assertEqual(self.ran, ["suspect", "mail"])
            self.assertFalse(pool.why_retired)
            pool.set_busy_elsewhere(0)
            await self.t.call(wire.Extend("exports", put_off.call_args.args[0].claim.receipt, 1))
            await self.tick_until(lambda: pool.suspects.guarded)
            await self.clock.jump(suspects.LAST_ATTEMPTS_WAIT_S)
            self.assertTrue(pool.why_retired)
        self.assertEqual(self.ran, ["suspect", "mail"])
        self.assertIn(State.SUSPECT, [record.state for record in pool.journal.records()])
        self.gates["mail"].set()
        self.worker.stop()
