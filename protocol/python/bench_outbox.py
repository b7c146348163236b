#!/usr/bin/env python3
"""Measures the outbox beside procrastinate, on one Postgres with synchronous commit, in about three minutes.

    pip install '.[outbox]' procrastinate
    TRINE=PROGRAM python3 bench_outbox.py

The script starts Postgres and three nodes. Each transaction inserts an order and sends one task, through a plain connection of psycopg.
Each system has one worker process with eight slots, which runs during all turns. The systems take turns, each with a new database.

| figure | |
| --- | --- |
| sends | transactions a second from eight processes, while the worker runs |
| jobs | the same transactions over the time until their last job has started |
| delay | from just before COMMIT until the task starts, at a steady rate from one process |

Each figure is the median of the turns, and ± the largest distance of a turn from it. The exit code is 1 if Trine is behind in a figure.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg

import trine.outbox
import trine.sync
from tests.outbox.postgres import Postgres
from tests.own_nodes import OwnNodes

procrastinate = importlib.import_module("procrastinate")

HERE = Path(__file__).resolve().parent
CONNECTIONS = SLOTS = 8
PATIENCE_S = 300.0

t = trine.sync.connect()
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=os.environ.get("BENCH_URL", "")))
STARTS = os.open(os.environ.get("BENCH_STARTS", os.devnull), os.O_WRONLY | os.O_APPEND)


async def start(order: int) -> None:
    os.write(STARTS, b"%12d %18.6f\n" % (order, time.monotonic()))


# The length of a line that `start` writes, so that the size of the file counts the started jobs.
LINE_BYTES = 32
ours, theirs = t.task(name="start")(start), app.task(name="start")(start)
SEND: dict[str, Callable[[Any, int], object]] = {
    "trine": lambda connection, order: ours.options(via=connection).send(order),
    "procrastinate": lambda connection, order: theirs.configure(connection=connection).defer(order=order),
}


def write(system: str, url: str, begin: float, seconds: float, rate: float) -> dict[int, float]:
    """Commits `rate` orders a second, or for 0 as many as it can. Returns the time of each commit, by the id of its order."""
    commits: dict[int, float] = {}
    with psycopg.connect(url) as connection:
        time.sleep(max(0, begin - time.monotonic()))
        while time.monotonic() < begin + seconds:
            (order,) = connection.execute("INSERT INTO orders (item) VALUES ('tea') RETURNING id").fetchone() or (0,)
            SEND[system](connection, order)
            commits[order] = time.monotonic()
            connection.commit()
            if rate:
                time.sleep(max(0, begin + len(commits) / rate - time.monotonic()))
    return commits


def run(system: str, url: str, starts: Path, writers: int, seconds: float, rate: float) -> tuple[int, float, list[float]]:
    """Returns the number of transactions, the seconds until the last start, and the delays."""
    starts.write_bytes(b"")
    with multiprocessing.get_context("fork").Pool(writers) as pool:
        begin = time.monotonic() + 0.5
        commits = {order: at for part in pool.starmap(write, [(system, url, begin, seconds, rate)] * writers) for order, at in part.items()}
    while starts.stat().st_size < len(commits) * LINE_BYTES:
        if time.monotonic() > begin + PATIENCE_S:
            sys.exit(f"the jobs of {system} do not start")
        time.sleep(0.05)
    started = {int(order): float(at) for order, at in map(str.split, starts.read_text().splitlines())}
    return len(commits), max(started.values()) - begin, [started[order] - at for order, at in commits.items()]


def turn(system: str, postgres: Postgres, endpoints: str, starts: Path, asked: argparse.Namespace) -> dict[str, float]:
    schema = trine.outbox.SCHEMA if system == "trine" else app.schema_manager.get_schema()
    url = postgres.url(postgres.new_database(f"{schema}; CREATE TABLE orders (id serial PRIMARY KEY, item text)"))
    commands = {
        "trine": ["trine.worker", "bench_outbox:t", "--outbox", url, "--endpoints", endpoints],
        "procrastinate": ["procrastinate", "--app", "bench_outbox.app", "worker"],
    }
    # Neither worker logs a line for each job.
    command = [sys.executable, "-B", "-m", commands[system][0], "--log-level", "error", *commands[system][1:], "--concurrency", str(SLOTS)]
    figures = {}
    with subprocess.Popen(command, cwd=HERE, env=os.environ | {"BENCH_URL": url, "BENCH_STARTS": str(starts)}) as worker:
        try:
            run(system, url, starts, 1, 0.5, 100)  # until the worker is up
            for rate in asked.rates:
                percentiles = statistics.quantiles(run(system, url, starts, 1, asked.seconds, rate)[2], n=100)
                figures[f"delay at {rate}/s, median ms"] = 1000 * percentiles[49]
                figures[f"delay at {rate}/s, 99th ms"] = 1000 * percentiles[98]
            count, until_last_s, _ = run(system, url, starts, CONNECTIONS, asked.seconds, 0)
        finally:
            worker.terminate()
    return {"sends/s": count / asked.seconds, "jobs/s": count / until_last_s, **figures}


def with_spread(figures: Sequence[float]) -> str:
    median = statistics.median(figures)
    distance = max(abs(figure - median) for figure in figures)
    return f"{median:,.1f} ±{distance / median:.0%}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0, help="the length of each measurement")
    parser.add_argument("--rates", type=int, nargs="+", default=[50, 300], help="transactions a second for the delays")
    asked = parser.parse_args()
    figures: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as undo:
        folder = Path(undo.enter_context(tempfile.TemporaryDirectory()))
        undo.callback((postgres := Postgres("synchronous_commit=on", "fsync=on")).close)
        undo.callback((nodes := OwnNodes(folder)).kill)
        asyncio.run(nodes.start())
        (starts := folder / "starts").touch()
        for system in [*SEND] * asked.turns:
            for name, value in turn(system, postgres, nodes.endpoints, starts, asked).items():
                figures[name][system].append(value)
    print(f"{'':32}{'trine':>16}{'procrastinate ' + procrastinate.__version__:>24}")
    is_behind = False
    for name, of_systems in figures.items():
        own, other = of_systems.values()
        lead = statistics.median(own) - statistics.median(other)
        is_ahead = lead < 0 if name.startswith("delay") else lead > 0
        is_behind |= not is_ahead
        print(f"{name:32}{with_spread(own):>16}{with_spread(other):>24}  {'ahead' if is_ahead else 'behind'}")
    return int(is_behind)


if __name__ == "__main__":
    sys.exit(main())
