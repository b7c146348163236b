"""Runs orders of five steps with a sleep and a signal on three nodes of its own, while it kills and freezes workers and kills leaders.

    TRINE=/path/to/trine PYTHONPATH=src python3 -m tests.trial_steps --orders 2000

The orders come in waves, and each wave meets each fault. Half of the signals are stored before their order starts. The trial holds if every
order ends, no stored step runs again and no late worker's result is stored, and only if each fault has hit and a late worker was refused.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import trine

from .orders import QUEUE, SIGNAL, STEPS
from .orders_record import Event, Record
from .own_nodes import OwnNodes

A = TypeVar("A")

PACKAGE = Path(__file__).resolve().parents[1]
WORKERS, VISIBILITY_MS = 3, 2000
WAVE_S = 300.0
# If the faults have missed, so many more waves follow.
MORE_WAVES_MAX = 10
FAULTS = ("workers killed", "processes killed", "workers frozen", "leaders killed")


async def insistently(call: Callable[[], Awaitable[A]]) -> A:
    while True:
        with suppress(trine.NotDone, trine.Unknown):
            return await call()
        await asyncio.sleep(0.1)


def send_signal(number: signal.Signals, *processes: int) -> None:
    for process in processes:
        with suppress(ProcessLookupError):
            os.kill(process, number)


class Trial:
    def __init__(self, folder: Path, nodes: OwnNodes, t: trine.Trine, record: Record) -> None:
        self._folder, self._nodes, self._queue, self.record = folder, nodes, t.queue(QUEUE), record
        self._workers: dict[int, subprocess.Popen[bytes]] = {}
        # The supervisors that a fault has chosen, and the processes that are gone.
        self._taken: set[int] = set()
        self.sent: dict[int, trine.Sent] = {}
        self.results: dict[int, list[Any]] = {}
        self.faults: Counter[str] = Counter()

    def start_worker(self) -> None:
        environment = os.environ | {"TRINE_ENDPOINTS": self._nodes.endpoints, "TEST_NOTES": str(self._folder / "notes"), "PYTHONPATH": str(PACKAGE / "src")}
        command = [sys.executable, "-B", "-m", "trine.worker", "tests.orders:t", "--grace", "0", "--log-level", "warning"]
        with (self._folder / "workers.log").open("a") as log:
            worker = subprocess.Popen(command, cwd=PACKAGE, env=environment, stdout=log, stderr=log)
        self._workers[worker.pid] = worker

    def stop_workers(self) -> None:
        for worker in self._workers.values():
            worker.terminate()
        for worker in self._workers.values():
            worker.wait()

    @property
    def has_hit(self) -> bool:
        return all(self.faults[fault] for fault in FAULTS) and self.record.read().counts["refused"] > 0

    async def wave(self, size: int) -> None:
        orders = asyncio.gather(*(self._order(order) for order in range(len(self.sent), len(self.sent) + size)))
        before = self.record.read().counts["runs"]

        async def inject(fault: Callable[[Event], Awaitable[None]], *, takes_worker: bool = True) -> None:
            """Waits for a random point of the wave, and then for a step that runs."""
            due = before + random.uniform(0, 0.8) * size * len(STEPS)
            while not orders.done():
                running = self.record.read().running.values()
                free = [event for event in running if event.supervisor in self._workers and not {event.supervisor, event.process} & self._taken]
                if free and self.record.counts["runs"] >= due:
                    victim = free[-1]
                    self._taken |= {victim.supervisor} if takes_worker else set()
                    await fault(victim)
                    self._taken -= {victim.supervisor} if takes_worker else set()
                    return
                await asyncio.sleep(0.005)

        faults = [inject(self._kill_worker), inject(self._kill_process), inject(self._freeze), inject(self._kill_leader, takes_worker=False)]
        await asyncio.wait_for(asyncio.gather(orders, *faults), WAVE_S)

    async def _order(self, order: int) -> None:
        queue, is_early = self._queue, order % 2 == 0
        body: dict[str, object] = {"task": "async" if order % 4 < 2 else "synchronous", "args": [order], "kwargs": {}}
        sent = self.sent[order] = await insistently(lambda: queue.send(body, dedup_id=str(order), delay=3600 if is_early else 0))
        if not is_early:
            while order not in self.record.read().waiting:
                await asyncio.sleep(0.05)
            # Some signals race with the snooze of their job, and the others wake it.
            await asyncio.sleep(random.choice([0, 0.5]))
        with suppress(trine.errors.NoSuchJob, trine.UnknownJob):  # A signal whose answer was lost has ended the order.
            await insistently(lambda: queue.signal(sent, SIGNAL, order))
        if is_early:
            await insistently(lambda: queue.run_now(sent))
        self.results[order] = await insistently(lambda: queue.result(sent, timeout=None))

    async def _kill_worker(self, victim: Event) -> None:
        """As when its machine fails: nobody reports on the jobs."""
        worker = self._workers.pop(victim.supervisor)
        worker.kill()
        send_signal(signal.SIGKILL, victim.process)
        worker.wait()
        self.faults["workers killed"] += 1
        self.start_worker()

    async def _kill_process(self, victim: Event) -> None:
        """The supervisor passes the deliveries on to a new process."""
        self._taken.add(victim.process)
        send_signal(signal.SIGKILL, victim.process)
        self.faults["processes killed"] += 1

    async def _freeze(self, victim: Event) -> None:
        """Lasts until other workers have begun the orders whose steps this one is in."""
        try:
            send_signal(signal.SIGSTOP, victim.supervisor, victim.process)
            await asyncio.sleep(VISIBILITY_MS / 1000)
            while any(event.process == victim.process and not self.record.is_overtaken(event) for event in self.record.read().running.values()):
                await asyncio.sleep(0.005)
        finally:
            send_signal(signal.SIGCONT, victim.process, victim.supervisor)
        self.faults["workers frozen"] += 1

    async def _kill_leader(self, _: Event) -> None:
        self._nodes.kill(await self._nodes.leader(QUEUE))
        self.faults["leaders killed"] += 1
        await asyncio.sleep(random.uniform(0, 2))
        await self._nodes.start()

    async def unfinished(self) -> list[str]:
        left = [order for order in self.sent if order not in self.results]
        return [f"order {order} has not ended: {await self._queue.state(self.sent[order])}" for order in left[:10]]


async def run(orders: int, wave: int) -> list[str]:
    """Returns the shortfalls. If there are any, the record and the logs stay."""
    folder, begun, shortfalls = Path(tempfile.mkdtemp(prefix="trial-steps-")), time.monotonic(), []
    nodes = OwnNodes(folder)
    with (folder / "notes").open("w+") as notes:
        t = trine.connect(nodes.endpoints, deadline=30)
        trial = Trial(folder, nodes, t, Record(notes))
        try:
            await nodes.start()
            await t.queue(QUEUE).declare(visibility_ms=VISIBILITY_MS)
            for _ in range(WORKERS):
                trial.start_worker()
            while len(trial.sent) < orders + (0 if trial.has_hit else MORE_WAVES_MAX * wave):
                await trial.wave(wave)
        except (asyncio.TimeoutError, TimeoutError, trine.TrineError) as error:
            shortfalls += [f"a wave has not ended: {error!r}", *await trial.unfinished()]
        finally:
            trial.stop_workers()
            await t.close()
            nodes.kill()
        shortfalls += [*trial.record.read().shortfalls(trial.results), *([] if trial.has_hit else ["the faults have missed"])]
    counts, faults = trial.record.counts, ", ".join(f"{trial.faults[fault]} {fault}" for fault in FAULTS)
    print(f"{len(trial.results)} of {len(trial.sent)} orders ended in {time.monotonic() - begun:.0f} s, with {faults}")
    print(f"{counts['runs']} runs for {len(trial.results) * len(STEPS)} stored steps; {counts['late']} runs ended late, and the cluster refused {counts['refused']}")
    if shortfalls:
        return [*shortfalls, f"the record and the logs are in {folder}"]
    shutil.rmtree(folder)
    return []


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--orders", type=int, default=2000)
    parser.add_argument("--wave", type=int, default=100, help="orders at a time")
    asked = parser.parse_args()
    failed = asyncio.run(run(asked.orders, asked.wave))
    print("\n".join(failed) or "holds")
    sys.exit(1 if failed else 0)
