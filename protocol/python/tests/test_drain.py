"""The default drain ends within the 30 seconds that Kubernetes, ECS and Heroku allow.

The times here are the documented ones, and on purpose not those of `trine.worker.deadlines`.
"""

from __future__ import annotations

import asyncio
from typing import Any
from unittest import IsolatedAsyncioTestCase, mock

from trine import wire
from trine.worker import process
from trine.worker.supervisor import Supervisor

from .cluster import until
from .test_outcomes import WithWorker

GRACE_S = 20
# `Worker.run` has returned by then, which leaves the process the time to exit.
RETURN_S = 28
LIMIT_S = 30


class DefaultDrain(WithWorker):
    async def stop_during_job(self) -> None:
        """Starts a worker with the default settings, and stops it while a job waits for `self.may_end`."""
        self.may_end = asyncio.Event()

        @self.t.task(name="long", max_attempts=1)
        async def long() -> None:
            self.ran.append("begun")
            try:
                await self.may_end.wait()
            except asyncio.CancelledError:
                self.ran.append("interrupted")
                raise

        await long.send()
        self.worker = self.clock.worker(self.t)
        self.running = asyncio.create_task(self.worker.run())
        self.addCleanup(self.running.cancel)
        await until(lambda: self.ran)
        self.worker.stop()
        await self.clock.advance(0)

    async def test_a_job_that_ends_within_20_seconds_is_acknowledged(self) -> None:
        await self.stop_during_job()
        await self.clock.advance(GRACE_S - 0.1)
        self.may_end.set()
        await asyncio.wait_for(self.running, 30)
        self.assertEqual((self.ran, await self.outcomes(1)), (["begun"], {"long done": 1}))

    async def test_a_longer_job_goes_back_and_the_worker_ends_although_a_stop_hook_hangs(self) -> None:
        is_in_hook = asyncio.Event()

        @self.t.on_worker_stop
        async def hang() -> None:
            is_in_hook.set()
            await asyncio.Event().wait()

        await self.stop_during_job()
        await self.clock.advance(GRACE_S - 0.1)
        self.assertEqual((self.ran, await self.messages("Ready")), (["begun"], []))
        # The worker waits up to a second for its last request for jobs to end.
        await self.clock.advance(1)
        self.assertEqual(self.ran, ["begun", "interrupted"])
        await asyncio.wait_for(is_in_hook.wait(), 30)
        self.assertEqual([message.deliveries for message in await self.messages("Ready")], [0])
        self.assertFalse(self.running.done())
        await self.clock.advance(RETURN_S - self.clock.now())
        self.assertTrue(self.running.done())

    async def test_the_worker_ends_although_no_node_answers(self) -> None:
        unanswered: list[type] = []

        async def hang(request: object, *_: Any, **__: Any) -> None:
            unanswered.append(type(request))
            await asyncio.Event().wait()

        self.t.on_worker_stop(asyncio.Event().wait)
        await self.stop_during_job()
        with mock.patch.object(self.t.caller, "call", hang), mock.patch("trine._reporting.attempts.STOP_S", 0):
            await self.clock.advance(RETURN_S)
            self.assertTrue(self.running.done())
        self.assertEqual(self.ran, ["begun", "interrupted"])
        self.assertIn(wire.GiveBack, unanswered)


class Processes(IsolatedAsyncioTestCase):
    """The timers of `trine-worker`, which end a drain even if a task blocks the worker's event loop."""

    def exit_after_s(self) -> float:
        with mock.patch.object(process, "on_signals") as on_signals, mock.patch("threading.Timer") as timer:
            timer.return_value.ident = None
            with process.draining_on_signals(lambda: None, None):
                timer.return_value.start.assert_not_called()
                on_signals.call_args.args[0]()
                timer.return_value.start.assert_called_once()
        return float(timer.call_args.args[0])

    async def test_the_supervisor_kills_after_the_clean_up_and_then_exits_in_time(self) -> None:
        supervisor = Supervisor(["tests.program:t"], 1, 1, None, reload=False)
        with mock.patch.object(asyncio.get_running_loop(), "call_later") as call_later:
            supervisor.stop()
        kill_s, kill = call_later.call_args.args
        self.assertEqual(kill, supervisor._kill_children)
        # A job has 5 seconds to clean up, and the supervisor needs a second to give back those of a killed process.
        self.assertGreaterEqual(kill_s, GRACE_S + 5)
        self.assertLessEqual(kill_s + 1, self.exit_after_s())
        self.assertLess(self.exit_after_s(), LIMIT_S)
