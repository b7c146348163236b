#!/usr/bin/env python3
"""Times what users call, in each language and interface, beside a peer and beside an earlier build. loadgen/README.md explains the table."""

from __future__ import annotations

import argparse
import itertools
import json
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from pathlib import Path

from builds import ROOT, Build, plain_environment
from drivers import Driver
from processes import Failed, Missing, Place
from report import Table
from rows import ROWS, Row, Side
from servers import Redis, Server
from turns import Contender, Turn

from commands import Command

BASELINE_PORT_OFFSET = 10
# A side warms up for so many turns. V8 compiles a function only after many calls, so it gets longer for an operation that is new to it.
WARM_UP_TURNS, V8_WARM_UP_TURNS = 0.5, 3


class Bench:
    """The servers and drivers of a run. In a row, each has a role: `own`, `baseline` or `peer`."""

    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self._options = options
        self._numbers = itertools.count()
        self._drivers: dict[tuple[str, str], Driver] = {}
        self._compiled_by_v8: set[tuple[str, str]] = set()
        self.has_failed = False
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="interfaces-")))
        self._redis = Redis(Place(folder, plain_environment()), options.port_offset)
        stack.callback(self._redis.stop)
        sources = {"own": (options.binaries, ROOT, options.port_offset)}
        if options.baseline:
            binaries, checkout = options.baseline
            sources["baseline"] = (binaries, checkout, options.port_offset + BASELINE_PORT_OFFSET)
        self._builds: dict[str, Build] = {}
        for role, source in sources.items():
            self._builds[role] = Build(folder / role, *source, Redis.variables(options.port_offset))
            stack.callback(self._builds[role].nodes.stop)
        stack.callback(self._stop_drivers)
        for build in self._builds.values():
            build.nodes.measure_idle_share()

    def _stop_drivers(self) -> None:
        while self._drivers:
            self._drivers.popitem()[1].stop()

    def _open(self, role: str, side: Side, stack: ExitStack) -> Contender:
        build = self._builds.get(role, self._builds["own"])
        server: Server = self._redis if side.is_on_redis else build.nodes
        name = f"{build.tag}row-{next(self._numbers)}-"
        client: Driver | Command
        if side.driver == "cli":
            # Some commands start new nodes, to which the drivers would keep trying to connect.
            self._stop_drivers()
            client = Command(build, self._redis, side, name)
        else:
            key = side.driver, role
            if key not in self._drivers or self._drivers[key].has_ended:
                self._drivers[key] = Driver(build, side.driver, role)
            client = self._drivers[key]
            client.open(side, name)
        stack.callback(server.forget, name)
        stack.callback(client.close)
        return Contender(side, client, server)

    def _warm_up_seconds(self, role: str, side: Side) -> float:
        turns = WARM_UP_TURNS
        if side.driver == "ts" and (role, side.op) not in self._compiled_by_v8:
            self._compiled_by_v8.add((role, side.op))
            turns = V8_WARM_UP_TURNS
        return float(turns * self._options.seconds)

    @contextmanager
    def _reporting(self, row: Row, role: str, turns: dict[str, list[Turn]]) -> Iterator[None]:
        """Drops the turns of a side that cannot be measured. That is no failure in a baseline, which may be older than the row."""
        try:
            yield
        except (Failed, Missing) as error:
            turns.pop(role, None)
            self.has_failed |= isinstance(error, Failed) and role != "baseline"
            print(f"{row.name} ({role}): {str(error).strip()}", file=sys.stderr)

    def measure(self, row: Row) -> dict[str, list[Turn]]:
        sides = dict.fromkeys(self._builds, row.own) | {"peer": row.peer}
        contenders: dict[str, Contender] = {}
        turns: dict[str, list[Turn]] = {}
        with ExitStack() as stack:
            for role, side in sides.items():
                with self._reporting(row, role, turns):
                    contenders[role] = self._open(role, side, stack)
                    contenders[role].take_turn(self._warm_up_seconds(role, side))
                    turns[role] = []
            # This build is in the middle, so that it is next to both others.
            order = ["baseline", "own", "peer"]
            for _ in range(self._options.pairs):
                for role in filter(turns.__contains__, order):
                    with self._reporting(row, role, turns):
                        turns[role].append(contenders[role].take_turn(self._options.seconds))
                order.reverse()
        return turns


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, default=ROOT / "target/release", metavar="FOLDER", help="has `trine`")
    parser.add_argument("--baseline", type=Path, nargs=2, metavar=("FOLDER", "CHECKOUT"), help="the binaries and packages of another build")
    parser.add_argument("--rows", action="append", metavar="PATTERN", help="only the rows whose name matches; may be repeated")
    parser.add_argument("--list", action="store_true", help="only prints the names of the rows")
    parser.add_argument("--pairs", type=int, default=3, help="the turns of each side, of which the figures are medians")
    parser.add_argument("--seconds", type=float, default=0.3, help="the length of a turn")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also writes each turn there, with a line for each row")
    parser.add_argument("--port-offset", type=int, default=0, help=f"moves all ports; a baseline's are {BASELINE_PORT_OFFSET} higher")
    options = parser.parse_args()
    if options.pairs < 1 or options.seconds < 0:
        parser.error("--pairs must be at least 1, and --seconds at least 0")
    try:
        options.rows = [row for row in ROWS if any(re.search(pattern, row.name) for pattern in options.rows or [""])]
    except re.error as error:
        parser.error(f"--rows takes a regular expression: {error}")
    if not options.rows:
        parser.error("no row has such a name; --list prints them")
    for folder in [options.binaries, *(options.baseline or [])[:1]]:
        if not (folder / "trine").is_file():
            parser.error(f"{folder} has no program `trine`")
    return options


def main() -> bool:
    options = parse_options()
    if options.list:
        print("\n".join(row.name for row in options.rows))
        return True
    # The servers have to end with this program.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    began = time.monotonic()
    print(f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores; medians of {options.pairs} turns of {options.seconds} s; CPU time in µs")
    with ExitStack() as stack:
        lines = stack.enter_context(open(options.json or os.devnull, "w"))
        bench = Bench(options, stack)
        table = Table(has_baseline=bool(options.baseline))
        table.print_head()
        for row in options.rows:
            turns = bench.measure(row)
            table.print_row(row, turns)
            print(json.dumps({"row": row.name, **turns}, default=asdict), file=lines, flush=True)
    print(f"{len(options.rows)} rows in {time.monotonic() - began:.0f} s")
    return not bench.has_failed


if __name__ == "__main__":
    try:
        sys.exit(not main())
    except Failed as failure:
        sys.exit(str(failure))
