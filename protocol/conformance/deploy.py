"""Runs 1,000 jobs in each language beside one that crashes its process and one that hangs, through a rolling deploy that adds a task.

Only those two may die, each with its own cause. The nodes are those of the program that TRINE_BIN names. Queues and workers have their
default settings, so the job that crashes takes five to ten minutes to use up its attempts. The languages wait for that side by side.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import signal
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

from drivers import BUILDS, DEFAULT, Driver, Launcher, build, drivers, run_in_temporary_folder
from nodes import Cluster, cluster, until

WORKERS = 3
JOBS = 1000
# So many of the jobs belong to the task that the deploy adds. They have one attempt.
ADDED_JOBS = 50
# The other jobs come in waves that overlap, for as long as most of the crashes go on. So each crash can hit some.
WAVE_JOBS = 10
WAVE_S = 2.5
HEALTHY_ACTS = [{"do": "pause", "ms": 3000}]
# The deploy begins after the first crashes, and is slow enough for old and new workers to meet the next ones.
DEPLOY_AFTER_S = 45
DEPLOY_STEP_S = 15
# The longest that the default back-off can take for ten attempts is 511 s.
END_WITHIN_S = 900
# The task of each bad job, its acts, and what the reason of its death has to contain.
BAD_JOBS: dict[str, tuple[str, list[dict[str, Any]], str]] = {
    "crashing": ("play", [{"do": "pause", "ms": 500}, {"do": "crash"}], "WorkerLost|ProcessDied"),
    "hanging": ("timed", [{"do": "hang"}], "(?i)timeout"),
}


class Deploy:
    """The workers and the jobs of one language, whose name is also that of their queue."""

    def __init__(self, nodes: Cluster, launcher: Launcher, language: str, sender: Driver) -> None:
        self._nodes = nodes
        self._launcher = launcher
        self._language = language
        self._sender = sender
        self._workers: list[Driver] = []
        # The id of each job, by its label.
        self._ids: dict[str, int] = {}

    async def run(self) -> None:
        old_workers = [await self._start_worker(release=1) for _ in range(WORKERS)]
        await asyncio.gather(self._send_waves(), self._roll_out(old_workers))
        show = partial(self._nodes.do, "queue/show", queue=self._language)
        await until(show, {"ready": 0, "in_flight": 0, "delayed": 0}, pause_s_max=2, patience_s=END_WITHIN_S)

    async def _start_worker(self, release: int) -> Driver:
        name = f"{self._language}-worker{len(self._workers) + 1}"
        environment = self._nodes.environment() | {"DRIVER_RELEASE": str(release)}
        worker = await self._launcher.start(self._language, name, environment, "worker", self._language, DEFAULT, DEFAULT, restart=True)
        self._workers.append(worker)
        return worker

    async def _send(self, label: str, task: str, acts: list[dict[str, Any]]) -> None:
        sent = await self._sender.ask("send", queue=self._language, task=task, arg={"label": label, "acts": acts})
        assert "id" in sent, f"{self._language} cannot send the job {label}: {sent}"
        self._ids[label] = sent["id"]

    async def _send_waves(self) -> None:
        for first in range(0, JOBS - ADDED_JOBS, WAVE_JOBS):
            sends = [self._send(f"healthy {number}", "play", HEALTHY_ACTS) for number in range(first, first + WAVE_JOBS)]
            if first == 0:
                # The bad jobs are amid a wave, so that they start beside others.
                sends[2:2] = [self._send(label, task, acts) for label, (task, acts, _) in BAD_JOBS.items()]
            await asyncio.gather(*sends)
            await asyncio.sleep(WAVE_S)

    async def _roll_out(self, old_workers: list[Driver]) -> None:
        """Deploys in the worst order: the new task is sent while no worker knows it."""
        await asyncio.sleep(DEPLOY_AFTER_S)
        await asyncio.gather(*(self._send(f"added {number}", "added", []) for number in range(ADDED_JOBS)))

        async def has_met_an_old_worker() -> bool:
            job = await self._state("added 0")
            return job["state"] == "dead" or "unknown task" in job["summary"]

        await until(has_met_an_old_worker, True)
        for old in old_workers:
            await self._start_worker(release=2)
            old.signal(signal.SIGTERM)
            # Any exit code will do, because the bad job may crash a worker that drains.
            await old.exit_code()
            await asyncio.sleep(DEPLOY_STEP_S)

    async def _state(self, label: str) -> Any:
        return await self._nodes.do("queue/state", queue=self._language, job={"id": self._ids[label]})

    async def judge(self) -> bool:
        """Prints how the jobs have ended, and tells whether that is right."""
        jobs = {label: await self._state(label) for label in self._ids}
        states = Counter(job["state"] for job in jobs.values())
        deaths = {label: job["message"]["dead"] for label, job in jobs.items() if job["state"] == "dead"}
        causes = {label: death.get("note") or death["reason"] for label, death in deaths.items()}
        starts = Counter(event["label"] for worker in self._workers for event in worker.events if event["event"] == "started")
        restarted = sum(count > 1 for label, count in starts.items() if label not in BAD_JOBS)

        print(f"{self._language}: {states['done']} done, {states['dead']} dead; {starts['crashing']} crashes; {restarted} healthy jobs ran again")
        for label, cause in causes.items():
            print(f"  {label}: {cause}")

        faults = []
        if states["done"] != JOBS:
            faults.append(f"{JOBS} jobs should be done, but the states are {dict(states)}")
        for label, (_, _, expected) in BAD_JOBS.items():
            if not re.search(expected, causes.get(label, "")):
                faults.append(f"the {label} job should be dead with {expected}")
        if not restarted:
            faults.append("no crash has hit a healthy job, so this run shows nothing")
        for fault in faults:
            print(f"  FAILED: {fault}")
        return not faults


async def passes(nodes: Cluster, launcher: Launcher, language: str) -> bool:
    # The sender is of the new release from the start, but sends the new task only when the deploy begins.
    sender = await launcher.start(language, f"{language}-client", nodes.environment() | {"DRIVER_RELEASE": "2"}, "client")
    deploy = Deploy(nodes, launcher, language, sender)
    try:
        await deploy.run()
    except AssertionError as error:
        # The other languages go on.
        print(f"{language}: FAILED: {error}")
        return False
    return await deploy.judge()


async def main(options: argparse.Namespace, folder: Path) -> bool:
    languages = options.language or list(BUILDS)
    programs = await build(languages, folder)
    began = time.monotonic()
    async with cluster(folder / "nodes") as nodes, drivers(programs, folder) as launcher:
        passed = await asyncio.gather(*(passes(nodes, launcher, language) for language in languages))
    print(f"{sum(passed)} of {len(passed)} languages passed in {time.monotonic() - began:.0f} s")
    return all(passed)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--language", action="append", choices=BUILDS, help="only this language; may be repeated")
    run_in_temporary_folder(partial(main, parser.parse_args()))
