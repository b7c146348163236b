"""`trine-worker` as processes of its own, on real nodes: stopped, killed, frozen, replaced and reloaded."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import tempfile
import unittest
import uuid
from pathlib import Path
from typing import Any
from unittest import mock

import trine
from trine import wire
from trine.worker.supervisor import Supervisor

from .cluster import ADDRESSES, needs_nodes

PACKAGE = Path(__file__).resolve().parents[1]


class WithWorkers(unittest.IsolatedAsyncioTestCase):
    async def start(self, *arguments: str, program: str = "tests.program:t", folder: Path = PACKAGE) -> asyncio.subprocess.Process:
        environment = os.environ | {"TEST_QUEUE": self.queue, "PYTHONPATH": f"{PACKAGE / 'src'}{os.pathsep}{PACKAGE}"}
        command = [sys.executable, "-B", "-m", "trine.worker", program, "--log-format", "json", *arguments]
        process = await asyncio.create_subprocess_exec(*command, env=environment, cwd=folder, stderr=asyncio.subprocess.PIPE)
        self.addAsyncCleanup(self.end, process)
        return process

    @staticmethod
    async def end(process: asyncio.subprocess.Process) -> None:
        if process.returncode is None:
            process.kill()
        await asyncio.wait_for(process.communicate(), 60)

    async def asyncSetUp(self) -> None:
        self.queue = f"{{py-{uuid.uuid4().hex[:12]}}}"
        self.t = trine.connect(ADDRESSES)
        self.addAsyncCleanup(self.t.close)

    async def send(self, task: str) -> trine.Sent:
        return await self.t.queue(self.queue).send({"task": f"tests.program:{task}", "args": [], "kwargs": {}})

    async def log(self, process: asyncio.subprocess.Process, until: str) -> list[dict[str, Any]]:
        lines: list[dict[str, Any]] = []
        assert process.stderr
        while not lines or lines[-1]["message"] != until:
            line = await asyncio.wait_for(process.stderr.readline(), 30)
            self.assertTrue(line, f"the worker ended without '{until}': {lines}")
            lines.append(json.loads(line))
        return lines

    async def begun(self) -> None:
        self.assertTrue(await self.t.cache.changed(f"{self.queue}:begun", None, wait=60))


@needs_nodes
class Process(WithWorkers):
    async def test_sigterm_lets_a_job_finish(self) -> None:
        process = await self.start()
        await self.log(process, "started")
        await self.send("slow")
        await asyncio.wait_for(self.begun(), 30)
        process.send_signal(signal.SIGTERM)
        await self.log(process, "finishing")
        await self.t.queue(f"{self.queue}:go").send("on")
        lines = await self.log(process, "stopped")
        self.assertEqual([line["message"] for line in lines], ["done", "stopped"])
        self.assertEqual(await asyncio.wait_for(process.wait(), 30), 0)
        self.assertEqual(await self.t.cache.get(f"{self.queue}:done"), b"1")
        self.assertIsNone(await self.t.queue(self.queue).get())

    async def test_what_takes_longer_is_given_back(self) -> None:
        process = await self.start("--grace", "0.1")
        await self.send("stuck")
        await asyncio.wait_for(self.begun(), 30)
        process.send_signal(signal.SIGTERM)
        await self.log(process, "given back")
        self.assertEqual(await asyncio.wait_for(process.wait(), 30), 0)
        job = await self.t.queue(self.queue).get(wait=20)
        assert job
        self.assertEqual(job.attempt, 1)

    async def test_the_supervisor_knows_that_a_thread_has_timed_out_in_an_outage(self) -> None:
        queue = self.t.queue(self.queue)
        sent = await queue.send({"task": "wait", "args": [], "kwargs": {}})
        await self.start(program="tests.leaderless:t")
        self.assertEqual(await queue.result(sent, timeout=60), 2)

    async def crash_in_clean_up(self, *, is_outage_known: bool) -> None:
        queue = self.t.queue(self.queue)
        sent = await queue.send({"task": "crash", "args": [is_outage_known], "kwargs": {}})
        await self.start(program="tests.leaderless:t")
        self.assertEqual(await queue.result(sent, timeout=60), 2)

    async def test_an_outage_that_is_known_at_the_timeout_outlasts_a_crash(self) -> None:
        await self.crash_in_clean_up(is_outage_known=True)

    async def test_the_worker_looks_for_an_outage_during_the_clean_up(self) -> None:
        await self.crash_in_clean_up(is_outage_known=False)

    async def interrupt(self, how: signal.Signals) -> tuple[asyncio.subprocess.Process, int, trine.Sent]:
        """Signals a worker and its supervisor after page 2 of 5, and lets another one finish the job."""
        queue = self.t.queue(self.queue)
        await queue.declare(visibility_ms=2000)
        sent, first = await self.send("pages"), await self.start()
        lines = await self.log(first, "pausing")
        os.kill(lines[-1]["pid"], signal.SIGSTOP)
        first.send_signal(how)
        os.kill(lines[-1]["pid"], how)
        self.assertEqual((lines[-1]["job"], await queue.progress(sent)), (sent.id, 2))
        second = await self.start()
        self.assertEqual(await queue.result(sent), [3, 4, 5])
        self.assertEqual((await self.log(second, "done"))[-1]["attempt"], 2)
        # A write that the first one may have had on its way.
        late = wire.QueueReceipt(self.queue, wire.Receipt(sent.id, lines[-1]["token"]))
        with self.assertRaises(trine.StaleReceipt):
            await self.t.call(wire.Transact(late, write={"Add": wire.Add(f"{self.queue}:pages", 1)}))
        return first, lines[-1]["pid"], sent

    async def test_the_successor_of_a_killed_worker_goes_on_at_its_bookmark(self) -> None:
        await self.interrupt(signal.SIGKILL)
        self.assertEqual(await self.t.cache.get(f"{self.queue}:pages"), b"5")

    async def test_a_job_that_has_emitted_starts_a_new_attempt_after_its_process_has_died(self) -> None:
        process = await self.start()
        started = (await self.log(process, "started"))[-1]
        await self.send("slow")
        await asyncio.wait_for(self.begun(), 30)
        events = self.t.queue(self.queue).events(await self.send("narrate"))
        self.assertEqual((await asyncio.wait_for(anext(events), 60)).value, 1)
        os.kill(started["pid"], signal.SIGKILL)
        rest = [await asyncio.wait_for(anext(events), 60) for _ in range(3)]
        self.assertEqual([(event.kind, event.value) for event in rest], [("restart", None), ("value", 2), ("end", None)])

    async def test_a_frozen_worker_spoils_nothing_when_it_wakes(self) -> None:
        frozen, worker, sent = await self.interrupt(signal.SIGSTOP)
        os.kill(worker, signal.SIGCONT)
        frozen.send_signal(signal.SIGCONT)
        lines = await self.log(frozen, "lost")
        self.assertEqual([line["error"] for line in lines if line["message"] == "refused"], ["Lost", "Lost", "StaleReceipt"])
        self.assertEqual(await self.t.cache.get(f"{self.queue}:pages"), b"5")
        self.assertEqual(await self.t.queue(self.queue).result(sent), [3, 4, 5])

    async def metrics(self, port: int, *expected: str) -> None:
        """Waits until the metrics have these lines."""
        for _ in range(600):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /metrics HTTP/1.1\r\n\r\n")
            lines = (await reader.read()).decode().splitlines()
            writer.close()
            if all(f"trine_worker_{line}" in lines for line in expected):
                return
            await asyncio.sleep(0.05)
        self.fail(f"{expected} are not in {lines}")

    async def test_processes_are_replaced_counted_and_stopped(self) -> None:
        process = await self.start("--processes", "2", "--concurrency", "1", "--metrics", "127.0.0.1:0")
        port = (await self.log(process, "serving metrics"))[-1]["port"]
        await self.t.queue(f"{self.queue}:go").send("on")
        await self.send("slow")
        pid = (await self.log(process, "done"))[-1]["pid"]
        done = 'jobs_total{task="tests.program:slow",outcome="done"} 1'
        await self.metrics(port, done, "concurrency 2")
        os.kill(pid, signal.SIGKILL)
        await self.log(process, "replacing a process")
        await self.log(process, "started")
        for _ in range(2):
            await self.send("stuck")
        await self.metrics(port, done, "concurrency 2", "jobs_running 2", "restarts_total 1")
        for event in ("finishing", "given back"):
            process.send_signal(signal.SIGTERM)
            for _ in range(2):
                await self.log(process, event)
        self.assertEqual(await asyncio.wait_for(process.wait(), 30), 0)
        self.assertEqual(await self.t.queue(self.queue).size(), 2)

    async def test_a_start_that_hangs_ends_with_the_grace_period(self) -> None:
        for stage in ("import", "start"):
            with self.subTest(stage), mock.patch.dict(os.environ, TEST_HANG=stage):
                process = await self.start("--grace", "0", program="tests.hooks:t")
                await self.log(process, "hanging")
                process.send_signal(signal.SIGTERM)
                self.assertEqual(await asyncio.wait_for(process.wait(), 30), 0)

    async def test_a_process_is_recycled_although_its_stop_hook_hangs(self) -> None:
        sent = [await self.t.queue(self.queue).send({"task": "tests.program:due", "args": [1], "kwargs": {}}) for _ in range(2)]
        supervisor = Supervisor(["tests.hooks:t", "--max-jobs", "1", "--grace", "0", "--log-level", "error"], 1, 8, 0, reload=False)
        environment = mock.patch.dict(os.environ, TEST_HANG="stop", TEST_QUEUE=self.queue, PYTHONPATH=f"{PACKAGE / 'src'}{os.pathsep}{PACKAGE}")
        with environment, mock.patch("trine.worker.child.END_S", 0.1), self.assertLogs("trine.worker", "ERROR"):
            running = asyncio.create_task(supervisor.run())
            try:
                self.assertEqual([await self.t.queue(self.queue).result(one) for one in sent], ["2026-02-01"] * 2)
            finally:
                supervisor.stop()
                await running

    async def test_a_program_that_cannot_be_loaded_ends_all_processes(self) -> None:
        process = await self.start("--processes", "2", program="tests.gone:t")
        _, said = await asyncio.wait_for(process.communicate(), 30)
        self.assertEqual(process.returncode, 2)
        self.assertIn(b"No module named 'tests.gone'", said)

    async def test_a_changed_program_is_loaded_again_and_no_worker_outlives_its_supervisor(self) -> None:
        with tempfile.TemporaryDirectory() as folder:

            def write(name: str) -> None:
                Path(folder, "next").write_text(f"from tests.program import *\n@t.task(queue=QUEUE)\ndef {name}(): pass\n")
                Path(folder, "next").replace(Path(folder, "app.py"))

            write("one")
            process = await self.start("--reload", program="app:t", folder=Path(folder))
            self.assertIn("app:one", (await self.log(process, "started"))[-1]["tasks"])
            write("no name")
            self.assertIn("SyntaxError", (await self.log(process, "waiting for a change"))[-2]["error"])
            write("two")
            self.assertIn("app:two", (await self.log(process, "started"))[-1]["tasks"])
            process.kill()
            await self.log(process, "stopped")
