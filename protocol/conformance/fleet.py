"""Measures what lost workers cost healthy jobs, on a node of the program that TRINE_BIN names.

Four workers with default settings empty a backlog of exports, and serve a steady stream of mails from a second queue. Every 20 seconds, six
times in all, one of them is killed and started again. The jobs only wait, so the fleets of all languages and releases run at the same time.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import signal
import statistics
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from drivers import BUILDS, DEFAULT, Driver, Launcher, build, drivers, run_in_temporary_folder
from nodes import Cluster, body_of, cluster, until
from releases import before, build_from

WORKERS = 4
KILLS = 6
KILL_EVERY_S = 20
# The default concurrency of each language, by which its backlog is sized.
SLOTS = {"python": 8, "typescript": 8, "go": 100, "rust": 100}
# The time that the backlog takes without kills. The jobs of the last kill return at about its end.
WORK_S = 150
# A job returns at most 30 s after a kill, so only one of over 10 s can still run at the kill after the next.
EXPORT_MS = (6_000, 18_000)
MAILS_PER_S = 2
BATCH = 250
GIVE_UP_S = 260
# The goals, as ratios to the other release.
TIME_RATIO_MAX = 1.25
MAIL_RATIO_MIN = 0.95


@dataclass
class Start:
    """When and where a job has begun to run."""

    at: float
    worker: Driver


@dataclass
class Result:
    seconds: float
    exports: int
    unfinished: int
    reruns: int
    hit_twice: int
    mails_per_s: float
    mail_waits_s: list[float]


class Fleet:
    """The workers and the jobs of one program."""

    def __init__(self, nodes: Cluster, launcher: Launcher, program: str, slots: int) -> None:
        self._nodes = nodes
        self._launcher = launcher
        self._program = program
        self._exports = f"{program}-exports"
        self._mails = f"{program}-mails"
        self._workers: list[Driver] = []
        count = round(WORKERS * slots * WORK_S * 1000 / statistics.mean(EXPORT_MS))
        lengths = random.Random(0)
        # Each of these is by the labels of the jobs.
        self._export_ms = {f"export {number}": lengths.randint(*EXPORT_MS) for number in range(count)}
        self._mail_sent_at: dict[str, float] = {}
        self._starts: dict[str, list[Start]] = {}

    async def prepare(self) -> None:
        await self._nodes.do("queue/declare", queue=self._exports)
        await self._nodes.do("queue/set-flow", queue=self._exports, flow="paused")
        scripts = [{"label": label, "acts": [{"do": "pause", "ms": ms}]} for label, ms in self._export_ms.items()]
        for first in range(0, len(scripts), BATCH):
            messages = [{"body": body_of("play", script)} for script in scripts[first : first + BATCH]]
            assert (await self._nodes.do("queue/send-batch", queue=self._exports, messages=messages))["failed"] == 0
        self._workers = [await self._start_worker() for _ in range(WORKERS)]
        # The start of the workers does not count.
        await self._nodes.do("queue/send", queue=self._mails, body=body_of("empty", None))
        await until(partial(self._nodes.do, "queue/show", queue=self._mails), {"ready": 0, "in_flight": 0})

    async def run(self) -> Result:
        await self._nodes.do("queue/set-flow", queue=self._exports, flow="open")
        began = time.monotonic()
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(work) for work in (self._note_starts(), self._send_mails(began), self._kill_workers(began))]
            unfinished = await self._await_exports(began)
            for task in tasks:
                task.cancel()
        return self._result(began, unfinished)

    async def _start_worker(self) -> Driver:
        queues = f"{self._exports},{self._mails}"
        return await self._launcher.start(self._program, self._program, self._nodes.environment(), "worker", queues, DEFAULT, DEFAULT)

    async def _note_starts(self) -> None:
        while True:
            for worker in self._workers:
                for event in worker.events:
                    self._starts.setdefault(event["label"], []).append(Start(time.monotonic(), worker))
                worker.events.clear()
            await asyncio.sleep(0.02)

    async def _send_mails(self, began: float) -> None:
        for number in range(GIVE_UP_S * MAILS_PER_S):
            await asyncio.sleep(began + number / MAILS_PER_S - time.monotonic())
            label = f"mail {number}"
            self._mail_sent_at[label] = time.monotonic()
            await self._nodes.do("queue/send", queue=self._mails, body=body_of("play", {"label": label, "acts": []}))

    async def _kill_workers(self, began: float) -> None:
        for number in range(1, KILLS + 1):
            await asyncio.sleep(began + number * KILL_EVERY_S - time.monotonic())
            victim = self._choose_victim()
            victim.signal(signal.SIGKILL)
            self._workers.append(await self._start_worker())
            self._workers.remove(victim)

    def _choose_victim(self) -> Driver:
        """The worker that runs the most exports for the second time, which makes them suspects, or else the oldest one."""
        second_runs: Counter[Driver] = Counter()
        for label, ms in self._export_ms.items():
            starts = self._starts.get(label, [])
            if len(starts) == 2 and time.monotonic() < starts[1].at + ms / 1000:
                second_runs[starts[1].worker] += 1
        return max(self._workers, key=lambda worker: second_runs[worker])

    async def _await_exports(self, began: float) -> int:
        """How many are dead, or are left when the time is up."""
        while True:
            shown = await self._nodes.do("queue/show", queue=self._exports)
            left = shown["ready"] + shown["in_flight"] + shown["delayed"]
            if left == 0 or time.monotonic() > began + GIVE_UP_S:
                return int(left + shown["dead"])
            await asyncio.sleep(0.5)

    def _result(self, began: float, unfinished: int) -> Result:
        ended = time.monotonic()
        runs = [len(starts) for label, starts in self._starts.items() if label in self._export_ms]
        mail_starts = {label: starts[0].at for label, starts in self._starts.items() if label in self._mail_sent_at}
        # Later on, idle workers would catch up, and hide a stall.
        mails_under_load = sum(at < began + WORK_S for at in mail_starts.values())
        return Result(
            seconds=ended - began,
            exports=len(self._export_ms),
            unfinished=unfinished,
            reruns=sum(runs) - len(runs),
            hit_twice=sum(count > 2 for count in runs),
            mails_per_s=mails_under_load / WORK_S,
            mail_waits_s=[mail_starts.get(label, ended) - sent for label, sent in self._mail_sent_at.items()],
        )


def report(results: dict[str, Result]) -> None:
    print(f"{'':18} seconds exports unfinished reruns hit twice mails/s  their wait in s: median, 95%, longest")
    for program, result in sorted(results.items()):
        exports = f"{result.seconds:7.0f} {result.exports:7} {result.unfinished:10} {result.reruns:6} {result.hit_twice:9}"
        waits = result.mail_waits_s
        spread = f"{statistics.median(waits):.2f}, {statistics.quantiles(waits, n=20)[-1]:.2f}, {max(waits):.2f}"
        print(f"{program:18} {exports} {result.mails_per_s:7.2f}  {spread}")


def judge(language: str, results: dict[str, Result]) -> bool:
    """Prints how a language compares with the other release, and tells whether it meets the goals."""
    result = results[language]
    faults = []
    if result.unfinished:
        faults.append(f"{result.unfinished} exports are not done")
    if not result.hit_twice:
        faults.append("no job was hit twice, so this run shows nothing")
    counterpart = before(counterpart_of(language))
    if other := results.get(counterpart):
        time_ratio = result.seconds / other.seconds
        mail_ratio = result.mails_per_s / other.mails_per_s
        print(f"{language} against {counterpart}: {time_ratio:.2f} times the time, {mail_ratio:.2f} times the rate of mails")
        if time_ratio > TIME_RATIO_MAX or mail_ratio < MAIL_RATIO_MIN:
            faults.append(f"the goal is at most {TIME_RATIO_MAX} times the time, and at least {MAIL_RATIO_MIN} times the rate")
    for fault in faults:
        print(f"{language}: FAILED: {fault}")
    return not faults


def counterpart_of(language: str) -> str:
    """Not every release has a Rust worker, and Go's has the same defaults."""
    return "go" if language == "rust" else language


async def main(options: argparse.Namespace, folder: Path) -> bool:
    languages = options.language or list(BUILDS)
    counterparts = sorted({counterpart_of(language) for language in languages})
    # Jobs that only wait are not worth the minutes of an optimised Rust build.
    programs = await build(set(languages) - {"rust"}, folder, "fast")
    programs |= await build(set(languages) & {"rust"}, folder)
    if options.against:
        programs |= await build_from(options.against[0], counterparts, folder / "before")
    # Each request takes a thread, and a slow node must not hold up the fleets of the other one.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2 * len(programs)))
    async with AsyncExitStack() as stack, drivers(programs, folder) as launcher:
        nodes = await stack.enter_async_context(cluster(folder / "nodes", size=1))
        fleets = {language: Fleet(nodes, launcher, language, SLOTS[language]) for language in languages}
        if options.against:
            old_nodes = await stack.enter_async_context(cluster(folder / "nodes-before", size=1, program=options.against[1]))
            fleets |= {before(language): Fleet(old_nodes, launcher, before(language), SLOTS[language]) for language in counterparts}
        await asyncio.gather(*(fleet.prepare() for fleet in fleets.values()))
        results = dict(zip(fleets, await asyncio.gather(*(fleet.run() for fleet in fleets.values()))))
    report(results)
    verdicts = [judge(language, results) for language in languages]
    return all(verdicts)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--language", action="append", choices=BUILDS, help="only this language; may be repeated")
    parser.add_argument("--against", type=Path, nargs=2, metavar=("CHECKOUT", "PROGRAM"), help="compare with this release's workers and node")
    run_in_temporary_folder(partial(main, parser.parse_args()))
