#!/usr/bin/env python3
"""Measures one Celery worker on three Trine nodes and on one Redis, in about five minutes. It starts both, on Linux, with data in TMPDIR.

    pip install '.[celery]' redis
    TRINE=/path/to/trine python3 bench_celery.py [--rabbitmq amqp://127.0.0.1]

In a turn, one thread sends a backlog of empty tasks, and then a prefork worker with Celery's defaults runs them. Trine syncs
each write on two of three nodes, and Redis keeps nothing on disk. RabbitMQ, which you start, is measured only for `delay()`.
The systems take turns, and each figure is the median of its turns. The exit code is 1 if the worker is faster on Redis in a row.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from typing import Any

from celery import Celery, group

import trine.celery  # noqa: F401
from tests.own_nodes import OwnNodes

REDIS_PORT = 6399
# The rows of the report: the name of each task, and its label.
ROWS = {"ignored": "without results", "stored": "with results", "late": "with `acks_late`", "both": "with both"}
TURN_S_MAX = 120
# A backlog has so many tasks from `delay()`, and the others from groups of this size.
DELAYS, GROUP = 200, 1000


def count() -> None:
    """The task. It appends one byte to a file, whose size is thus the number of tasks that have run."""
    with open(os.environ["BENCH_COUNTER"], "ab", buffering=0) as counter:
        counter.write(b".")


def make_app(broker: str, backend: str | None, **transport_options: object) -> Any:
    made = Celery(broker=broker, backend=backend, broker_transport_options=transport_options)
    for row in ROWS:
        made.task(count, name=row, ignore_result=row in ("ignored", "late"), acks_late=row in ("late", "both"), shared=False)
    return made


def cpu_s(pid: int) -> float:
    """The CPU time of a process and its descendants."""
    total = 0.0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        total += int((thread / "schedstat").read_text().split()[0]) / 1e9
        total += sum(cpu_s(int(child)) for child in (thread / "children").read_text().split())
    return total


def start(stack: ExitStack, command: list[str], **variables: str) -> int:
    process = subprocess.Popen(command, env={**os.environ, **variables}, cwd=Path(__file__).parent, stdout=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.terminate)
    return process.pid


def send(app: Any, row: str, tasks: int) -> float:
    """Returns the median time of a call, in milliseconds."""
    times = []
    for _ in range(tasks):
        begun = time.perf_counter()
        app.tasks[row].delay()
        times.append(time.perf_counter() - begun)
    return statistics.median(times) * 1000


def send_group(app: Any, row: str) -> float:
    """Returns the time of the call, in milliseconds."""
    tasks = group([app.tasks[row].s() for _ in range(GROUP)], app=app)
    begun = time.perf_counter()
    tasks.apply_async()
    return (time.perf_counter() - begun) * 1000


class System:
    def __init__(self, stack: ExitStack, name: str, url: str, servers: list[int], folder: Path, concurrency: int, **variables: str) -> None:
        self.name, self._app, self._counter = name, make_app(url, url), folder / f"{name}.count"
        self._counter.touch()
        command = [sys.executable, "-m", "celery", "--app=bench_celery", "worker", f"--concurrency={concurrency}", "--loglevel=ERROR"]
        self._processes = [*servers, start(stack, command, BENCH_URL=url, BENCH_COUNTER=str(self._counter), **variables)]
        send(self._app, "ignored", 1)
        self._await_count(1)

    def _await_count(self, wanted: int) -> int:
        until = time.monotonic() + TURN_S_MAX
        while (done := self._counter.stat().st_size) < wanted:
            assert time.monotonic() < until, f"the worker on {self.name} has run {done} of {wanted} tasks"
            time.sleep(0.005)
        return done

    def turn(self, row: str, tasks: int) -> dict[str, float]:
        """Sends a backlog while the worker is paused, and lets it run. Returns tasks a second, CPU µs per task, and ms per send."""
        assert self._app.control.cancel_consumer("celery", reply=True, limit=1, timeout=30)
        os.truncate(self._counter, 0)
        delay_ms = send(self._app, row, DELAYS)
        groups_ms = [send_group(self._app, row) for _ in range(max(tasks // GROUP, 1))]
        tasks = DELAYS + GROUP * len(groups_ms)
        cpu_before_s = sum(map(cpu_s, self._processes))
        self._app.control.add_consumer("celery")
        early = self._await_count(1)
        begun = time.perf_counter()
        self._await_count(tasks)
        rate = (tasks - early) / (time.perf_counter() - begun)
        cpu_us = (sum(map(cpu_s, self._processes)) - cpu_before_s) / tasks * 1e6
        return {"rate": rate, "cpu": cpu_us, "delay": delay_ms, "group": statistics.median(groups_ms)}


def measure(asked: argparse.Namespace) -> dict[tuple[str, str, str], list[float]]:
    """The turns by figure, row and system."""
    turns = defaultdict(list)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        redis = start(stack, ["redis-server", "--bind", "127.0.0.1", "--port", str(REDIS_PORT), "--save", "", "--dir", str(folder)])
        nodes = OwnNodes(folder)
        stack.callback(nodes.kill)
        asyncio.run(nodes.start())
        urls = {"Trine": f"trine://{nodes.endpoints.replace(',', '/')}", "Redis": f"redis://127.0.0.1:{REDIS_PORT}"}
        servers = {"Trine": [node.pid for node in nodes._processes.values()], "Redis": [redis]}
        systems = [System(stack, name, url, servers[name], folder, asked.concurrency) for name, url in urls.items()]
        if asked.baseline:
            url = f"{urls['Trine']}?prefix=baseline."
            systems.append(System(stack, "baseline", url, servers["Trine"], folder, asked.concurrency, PYTHONPATH=str(asked.baseline.resolve())))
        confirms = {"RabbitMQ": False, "RabbitMQ with confirm_publish": True} if asked.rabbitmq else {}
        rabbits = {name: make_app(asked.rabbitmq, None, confirm_publish=confirm) for name, confirm in confirms.items()}
        for tasks in [asked.tasks // 4, *[asked.tasks] * asked.rounds]:
            for row in asked.rows:
                for system in systems:
                    for figure, value in system.turn(row, tasks).items():
                        turns[figure, row, system.name].append(value)
            for name, rabbit in rabbits.items():
                rabbit.conf.task_default_queue = "trine-bench"
                turns["delay", "ignored", name].append(send(rabbit, "ignored", tasks // 10))
                rabbit.control.purge()
            systems.reverse()
    # The first round has warmed up.
    return {key: values[1:] for key, values in turns.items()}


def report(turns: dict[tuple[str, str, str], list[float]], rows: list[str]) -> bool:
    def cell(values: list[float], form: str = ",.0f") -> str:
        return f"{statistics.median(values):{form}} ({min(values):{form}} to {max(values):{form}})"

    print("| tasks | a second on Trine | on Redis | times as many | CPU of worker and servers per task on Trine, µs | on Redis |\n" + "| --- " * 6 + "|")
    ratios = []
    for row in rows:
        label = ROWS[row]
        ours, theirs = turns["rate", row, "Trine"], turns["rate", row, "Redis"]
        ratios.append(statistics.median(ours) / statistics.median(theirs))
        cpu = " | ".join(cell(turns["cpu", row, name]) for name in ("Trine", "Redis"))
        print(f"| {label} | {cell(ours)} | {cell(theirs)} | {ratios[-1]:.2f} | {cpu} |")
    for row, label in ROWS.items():
        if rates := turns.get(("rate", row, "baseline")):
            print(f"\nThe baseline's worker, {label}: {cell(rates)} a second, {cell(turns['cpu', row, 'baseline'])} µs of CPU per task")
    print("\n| broker | task | one `delay()`, ms | a group of 1,000, ms |\n| --- | --- | --- | --- |")
    for (figure, row, name), values in turns.items():
        if figure == "delay" and name != "baseline":
            groups = turns.get(("group", row, name))
            print(f"| {name} | {ROWS[row]} | {cell(values, '.2f')} | {cell(groups) if groups else ''} |")
    return min(ratios) >= 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=5000, metavar="N", help="tasks in a turn [default: 5000]")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="turns of each system in each row [default: 3]")
    parser.add_argument("--concurrency", type=int, default=2, metavar="N", help="processes in the worker's pool [default: 2]")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="the kinds of task [default: all]")
    parser.add_argument("--rabbitmq", metavar="URL", help="a RabbitMQ, in which it fills and purges the queue trine-bench")
    parser.add_argument("--baseline", type=Path, metavar="SRC", help="the folder src of another version, whose worker takes turns too")
    arguments = parser.parse_args()
    print(f"Python {sys.version.split()[0]}, Celery {version('celery')}; median (least to most) of {arguments.rounds} turns\n")
    sys.exit(0 if report(measure(arguments), arguments.rows) else 1)
else:
    app = make_app(os.environ["BENCH_URL"], os.environ["BENCH_URL"])
