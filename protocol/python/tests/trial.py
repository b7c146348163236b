"""Runs many jobs, of which one in a hundred crashes, hangs, exits, forks or leaks, on worker processes that are redeployed twice.

    TRINE_ADDRESSES=HOST:PORT,... PYTHONPATH=src python3 -m tests.trial --jobs 20000

It holds if every good job is done, every bad one is dead with its own reason, and the workers still run. Each job has a single attempt,
so a good one that is blamed once is dead.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
import uuid
from collections import Counter
from pathlib import Path

import trine
from trine import wire

from .cluster import ADDRESSES, until
from .harmful import HARM, task_for

PACKAGE = Path(__file__).resolve().parents[1]
KINDS = ["segfault", "hang", "sys.exit", "fork", "leak", "killed", "os._exit"]
# The trial gives up if no job ends for this long.
STALL_S = 90.0


async def run(jobs: int, processes: int) -> list[str]:
    """Returns the shortfalls."""
    name, begun = f"trial-{uuid.uuid4().hex[:12]}", time.monotonic()
    bad = {number: KINDS[number // 100 % len(KINDS)] for number in range(50, jobs, 100)}
    calls = [(task_for(bad[number]), bad[number]) if number in bad else ("good", number) for number in range(jobs)]
    workers: list[asyncio.subprocess.Process] = []
    with tempfile.TemporaryDirectory() as folder:
        notes = Path(folder, "notes")
        notes.touch()
        environment = os.environ | {"TEST_QUEUE": name, "TEST_NOTES": str(notes), "PYTHONPATH": str(PACKAGE / "src")}

        async def deploy() -> None:
            command = ["-m", "trine.worker", "tests.harmful:t", "--processes", str(processes), "--max-memory", "70", "--grace", "2"]
            workers.append(await asyncio.create_subprocess_exec(sys.executable, *command, cwd=PACKAGE, env=environment, stderr=asyncio.subprocess.DEVNULL))
            # A supervisor that is still starting has no handler for SIGTERM.
            await until(lambda: f"supervisor {workers[-1].pid}\n" in notes.read_text())
            if len(workers) > 1:
                workers[-2].terminate()

        async with trine.connect(ADDRESSES, deadline=30) as t:
            queue = t.queue(name)
            sent = await queue.send_many(({"task": task, "args": [argument], "kwargs": {}} for task, argument in calls), max_deliveries=1)
            try:
                await deploy()
                left, changed = jobs, time.monotonic()
                while left and time.monotonic() < changed + STALL_S:
                    await asyncio.sleep(0.1)
                    line = (await t.call(wire.ShowQueue(name))).line
                    if left != (left := line.ready + line.delayed + line.in_flight):
                        changed = time.monotonic()
                    while len(workers) < 3 and left <= jobs * (3 - len(workers)) / 3:
                        await deploy()
                shortfalls = [f"{left} jobs are left"] if left else []
                # The last deployment still works.
                probe = await queue.send({"task": "good", "args": [jobs], "kwargs": {}})
                while f"good {jobs} " not in notes.read_text() and time.monotonic() < changed + STALL_S:
                    await asyncio.sleep(0.1)
            finally:
                if workers[-1].returncode is None:
                    workers[-1].terminate()
                codes = [await worker.wait() for worker in workers]
            dead = await reasons(t, name)
            await t.call(wire.Purge(name))
        lines = [words.split() for words in notes.read_text().splitlines()]
    done = Counter(int(words[1]) for words in lines if words[0] == "good")
    for number, message in enumerate([*sent, probe]):
        reason = dead.get(message.id)
        if number in bad and not (reason or "").startswith(HARM[bad[number]][1]):
            shortfalls.append(f"job {number}, {bad[number]}, has the reason {reason!r}")
        elif number not in bad and (reason is not None or not done[number]):
            shortfalls.append(f"the good job {number} ran {done[number]} times, and has the reason {reason!r}")
    repeated, started = sum(done.values()) - len(done), sum(words[0] == "start" for words in lines)
    print(f"{jobs} jobs in {time.monotonic() - begun:.0f} s: {len(dead)} dead, {repeated} good runs repeated, {started} processes started")
    return shortfalls + ([f"the supervisors ended with {codes}"] if any(codes) else [])


async def reasons(t: trine.Trine, queue: str) -> dict[int, str]:
    found: dict[int, str] = {}
    while messages := (await t.call(wire.Peek(queue, "Dead", max(found, default=0), wire.BATCH_MAX))).messages:
        found |= {message.id: message.dead.note if message.dead else "" for message in messages}
    return found


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--processes", type=int, default=4)
    asked = parser.parse_args()
    failed = asyncio.run(run(asked.jobs, asked.processes))
    print("\n".join(failed) or "holds")
    sys.exit(1 if failed else 0)
