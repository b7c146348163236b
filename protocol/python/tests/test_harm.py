"""A task cannot harm its worker or its neighbours: `trine-worker` with the tasks of `tests.harmful`, on real nodes."""

from __future__ import annotations

import asyncio
import os
import subprocess
import tempfile
from pathlib import Path
from unittest import mock

import trine
from trine import wire
from trine.worker.supervisor import Supervisor

from . import trial
from .cluster import needs_nodes, taken, until
from .harmful import HARM, task_for
from .test_processes import PACKAGE, WithWorkers


def is_alive(pid: str) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", pid], capture_output=True, text=True, check=False).stdout.strip()
    return bool(state) and not state.startswith("Z")


class WithHarm(WithWorkers):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.file = Path(folder.name, "notes")
        self.file.touch()

    async def work(self, *arguments: str) -> asyncio.subprocess.Process:
        with mock.patch.dict(os.environ, TEST_NOTES=str(self.file)):
            process = await self.start(*arguments, program="tests.harmful:t")
        self.addCleanup(self.open_gate)
        return process

    def open_gate(self) -> None:
        self.file.with_name("open").touch()

    def notes(self, word: str) -> list[list[str]]:
        return [words[1:] for words in map(str.split, self.file.read_text().splitlines()) if words[:1] == [word]]

    async def call(self, task: str, *args: object, attempts: int = 1) -> trine.Sent:
        body = {"task": task, "args": args, "kwargs": {}, "sent_with_max_deliveries": attempts}
        return await self.t.queue(self.queue).send(body, max_deliveries=attempts)

    async def dead(self) -> list[str]:
        """The reasons, once all other messages are gone."""
        for _ in range(1200):
            line = (await self.t.call(wire.ShowQueue(self.queue))).line
            if not line.ready + line.delayed + line.in_flight:
                messages = (await self.t.call(wire.Peek(self.queue, "Dead", count_max=99))).messages
                return [message.dead.note for message in messages if message.dead]
            await asyncio.sleep(0.05)
        self.fail(f"jobs are left: {line}")


@needs_nodes
class Harm(WithHarm):
    async def test_only_the_job_that_kills_its_process_uses_up_attempts(self) -> None:
        await self.work()
        for number in range(4):
            await self.call("neighbour", number)
        await until(lambda: len(self.notes("waits")) == 4)
        await self.call("harm", "segfault", attempts=2)
        await until(lambda: len(self.notes("start")) > 1)
        self.open_gate()
        (reason,) = await self.dead()
        self.assertIn("SIGSEGV", reason)
        self.assertEqual({(number, attempt) for number, attempt, _ in self.notes("good")}, {(number, "1") for number in "0123"})

    async def test_each_harm_ends_with_its_own_reason_and_the_worker_goes_on(self) -> None:
        process = await self.work("--processes", "3", "--concurrency", "1")
        for kind in reversed(HARM):
            await self.call(task_for(kind), kind)
        await self.call("good", 0)
        for kind, reason in zip(reversed(HARM), await self.dead(), strict=True):
            self.assertTrue(reason.startswith(HARM[kind][1]), f"{kind}: {reason}")
        self.assertEqual((len(self.notes("harm")), len(self.notes("good")), process.returncode), (len(HARM), 1, None))

    async def test_a_function_that_hangs_is_gone_with_its_child_before_the_next_attempt(self) -> None:
        await self.work("--processes", "2", "--grace", "0.1")
        await self.call("overrun", "hang", attempts=2)
        await until(lambda: len(self.notes("harm")) == 2)
        self.assertFalse(is_alive(self.notes("harm")[0][2]) or is_alive(self.notes("child")[0][0]))
        self.assertRegex((await self.dead())[0], r"longer than 1 s \[at ")

    async def test_a_blocked_event_loop_loses_no_job_to_another_worker(self) -> None:
        await self.t.queue(self.queue).declare(visibility_ms=3000)
        await self.call("neighbour", 0)
        await self.call("blocker")
        await self.work()
        await until(lambda: self.notes("blocks"))
        # The first of these may go to the request that the blocked process has left at the node.
        await self.call("good", 1)
        elsewhere = [await self.t.queue(self.queue).get(wait=20)]
        assert elsewhere[0]
        self.assertEqual((elsewhere[0].json()["task"], elsewhere[0].attempt), ("good", 1))
        await elsewhere[0].ack()
        self.assertIsNone(await self.t.queue(self.queue).get(wait=3.5))
        self.open_gate()
        self.assertEqual(await self.dead(), [])
        self.assertCountEqual([words[:2] for words in self.notes("good")], [["0", "1"], ["blocker", "1"]])

    async def test_a_deploy_uses_up_no_attempt_even_of_a_task_that_cannot_be_stopped(self) -> None:
        for kind in ("hang", "swallow", "block"):
            await self.call("harm", kind)
        processes = [await self.work("--concurrency", "1", "--grace", "0.1") for _ in range(3)]
        await until(lambda: len(self.notes("harm")) == 3 and self.notes("child"))
        await self.t.call(wire.SetFlow(self.queue, "Paused"))
        for process in processes:
            process.terminate()
        for process in processes:
            await asyncio.wait_for(process.wait(), 60)
        await self.t.call(wire.SetFlow(self.queue, "Open"))
        self.assertEqual([job.attempt for job in await self.t.queue(self.queue).get_many(9)], [1, 1, 1])
        self.assertFalse(is_alive(self.notes("child")[0][0]))

    async def test_the_default_drain_kills_a_process_in_time_to_give_its_job_back(self) -> None:
        await self.call("neighbour", 0)
        supervisor = Supervisor(["tests.harmful:t", "--concurrency", "1", "--log-level", "error"], 1, 1, None, reload=False)
        import_path = f"{PACKAGE / 'src'}{os.pathsep}{PACKAGE}"
        environment = mock.patch.dict(os.environ, TEST_NOTES=str(self.file), TEST_QUEUE=self.queue, PYTHONPATH=import_path)
        with environment, mock.patch("trine.worker.deadlines.KILL_S", 0), self.assertLogs("trine.worker", "ERROR") as logged:
            running = asyncio.create_task(supervisor.run())
            try:
                await until(lambda: self.notes("waits"))
            finally:
                supervisor.stop()
                await running
        self.assertIn("killing", logged.output[0])
        self.assertEqual((await taken(self.t.queue(self.queue))).attempt, 1)

    async def test_a_process_is_recycled_between_its_hooks(self) -> None:
        for number in range(3):
            await self.call("good", number)
        await self.work("--max-jobs", "2")
        self.assertEqual(await self.dead(), [])
        await until(lambda: self.notes("stop"))
        first, second = (pid for (pid,) in self.notes("start"))
        self.assertEqual(([words[2] for words in sorted(self.notes("good"))], self.notes("stop")), ([first, first, second], [[first]]))

    async def test_a_process_with_too_much_memory_finishes_its_jobs_and_is_replaced(self) -> None:
        await self.call("neighbour", 0)
        await self.call("good", 1)
        process = await self.work("--max-memory", "1", "--grace", "0")
        self.assertIn("MiB", (await self.log(process, "retiring"))[-1]["why"])
        # The two lines come from different processes, in either order.
        if "started" not in [line["message"] for line in await self.log(process, "finishing")]:
            await self.log(process, "started")
        self.open_gate()
        self.assertEqual((await self.dead(), len(self.notes("waits"))), ([], 1))

    async def test_a_worker_whose_supervisor_is_killed_gives_its_jobs_back_and_leaves_nothing(self) -> None:
        await self.call("harm", "hang")
        process = await self.work("--grace", "0.1")
        await until(lambda: self.notes("child"))
        process.kill()
        job = await self.t.queue(self.queue).get(wait=25)
        self.assertEqual(job and job.attempt, 1)
        await until(lambda: not is_alive(self.notes("start")[0][0]) and not is_alive(self.notes("child")[0][0]))

    async def test_the_trial_holds_at_a_small_size(self) -> None:
        self.assertEqual(await trial.run(jobs=400, processes=2), [])
