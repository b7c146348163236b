"""The warning of a worker whose slots have all been busy for unusually long."""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
import threading
from unittest import mock

from trine.worker.stalls import LOOK_S
from trine.worker.supervisor import Supervisor

from .cluster import OnNodes, until
from .test_outcomes import WithWorker
from .test_processes import PACKAGE


class Stalls(WithWorker):
    def setUp(self) -> None:
        super().setUp()
        self.gates = [threading.Event() for _ in range(3)]

        @self.t.task(name="hang")
        def hang(gate: int) -> None:
            self.ran.append(gate)
            self.gates[gate].wait()

        self.hang = hang

    async def begin(self, gate: int) -> int:
        self.addCleanup(self.gates[gate].set)
        sent = await self.hang.send(gate)
        await until(lambda: gate in self.ran)
        return sent.id

    async def warnings_within(self, seconds: float) -> dict[float, str]:
        """The text about the jobs, by the time of each warning."""
        warnings = {}

        def note(*_: object, jobs: str, advice: str) -> None:
            warnings[self.clock.now()] = jobs

        with mock.patch("trine.worker.stalls.log_event", note):
            for _ in range(int(seconds / LOOK_S)):
                await self.clock.jump(LOOK_S)
                self.worker.pool.look_for_stall()
        return warnings

    async def test_blocked_threads_are_named_at_doubling_intervals(self) -> None:
        self.start(self.clock, concurrency=2)
        first = await self.begin(0)
        self.assertEqual(await self.warnings_within(100), {})
        second = await self.begin(1)
        warnings = await self.warnings_within(300)
        self.assertEqual(list(warnings), [165, 230, 360])
        self.assertEqual(warnings[165], f"hang (job {first}, 165 s), hang (job {second}, 65 s)")

    async def test_a_job_that_has_ended_shows_what_is_usual(self) -> None:
        self.start(self.clock, concurrency=1)
        await self.begin(0)
        self.assertEqual(await self.warnings_within(15), {})
        self.gates[0].set()
        await self.begin(1)
        self.assertEqual(list(await self.warnings_within(250)), [220])


class BlockedLoop(OnNodes):
    async def test_the_supervisor_names_the_job(self) -> None:
        sent = await self.t.queue(self.tag).send({"task": "blocker", "args": [], "kwargs": {}})
        supervisor = Supervisor(["tests.harmful:t", "--grace", "0", "--log-level", "error"], 1, 8, 0, reload=False)
        notes = tempfile.TemporaryDirectory()
        self.addCleanup(notes.cleanup)
        path = f"{PACKAGE / 'src'}{os.pathsep}{PACKAGE}"
        environment = mock.patch.dict(os.environ, TEST_QUEUE=self.tag, TEST_NOTES=f"{notes.name}/notes", PYTHONPATH=path)
        in_child = mock.patch.multiple("trine.worker.child", LOOK_S=0.1, STALL_S=1)
        with environment, in_child, mock.patch("trine.worker.stalls.STALL_S", 1), self.assertLogs("trine.worker", logging.WARNING) as logs:
            running = asyncio.create_task(supervisor.run())
            try:
                await until(lambda: any(f"blocker (job {sent.id}, " in line for line in logs.output))
            finally:
                supervisor.stop()
                await running
