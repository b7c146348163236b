"""Runs the program of the recipe "Ship an order or refund it" through killed workers, a killed leader and a failover of Postgres.

    TRINE=/path/to/trine PYTHONPATH=src python3 -m tests.trial_compensation --orders 1000

It holds if each order is charged once, and then either shipped once or refunded once. The queue and the task have their default settings.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import psycopg

import trine
import trine.outbox

from .outbox.postgres import Replicated
from .own_nodes import OwnNodes

PACKAGE = Path(__file__).resolve().parents[1]
PAGE = PACKAGE.parents[1] / "docs/recipes/order-compensation.md"
QUEUE, WORKERS, TRIAL_S = "orders", 2, 900
ENDS = {("shipped", "charge ship"), ("refunded", "charge refund")}
# The workers run the recipe with providers that fail, both before and after they have done their work.
UNRELIABLE = """
import random
import shop
from shop import t

reliable = shop.book


def book(order: int, action: str, idempotency_key: str) -> None:
    share = 0.3 if action == "ship" else 0.03
    if random.random() < share:
        raise ConnectionError("the request is lost")
    reliable(order, action, idempotency_key)
    if random.random() < share:
        raise ConnectionError("the answer is lost")


shop.book = book
"""


def children_of(parent: int) -> list[int]:
    children = []
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError):  # The process has ended.
            if f"\nPPid:\t{parent}\n" in Path("/proc", name, "status").read_text(errors="replace"):
                children.append(int(name))
    return children


class Trial:
    def __init__(self, folder: Path, postgres: Replicated) -> None:
        files = dict(re.findall(r"<!-- file: (\S+) -->\n```\w+\n(.*?)^```", PAGE.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL))
        (folder / "shop.py").write_text(files["shop.py"])
        (folder / "unreliable.py").write_text(UNRELIABLE)
        self.folder, self.postgres, self.nodes = folder, postgres, OwnNodes(folder)
        self.url = postgres.url(postgres.primary.new_database(trine.outbox.SCHEMA + files["schema.sql"]))
        os.environ.update(SHOP_DATABASE=self.url, TRINE_ENDPOINTS=self.nodes.endpoints, PYTHONPATH=str(PACKAGE / "src"))
        self.shop = runpy.run_path(str(folder / "shop.py"), run_name="shop")
        self.workers: list[subprocess.Popen[bytes]] = []
        self.faults: list[str] = []

    def start_worker(self) -> None:
        command = [sys.executable, "-B", "-m", "trine.worker", "unreliable:t", "--outbox", self.url, "--log-level", "warning"]
        with (self.folder / "workers.log").open("a") as log:
            self.workers.append(subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log))

    def end_worker(self) -> None:
        """As when its machine fails: nobody reports on its jobs."""
        worker = self.workers.pop(0)
        children = children_of(worker.pid)
        worker.kill()
        for child in children:
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        worker.wait()

    async def kill_worker(self) -> None:
        self.end_worker()
        self.start_worker()

    async def kill_leader(self) -> None:
        self.nodes.kill(await self.nodes.leader(QUEUE))
        await self.nodes.start()

    async def fail_over(self) -> None:
        await asyncio.to_thread(self.postgres.fail_over)

    def rows(self, sql: str) -> list[tuple[Any, ...]]:
        with psycopg.connect(self.url) as connection:
            return connection.execute(sql).fetchall()

    def count(self, rows: str) -> int:
        return int(self.rows(f"SELECT count(*) FROM {rows}")[0][0])

    async def place(self, orders: range) -> None:
        for order in orders:
            while True:
                with suppress(psycopg.OperationalError):
                    await asyncio.to_thread(self.shop["place"], order, "Atlantis" if order % 5 == 0 else "Lisbon")
                    break
                await asyncio.sleep(0.1)

    async def run(self, orders: int) -> None:
        await self.nodes.start()
        for _ in range(WORKERS):
            self.start_worker()
        faults = [self.kill_worker, self.kill_leader, self.kill_worker, self.fail_over, self.kill_worker, self.kill_worker]
        for index, fault in enumerate(faults):
            wave = range(orders * index // len(faults), orders * (index + 1) // len(faults))
            placing = asyncio.create_task(self.place(wave))
            while self.count(f"bookings WHERE action = 'charge' AND order_id >= {wave.start}") < len(wave) // 4:
                await asyncio.sleep(0.1)
            half_done = self.count("orders WHERE state = 'open' AND id IN (SELECT order_id FROM bookings)")
            assert half_done, "the fault would meet no order"
            self.faults.append(f"{fault.__name__} ({half_done})")
            await fault()
            await placing
        async with trine.connect(deadline=30) as t:
            while True:
                unsent = self.count("trine_outbox")
                line = (await t.call(trine.wire.ShowQueue(QUEUE))).line
                if not unsent + line.ready + line.in_flight + line.delayed:
                    return
                await asyncio.sleep(0.5)

    def holds(self, orders: int) -> bool:
        actions = "SELECT string_agg(action, ' ' ORDER BY id) FROM bookings WHERE order_id = orders.id"
        ends = Counter(self.rows(f"SELECT state, ({actions}) FROM orders"))
        print(f"faults, each with the orders that were half done: {', '.join(self.faults)}")
        for (state, booked), count in ends.most_common():
            print(f"{count} orders are {state} after: {booked}")
        return set(ends) == ENDS and ends.total() == orders


def main(orders: int) -> int:
    folder, begun = Path(tempfile.mkdtemp(prefix="trial-compensation-")), time.monotonic()
    print(f"the logs are in {folder}, and stay there unless the trial holds")
    with closing(Replicated("fsync=off", synchronous=True)) as postgres:
        trial = Trial(folder, postgres)
        try:
            asyncio.run(asyncio.wait_for(trial.run(orders), TRIAL_S))
        finally:
            while trial.workers:
                trial.end_worker()
            trial.nodes.kill()
        if not trial.holds(orders):
            return 1
    shutil.rmtree(folder)
    print(f"holds, after {time.monotonic() - begun:.0f} s")
    return 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--orders", type=int, default=1000)
    sys.exit(main(parser.parse_args().orders))
