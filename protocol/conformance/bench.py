"""Measures the empty tasks a second of each language's worker, on three nodes of the program that TRINE_BIN names.

The languages take turns. In a turn, one worker process starts, and then empties a queue that was filled while it was paused.
That is repeated until the worker has worked for `--seconds`.
With `--against`, the workers of another checkout take turns too, on the same nodes, each right before or after its counterpart.
With `--history`, the counterpart is the same worker on a queue that keeps no history.
Under `loadgen/slow_disk.c` and with `--concurrency 1`, the time for a job divided by the delay is its number of syncs in a row.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import time
from functools import partial
from pathlib import Path

from drivers import BUILDS, Launcher, build, drivers, run_in_temporary_folder
from nodes import HTTP, NATIVE, Cluster, body_of, cluster, until
from releases import before, build_from

BATCH = 250
# The time that a stopping worker gives its jobs.
GRACE_MS = 1000


async def empty_the_queue(nodes: Cluster, queue: str, task: str, jobs: int) -> float:
    """The seconds that the worker takes for so many jobs."""
    message = {"body": body_of(task, None)}
    await nodes.do("queue/set-flow", queue=queue, flow="paused")
    for sent in range(0, jobs, BATCH):
        assert (await nodes.do("queue/send-batch", queue=queue, messages=[message] * min(BATCH, jobs - sent)))["failed"] == 0
    await nodes.do("queue/set-flow", queue=queue, flow="open")
    began = time.monotonic()
    await until(lambda: nodes.do("queue/show", queue=queue), {"ready": 0, "in_flight": 0, "delayed": 0, "dead": 0}, pause_s_max=0.02)
    return time.monotonic() - began


def only_a_follower(nodes: Cluster) -> dict[str, str]:
    """How a driver finds one node that is not the first."""
    host = next(host for host in nodes.hosts if host != nodes.first)
    return {"TRINE_URLS": f"http://{host}:{HTTP}", "TRINE_ENDPOINTS": f"{host}:{NATIVE}"}


async def turn(nodes: Cluster, launcher: Launcher, program: str, queue: str, options: argparse.Namespace) -> float:
    """Starts one worker, and returns its jobs a second."""
    await nodes.do("queue/declare", queue=queue)
    if options.history and program not in BUILDS:
        await nodes.do("job/set-retention", queue=queue, keep_ms=0)
    nodes.first = await nodes.leader()
    environment = only_a_follower(nodes) if options.follower else nodes.environment()
    task = "echo" if options.results else "empty"
    worker = await launcher.start(program, queue, environment, "worker", queue, options.concurrency, GRACE_MS)
    await empty_the_queue(nodes, queue, task, options.jobs // 10)  # The start and the warming up do not count.
    jobs, seconds = 0, 0.0
    while not jobs or seconds < options.seconds:
        seconds += await empty_the_queue(nodes, queue, task, options.jobs)
        jobs += options.jobs
    worker.signal(signal.SIGTERM)
    assert await worker.exit_code() == 0, f"{worker.log} has failed"
    return jobs / seconds


def report(languages: list[str], rates: dict[str, list[float]]) -> None:
    for language in languages:
        for program in (language, before(language)):
            if each := rates.get(program):
                print(f"{program:20}{statistics.median(each):8.1f}   {' '.join(f'{rate:.1f}' for rate in each)}")
        if earlier := rates.get(before(language)):
            # The two turns of a round are next to each other in time, so their ratio varies less than the rates do.
            ratios = [now / then for now, then in zip(rates[language], earlier)]
            print(f"{'  ratio':20}{statistics.median(ratios):8.2f}   {' '.join(f'{ratio:.2f}' for ratio in ratios)}")


async def main(options: argparse.Namespace, folder: Path) -> bool:
    languages = options.language or list(BUILDS)
    # A "fast" build leaves out checks such as a race detector.
    programs = await build(languages, folder, "fast")
    if options.against:
        programs |= await build_from(options.against, languages, folder / "before")
    if options.history:
        programs |= {before(language): programs[language] for language in languages}
    rates: dict[str, list[float]] = {program: [] for program in programs}
    # A native client would go to the leader. Proxied nodes announce the addresses of their proxies, and none runs here.
    async with cluster(folder / "nodes", is_proxied=options.follower) as nodes, drivers(programs, folder) as launcher:
        for number in range(options.rounds):
            # The order of the languages, and that within a pair, change with each round, so that none is always first.
            first = number % len(languages)
            for language in languages[first:] + languages[:first]:
                pair = [program for program in (language, before(language)) if program in programs]
                for program in reversed(pair) if number % 2 else pair:
                    rates[program].append(await turn(nodes, launcher, program, f"{program}-{number}", options))
    tasks = "tasks with a result" if options.results else "empty tasks"
    path = " through a follower" if options.follower else ""
    print(f"{tasks} a second{path}, {options.concurrency} at a time: the median, and each round")
    report(languages, rates)
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=20_000, help="in the queue at a time")
    parser.add_argument("--seconds", type=float, default=5, help="the least time of a turn")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--concurrency", type=int, default=32)
    parser.add_argument("--language", action="append", choices=BUILDS, help="only this language; may be repeated")
    parser.add_argument("--results", action="store_true", help="each job stores a result")
    parser.add_argument("--follower", action="store_true", help="the worker can reach only a node that does not lead")
    counterpart = parser.add_mutually_exclusive_group()
    counterpart.add_argument("--history", action="store_true", help="also measure each worker without a history")
    counterpart.add_argument("--against", type=Path, metavar="CHECKOUT", help="also measure the workers of this checkout, such as a release")
    run_in_temporary_folder(partial(main, parser.parse_args()))
