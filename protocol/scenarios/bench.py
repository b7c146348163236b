"""Measures the empty tasks a second of each language's worker, on three nodes of the program that TRINE_BIN names.

The languages take turns. In a turn, one worker process starts, and then empties a queue that was filled while it was paused.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import time
from functools import partial
from pathlib import Path

from drivers import BUILDS, Drivers, build, drivers, in_a_folder
from nodes import Cluster, body_of, cluster, until

BATCH = 250
EMPTY = {"body": body_of("empty", None)}


async def empty_the_queue(nodes: Cluster, queue: str, jobs: int) -> float:
    """The seconds that the worker takes for so many jobs."""
    await nodes.do("queue/set-flow", queue=queue, flow="paused")
    for sent in range(0, jobs, BATCH):
        assert (await nodes.do("queue/send-batch", queue=queue, messages=[EMPTY] * min(BATCH, jobs - sent)))["failed"] == 0
    await nodes.do("queue/set-flow", queue=queue, flow="open")
    began = time.monotonic()
    await until(lambda: nodes.do("queue/show", queue=queue), {"ready": 0, "in_flight": 0, "delayed": 0, "dead": 0})
    return time.monotonic() - began


async def turn(nodes: Cluster, cast: Drivers, language: str, queue: str, asked: argparse.Namespace) -> float:
    await nodes.do("queue/declare", queue=queue)
    nodes.first = await nodes.leader()
    worker = await cast.start(language, queue, nodes.environment(), "worker", queue, asked.concurrency, 1000)
    await empty_the_queue(nodes, queue, asked.jobs // 10)  # The start and the warming up do not count.
    seconds = await empty_the_queue(nodes, queue, asked.jobs)
    worker.signal(signal.SIGTERM)
    assert await worker.exit_code() == 0, f"{worker.log} has failed"
    return float(asked.jobs / seconds)


async def main(asked: argparse.Namespace, folder: Path) -> bool:
    languages = asked.language or list(BUILDS)
    rates: dict[str, list[float]] = {language: [] for language in languages}
    programs = await build(languages, folder, "fast")
    async with cluster(folder / "nodes") as nodes, drivers(programs, folder) as cast:
        for number in range(asked.rounds):
            first = number % len(languages)
            for language in languages[first:] + languages[:first]:
                rates[language].append(await turn(nodes, cast, language, f"{language}-{number}", asked))
    print(f"empty tasks a second, {asked.concurrency} at a time: the median, and each round of {asked.jobs} jobs")
    for language, each in rates.items():
        print(f"{language:12}{statistics.median(each):8.0f}   {' '.join(f'{rate:.0f}' for rate in each)}")
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000, help="in each turn")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--concurrency", type=int, default=32)
    parser.add_argument("--language", action="append", choices=BUILDS, help="only this language; may be repeated")
    in_a_folder(partial(main, parser.parse_args()))
