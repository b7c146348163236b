#!/usr/bin/env python3
"""Measures steps a second beside DBOS, in about three minutes. It starts three nodes and a Postgres, all on the disk of TMPDIR.

    pip install . dbos
    TRINE=/path/to/trine python3 bench_steps.py

Both run the same workflow of ten empty steps in this process, as async and as synchronous functions. Each caller starts a workflow and
waits for its result. Both sync each step to disk: Trine on two of three nodes, and Postgres, with its default settings, on one server.
DBOS has its fastest way: a direct call, without a queue or polling, and a connection for each caller. Trine's job also passes its queue.
The systems take turns, and each figure is the median of its turns. The exit code is 1 if DBOS is ahead in a row.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import os
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from importlib.metadata import version
from pathlib import Path

import trine
import trine.sync
from tests.outbox.postgres import Postgres
from tests.own_nodes import OwnNodes
from trine.worker import Worker

STEPS = range(10)
KINDS = ("async", "sync")

Workflows = dict[str, Callable[[], Awaitable[int]]]
"""By kind. Each returns the sum of its steps."""


def echo(number: int) -> int:
    return number


async def echo_async(number: int) -> int:
    return number


async def of_trine(stack: AsyncExitStack, callers_max: int) -> Workflows:
    nodes = OwnNodes(Path(stack.enter_context(tempfile.TemporaryDirectory())))
    stack.callback(nodes.kill)
    await nodes.start()
    t = await stack.enter_async_context(trine.connect(nodes.endpoints, deadline=30))

    @t.task(keep=60)
    async def awaiting(job: trine.Job) -> int:
        return sum([await job.step(str(number), echo_async, number) for number in STEPS])

    @t.task(keep=60)
    def synchronous(job: trine.sync.Job) -> int:
        return sum(job.step(str(number), echo, number) for number in STEPS)

    async def call_awaiting() -> int:
        return await awaiting.result(await awaiting.send())

    async def call_sync() -> int:
        return await synchronous.result(await synchronous.send())

    worker = Worker(t, concurrency=callers_max)
    stack.push_async_callback(asyncio.wait, [asyncio.create_task(worker.run())])
    stack.callback(worker.stop)
    return {"async": call_awaiting, "sync": call_sync}


def of_dbos(stack: AsyncExitStack, callers_max: int) -> Workflows:
    postgres = Postgres("fsync=on", "synchronous_commit=on", f"max_connections={callers_max + 100}")
    stack.callback(postgres.close)
    # DBOS calls out only for its cloud, for Conductor and for OTLP. These variables and settings would switch them on.
    for name in [name for name in os.environ if name.startswith("DBOS")]:
        del os.environ[name]
    dbos = importlib.import_module("dbos").DBOS
    config = {"name": "bench", "system_database_url": postgres.url(), "sys_db_pool_size": callers_max + 20, "enable_otlp": False, "log_level": "ERROR"}
    dbos(config=config)
    step, step_async = dbos.step()(echo), dbos.step()(echo_async)

    async def awaiting() -> int:
        return sum([await step_async(number) for number in STEPS])

    def synchronous() -> int:
        return sum(step(number) for number in STEPS)

    call_awaiting, call_sync = dbos.workflow()(awaiting), dbos.workflow()(synchronous)
    dbos.launch()
    stack.callback(dbos.destroy)
    threads = stack.enter_context(ThreadPoolExecutor(callers_max))
    return {"async": call_awaiting, "sync": lambda: asyncio.wrap_future(threads.submit(call_sync))}


async def turn(workflow: Callable[[], Awaitable[int]], callers: int, seconds: float) -> float:
    """Returns the steps a second. The workflows that have begun in time are waited for, and count."""
    begun = time.perf_counter()

    async def repeat() -> int:
        count = 0
        while time.perf_counter() < begun + seconds:
            assert await workflow() == sum(STEPS)
            count += len(STEPS)
        return count

    return sum(await asyncio.gather(*(repeat() for _ in range(callers)))) / (time.perf_counter() - begun)


async def measure(callers: list[int], rounds: int, seconds: float) -> bool:
    rows = [(count, kind) for count in callers for kind in KINDS]
    rates: defaultdict[tuple[int, str, str], list[float]] = defaultdict(list)
    async with AsyncExitStack() as stack:
        systems = [("trine", await of_trine(stack, max(callers))), ("dbos", of_dbos(stack, max(callers)))]
        for _ in range(1 + rounds):
            for count, kind in rows:
                for name, workflows in systems:
                    rates[count, kind, name].append(await turn(workflows[kind], count, seconds))
            systems.reverse()
    print(f"Python {sys.version.split()[0]}, DBOS {version('dbos')}; steps a second, as median (least to most) of {rounds} turns of {seconds:g} s\n")
    print("| workflows at a time | functions | Trine | DBOS | times as many |\n" + "| --- " * 5 + "|")
    ratios = []
    for count, kind in rows:
        # The first round has warmed up.
        ours, theirs = (rates[count, kind, name][1:] for name in ("trine", "dbos"))
        ratios.append(statistics.median(ours) / statistics.median(theirs))
        cells = [f"{statistics.median(turns):,.0f} ({min(turns):,.0f} to {max(turns):,.0f})" for turns in (ours, theirs)]
        print(f"| {count} | {kind} | {cells[0]} | {cells[1]} | {ratios[-1]:.2f} |")
    return min(ratios) >= 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--callers", type=int, nargs="+", default=[1, 32], metavar="N", help="workflows at a time [default: 1 32]")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="turns of each system in each row [default: 3]")
    parser.add_argument("--seconds", type=float, default=5.0, help="the time of a turn [default: 5]")
    asked = parser.parse_args()
    sys.exit(0 if asyncio.run(measure(asked.callers, asked.rounds, asked.seconds)) else 1)
