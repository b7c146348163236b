"""One process of the load under faults, which `loadgen/tests/faults/python.rs` starts: `load.py ROLE NUMBER ENDPOINTS`.

It records what it does in `NUMBER.history`, for `trine-loadgen judge`.

    load     sends and runs tasks, holds locks, and writes and reads keys, until it is killed
    fake     the same on a node of its own, from the binary of TRINE_BINARY, which the judge has to notice
    last     runs the tasks that are left, reads each key through every node, and ends
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import random
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import trine
import trine.fixture
from trine import errors, wire
from trine._runtime.clock import lease_time
from trine.worker import Worker

QUEUES, LOCKS, KEYS = 3, 3, 8
# Shorter than a fault, so that frozen processes lose their jobs and locks.
LEASE_S = 1.0
PAUSE_S = 0.05


def now() -> int:
    return int(lease_time() * 1e6)


def outcome_of(error: trine.TrineError) -> str:
    return "unknown" if isinstance(error, trine.Unknown) else "rejected"


def work_s() -> float:
    """Now and then the work needs a renewal."""
    return 1.2 * LEASE_S if random.random() < 0.02 else 0.01


class Load:
    def __init__(self, t: trine.Trine, number: int) -> None:
        self.t, self.number = t, number
        self.tags = ((number, count) for count in itertools.count())
        self.history = os.open(f"{number}.history", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)

        async def task(job: trine.Job, tag: list[int]) -> None:
            await self.run(job, tag)

        self.tasks = [t.task(queue=f"load-{queue}", name=str(queue), max_deliveries=1000, back_off=0)(task) for queue in range(QUEUES)]

    def note(self, event: str, **fields: Any) -> None:
        os.write(self.history, json.dumps({"at": now(), "event": event, **fields}).encode() + b"\n")

    async def send(self) -> None:
        queue, tag = random.randrange(QUEUES), next(self.tags)
        self.note("sending", queue=queue, tag=tag)
        try:
            await self.tasks[queue].options(delay=random.choice([0, 1])).send(list(tag))
            self.note("sent", tag=tag, outcome="done")
        except trine.TrineError as error:
            self.note("sent", tag=tag, outcome=outcome_of(error))

    async def run(self, job: trine.Job, tag: list[int]) -> None:
        self.note("delivered", queue=int(job.queue.removeprefix("load-")), tag=tag, token=job.token, asked=int(job.claim.taken * 1e6))
        await asyncio.sleep(work_s())
        self.note("acknowledging", tag=tag, token=job.token)
        try:
            await job.ack()
            self.note("acknowledged", tag=tag, token=job.token, outcome="done")
        except (trine.Lost, trine.Refused):
            self.note("acknowledged", tag=tag, token=job.token, outcome="rejected")
        except trine.TrineError:
            pass  # The worker tries again, so the outcome stays unknown.

    async def hold(self) -> None:
        """Records the time for which the package says that the lock is held."""
        lock, asked = random.randrange(LOCKS), now()
        with suppress(trine.Lost, trine.LockTimeout, trine.Deadlock):
            async with self.t.lock(f"load-{lock}/a", wait=1, lease=LEASE_S) as held:
                at = until = now()
                end = at + work_s() * 1e6
                try:
                    while until < end:
                        await asyncio.sleep(0.01)
                        checked = now()
                        held.check()
                        until = checked
                finally:
                    self.note("held", at=at, lock=lock, worker=self.number, token=held.token, asked=asked, until=until)

    async def write(self) -> None:
        key, tag = random.randrange(KEYS), next(self.tags)
        self.note("writing", key=key, tag=tag)
        try:
            version = await self.t.cache.set(f"load-{key}", tag, through=random.random() < 0.5)
            self.note("wrote", key=key, tag=tag, outcome="done", version=version)
        except trine.TrineError as error:
            self.note("wrote", key=key, tag=tag, outcome=outcome_of(error))

    async def read(self, read: Callable[[str], Awaitable[wire.Got]], key: int, last: bool = False) -> None:
        asked = now()
        got = await read(f"load-{key}")
        self.note("read", key=key, tag=None if got.value is None else json.loads(got.value), version=got.version, asked=asked, last=last)

    async def load(self) -> None:
        async def repeat(step: Callable[[], Awaitable[None]], pause_s: float) -> None:
            while True:
                with suppress(trine.NotDone, trine.Unknown, errors.SessionExpired):
                    await step()
                await asyncio.sleep(random.uniform(0, 2 * pause_s))

        for queue in range(QUEUES):
            await insist(self.t.queue(f"load-{queue}").declare, visibility_ms=int(LEASE_S * 1000))
        await asyncio.gather(
            Worker(self.t).run(),
            repeat(self.send, PAUSE_S),
            repeat(self.hold, PAUSE_S),
            repeat(self.write, 3 * PAUSE_S),
            repeat(lambda: self.read(self.t.cache.read, random.randrange(KEYS)), PAUSE_S),
            repeat(lambda: self.read(self.t.near.read, random.randrange(KEYS)), PAUSE_S / 5),
        )

    async def finish(self, endpoints: list[str]) -> None:
        worker = Worker(self.t, concurrency=64)
        working = asyncio.create_task(worker.run())
        for queue in range(QUEUES):
            while (await insist(self.t.call, wire.ShowQueue(f"load-{queue}"))).line.bytes:
                await asyncio.sleep(PAUSE_S)
        worker.stop()
        await working
        for endpoint in endpoints:
            async with trine.connect(endpoint) as node:
                for key in range(KEYS):
                    await insist(self.read, node.cache.read, key, last=True)


async def insist(call: Callable[..., Awaitable[Any]], *arguments: object, **named: object) -> Any:
    while True:
        with suppress(trine.NotDone, trine.Unknown):
            return await call(*arguments, **named)


async def main(role: str, number: str, endpoints: str) -> None:
    if role == "fake":
        trine.fixture.Node()  # It ends with this process.
    async with trine.connect(endpoints) as t:
        load = Load(t, int(number))
        await (load.finish(endpoints.split(",")) if role == "last" else load.load())


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
