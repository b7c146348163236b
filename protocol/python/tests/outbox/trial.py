"""Commits from eight connections, with a tenth rolled back, while relays, nodes and Postgres are killed.

    TRINE=PROGRAM PYTHONPATH=src python3 -m tests.outbox.trial --transactions 100000 --rounds 3

It holds if jobs and committed rows match one to one, and the jobs of each key come in their order. Jobs finish at once and the queue
forgets deduplication ids after a millisecond, so nothing hides a second job.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import psycopg

import trine
import trine.outbox
import trine.sync

from ..own_nodes import OwnNodes
from .base import note, until
from .postgres import Postgres

CONNECTIONS = 8
QUEUE = "orders"


def options_of(number: int) -> trine.JobOptions:
    """A key belongs to one connection, so its rows commit in their order."""
    if number % 7 == 0:
        return {"unique": f"order:{number}", "again": number % 2 == 0, "replace": number % 3 == 0}
    return {"key": f"customer:{number % (8 * CONNECTIONS)}"} if number % 3 == 0 else {}


class Trial:
    def __init__(self, folder: Path, postgres: Postgres) -> None:
        self.postgres, self.url = postgres, postgres.url(postgres.new_database(f"{trine.outbox.SCHEMA} CREATE TABLE orders (number int)"))
        self.nodes, self.log = OwnNodes(folder), folder / "relays.log"
        self.t = trine.connect(self.nodes.endpoints)
        self.task = trine.sync.connect(self.nodes.endpoints).task(queue=QUEUE)(note)
        self.relays: list[subprocess.Popen[bytes]] = []
        # The writers go on up to this number, so that each fault meets them at work.
        self.allowed, self.is_over, self.changed = 0, False, threading.Condition()
        self.jobs: defaultdict[int, set[tuple[str, int]]] = defaultdict(set)
        self.newest = 0

    def allow(self, count: int, *, is_over: bool = False) -> None:
        with self.changed:
            self.allowed, self.is_over = count, is_over
            self.changed.notify_all()

    def write(self, first: int, count: int) -> None:
        connection = psycopg.connect(self.url)
        for number in range(first, count, CONNECTIONS):
            with self.changed:
                self.changed.wait_for(lambda: number < self.allowed or self.is_over)  # noqa: B023
            while connection.closed and not self.is_over:
                with suppress(psycopg.OperationalError):
                    time.sleep(0.05)
                    connection = psycopg.connect(self.url)
            if self.is_over:
                break
            # Only the table of orders tells whether a transaction that was cut off has committed.
            with suppress(psycopg.OperationalError):
                connection.execute("INSERT INTO orders VALUES (%s)", [number])
                self.task.options(via=connection, **options_of(number)).send(number)
                connection.rollback() if number % 10 == 9 else connection.commit()
        connection.close()

    async def consume(self) -> None:
        queue = self.t.queue(QUEUE)
        while True:
            with suppress(trine.TrineError):
                jobs = await queue.get_many(256, wait=1, visibility=5)
                for job in jobs:
                    number = json.loads(job.body)["args"][0]
                    self.jobs[number].add((job.queue, job.id))
                    self.newest = max(self.newest, number)
                await queue.ack_many(jobs)

    def start_relay(self) -> None:
        command = [sys.executable, "-B", "-m", "trine.worker", "--outbox", self.url, "--endpoints", self.nodes.endpoints, "--log-format", "json"]
        with self.log.open("a") as log:
            self.relays.append(subprocess.Popen(command, stderr=log))

    def terms(self) -> list[tuple[int, int]]:
        """The process of each relay that has led, and the rows that it has found sent and not deleted."""
        return [(int(pid), int(rows)) for rows, pid in re.findall(r'"sent_before": (\d+), "pid": (\d+)', self.log.read_text())]

    def leader(self) -> subprocess.Popen[bytes]:
        return {relay.pid: relay for relay in self.relays}[self.terms()[-1][0]]

    async def kill_relay(self) -> None:
        self.leader().kill()
        self.start_relay()

    async def freeze_relay(self) -> None:
        (frozen := self.leader()).send_signal(signal.SIGSTOP)
        await until(lambda: self.leader() is not frozen)
        frozen.send_signal(signal.SIGCONT)

    async def kill_leading_node(self) -> None:
        self.nodes.kill(await self.nodes.leader(QUEUE))
        await self.nodes.start()

    async def kill_all_nodes(self) -> None:
        self.nodes.kill()
        await self.nodes.start()

    async def kill_postgres(self) -> None:
        self.postgres.kill()
        await asyncio.to_thread(self.postgres.start)

    def column(self, sql: str) -> list[int]:
        with psycopg.connect(self.url) as connection:
            return [row[0] for row in connection.execute(sql)]

    async def is_quiet(self) -> bool:
        if self.column("SELECT id FROM trine_outbox LIMIT 1"):
            return False
        lines = [(await self.t.call(trine.wire.ShowQueue(f"{QUEUE}#{number}"))).line for number in range(3)]
        return not any(line.ready + line.in_flight + line.delayed for line in lines)

    async def run(self, count: int, rounds: int) -> None:
        await self.nodes.start()
        await self.t.queue(QUEUE).declare(partitions=3, dedup_window_ms=1)
        for _ in range(2):
            self.start_relay()
        consuming = asyncio.create_task(self.consume())
        writing = asyncio.gather(*(asyncio.to_thread(self.write, first, count) for first in range(CONNECTIONS)))
        faults: list[Callable[[], Awaitable[None]]] = [self.kill_relay, self.kill_leading_node, self.kill_postgres, self.freeze_relay, self.kill_all_nodes]
        share = count // (len(faults) * rounds)
        try:
            for index, fault in enumerate(faults * rounds):
                self.allow((index + 1) * share)
                await until(lambda: self.newest > (index + 0.3) * share)  # noqa: B023
                await fault()
            self.allow(count)
            await writing
            await until(self.is_quiet)
        finally:
            self.allow(count, is_over=True)
            consuming.cancel()
            await asyncio.gather(consuming, writing, return_exceptions=True)
            await self.t.close()

    def shortfalls(self, count: int) -> list[str]:
        committed, keys = set(self.column("SELECT number FROM orders")), defaultdict(list)
        for number in self.jobs:  # in the order of their first deliveries
            keys[options_of(number).get("key")].append(number)
        wrong: dict[str, set[Any]] = {
            "rows without a job": committed - self.jobs.keys(),
            "jobs without a row": self.jobs.keys() - committed,
            "rows with several jobs": {number for number, jobs in self.jobs.items() if len(jobs) > 1},
            "keys out of order": {key for key, numbers in keys.items() if key and numbers != sorted(numbers)},
        }
        terms = self.terms()
        print(f"{count} transactions, {len(committed)} committed, {sum(map(len, self.jobs.values()))} jobs")
        print(f"{len(terms)} terms of relays, which found {sum(rows for _, rows in terms)} rows sent and not deleted")
        too_few = ["too few transactions have committed"] if len(committed) < 0.85 * count else []
        return too_few + [f"{len(found)} {what}, such as {sorted(found)[:5]}" for what, found in wrong.items() if found]


async def main(count: int, rounds: int) -> int:
    # Each writer keeps a thread.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(CONNECTIONS + 2))
    with ExitStack() as undo:
        undo.callback((postgres := Postgres()).close)
        trial = Trial(Path(undo.enter_context(tempfile.TemporaryDirectory())), postgres)
        shortfalls = ["the trial did not end"]
        try:
            await trial.run(count, rounds)
            shortfalls = trial.shortfalls(count)
        finally:
            for relay in trial.relays:
                relay.kill()
                relay.wait()
            trial.nodes.kill()
            print("\n".join([trial.log.read_text()[-8000:], *shortfalls]) if shortfalls and trial.relays else shortfalls or "it holds")
    return int(bool(shortfalls))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--transactions", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3, help="how often each fault happens")
    asked = parser.parse_args()
    sys.exit(asyncio.run(main(asked.transactions, asked.rounds)))
