#!/usr/bin/env python3
"""Measures how time and memory grow if one thing is ten times as large, and prints a table.

    PYTHONPATH=protocol/python/src python3 loadgen/growth.py [--only keys] target/release/trine target/release/trine-loadgen

Each row has a new cluster. It is filled if the row is about state, takes load three times, and is stopped and started again.
A figure of the load is the median, and after ± the largest distance of a run from it.
CPU time is that of all nodes together, and memory is the peak of the largest node. Linux only.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import trine
from trine import wire

RUNS = 3
SECONDS = 5
READY_WITHIN_S = 120
BATCH = 250


async def write_keys(cluster: trine.Trine, numbers: range) -> None:
    await cluster.cache.set_many({f"growth:{number}": b"x" * 100 for number in numbers})


async def hold_locks(cluster: trine.Trine, numbers: range) -> None:
    for number in numbers:
        await cluster.call(wire.Acquire(lock=f"growth-{number}", client="growth", lease_ms=600_000))


@dataclass(frozen=True)
class Row:
    """One measurement. `load` has the arguments of trine-loadgen, and `fill` stores `count` things before that."""

    name: str
    load: str = "mixed --clients 32"
    nodes: int = 3
    groups: int = 3
    count: int = 0
    fill: Callable[[trine.Trine, range], Awaitable[None]] | None = None


ROWS = [
    Row("nothing"),
    *(Row(f"{count:,} keys", count=count, fill=write_keys) for count in (100_000, 1_000_000, 10_000_000)),
    *(Row(f"{count:,} held locks", count=count, fill=hold_locks) for count in (10_000, 100_000)),
    *(Row(f"{count:,} connections", f"mixed --clients {count} --names 1000") for count in (1_000, 10_000)),
    *(Row(f"{count} groups", groups=count) for count in (6, 64)),
    Row("5 nodes", nodes=5),
    *(Row(f"values of {size // 1024:,} KiB", f"mixed --clients 32 --value-bytes {size}") for size in (6_144, 65_536, 1_048_576)),
]


@dataclass(frozen=True)
class Nodes:
    """A running cluster. `processes` has the folder of each node in /proc."""

    endpoints: str
    processes: list[Path]
    start_s: float

    def cpu_us(self) -> float:
        ticks = 0
        for process in self.processes:
            # The fields after the program's name, as proc(5) lists them.
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            user_ticks, system_ticks = fields[11:13]
            ticks += int(user_ticks) + int(system_ticks)
        return ticks / os.sysconf("SC_CLK_TCK") * 1e6

    def peak_mib(self) -> int:
        return max(int((process / "status").read_text().split("VmHWM:")[1].split()[0]) for process in self.processes) // 1024


@contextmanager
def running(binary: str, folder: str, offset: int, row: Row) -> Iterator[Nodes]:
    flags = f"--port-offset {offset} --nodes {row.nodes} --groups {row.groups} --log error --no-restart"
    endpoints = [f"127.0.0.1:{4101 + offset + node}" for node in range(row.nodes)]
    begun = time.monotonic()
    with subprocess.Popen([binary, "up", "--data-dir", folder, *flags.split()], stdout=subprocess.DEVNULL) as up:
        try:
            for endpoint in endpoints:
                while subprocess.run([binary, "health", "--endpoints", endpoint], capture_output=True, check=False).returncode != 0:
                    if up.poll() is not None or time.monotonic() - begun > READY_WITHIN_S:
                        raise SystemExit(f"{endpoint} did not become ready")
                    time.sleep(0.05)
            children = [child for task in Path(f"/proc/{up.pid}/task").iterdir() for child in (task / "children").read_text().split()]
            yield Nodes(",".join(endpoints), [Path("/proc", child) for child in children], time.monotonic() - begun)
        finally:
            up.terminate()


async def fill(endpoints: str, row: Row) -> None:
    batches = (range(first, first + BATCH) for first in range(0, row.count, BATCH))

    async def work(cluster: trine.Trine) -> None:
        for batch in batches:
            if row.fill is not None:
                await row.fill(cluster, batch)

    async with trine.connect(endpoints, deadline=30) as cluster:
        await asyncio.gather(*(work(cluster) for _ in range(32)))


@dataclass(frozen=True)
class Run:
    """The figures of one period of load. `cpu_us` is for one request."""

    per_second: float
    cpu_us: float
    errors: int


def run_load(loadgen: str, nodes: Nodes, row: Row) -> Run:
    command = [loadgen, *row.load.split(), "--endpoints", nodes.endpoints, "--duration", str(SECONDS), "--json", "--quiet"]
    before_us = nodes.cpu_us()
    operations = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)["operations"].values()
    return Run(
        per_second=sum(operation["rate_per_second"] for operation in operations),
        cpu_us=(nodes.cpu_us() - before_us) / sum(operation["count"] for operation in operations),
        errors=sum(operation["failed"] + operation["unknown"] for operation in operations),
    )


def with_spread(figures: list[float]) -> str:
    median = statistics.median(figures)
    distance = max(abs(figure - median) for figure in figures)
    return f"{median:,.0f} ±{distance / median:.0%}"


def measure(binary: str, loadgen: str, offset: int, row: Row) -> list[str]:
    with tempfile.TemporaryDirectory() as folder:
        with running(binary, folder, offset, row) as nodes:
            empty_us = nodes.cpu_us()
            asyncio.run(fill(nodes.endpoints, row))
            fill_us = nodes.cpu_us() - empty_us
            runs = [run_load(loadgen, nodes, row) for _ in range(RUNS)]
            cells = [
                f"{fill_us / row.count:,.0f}" if row.count else "",
                with_spread([run.per_second for run in runs]),
                with_spread([run.cpu_us for run in runs]),
                f"{sum(run.errors for run in runs):,}",
                f"{nodes.peak_mib():,}",
            ]
        with running(binary, folder, offset, row) as nodes:
            return [row.name, *cells, f"{nodes.start_s:.1f}", f"{nodes.peak_mib():,}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine")
    parser.add_argument("loadgen")
    parser.add_argument("--only", default="", help="only rows with this in their name")
    parser.add_argument("--port-offset", type=int, default=300)
    arguments = parser.parse_args()
    print("| with | µs to store one | requests/s | µs a request | failed | MiB | restart, s | MiB after it |")
    print("| --- " * 8 + "|")
    for row in ROWS:
        if arguments.only in row.name:
            print("|", " | ".join(measure(arguments.trine, arguments.loadgen, arguments.port_offset, row)), "|", flush=True)


if __name__ == "__main__":
    main()
