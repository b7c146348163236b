#!/usr/bin/env python3
"""Measures this package beside redis-py and nats-py, or its worker beside that of dramatiq, in a few minutes.

    pip install . redis hiredis nats-py
    python3 bench.py --trine HOST:PORT,... --redis HOST:PORT --nats HOST:PORT,...

The clients take turns. Each figure is the median of its turns, and ± the largest distance of a turn from it.
CPU time is that of this process, so it shows what the client costs.
Values have 256 bytes. NATS has a work queue in files on three nodes, and its client is connected to the stream's leader. Both queues
confirm enqueues and acknowledgements. Trine syncs its disks before that, and NATS does not. The exit code is 1 if a goal is missed.

    pip install . 'dramatiq[redis]' hiredis psutil
    python3 bench.py --trine HOST:PORT,... --redis HOST:PORT --tasks 60000

With `--tasks`, each worker has two processes of eight threads and drains a queue of tasks that do nothing. The rate is that from the first
fifth of the tasks to the last twentieth, which leaves the start out. Neither worker logs a line for each task.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import os
import statistics
import subprocess
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

import trine
import trine.sync

VALUE = b"x" * 256
NAME = f"bench-{uuid.uuid4().hex[:8]}"
KEYS = [f"{NAME}:{number}" for number in range(20)]
TURN_S, WARM_UP_S = 5.0, 0.25
IN_FLIGHT = BATCH = 64

Step = Callable[[], Awaitable[int]]
"""Does some work, and returns the number of operations."""


def with_spread(figures: Sequence[float]) -> str:
    median = statistics.median(figures)
    distance = max(abs(figure - median) for figure in figures)
    return f"{median:,.1f} ±{distance / median:.0%}"


class Figures:
    def __init__(self) -> None:
        # By kind of work and by client: the wall time and the CPU time of one operation in each turn, in µs.
        self.turns: defaultdict[str, defaultdict[str, list[tuple[float, float]]]] = defaultdict(lambda: defaultdict(list))

    async def time(self, work: str, client: str, running: Awaitable[int]) -> int:
        wall, cpu = time.perf_counter(), time.process_time()
        count = await running
        self.turns[work][client].append(((time.perf_counter() - wall) / count * 1e6, (time.process_time() - cpu) / count * 1e6))
        return count

    def report(self) -> bool:
        print("| work | trine, µs: wall / CPU | peer | peer, µs: wall / CPU | times as fast: wall / CPU | goal |")
        print("| --- " * 6 + "|")
        met = []
        for work, clients in self.turns.items():
            (peer,) = clients.keys() - {"trine"}
            ours, theirs = ([statistics.median(times) for times in zip(*clients[name])] for name in ("trine", peer))
            ratios, goal = [their / our for our, their in zip(ours, theirs)], 20 if peer == "redis-py" else 1
            met.append(ratios[0] >= goal)
            cells = [" / ".join(map(with_spread, zip(*clients[name]))) for name in ("trine", peer)]
            print(f"| {work} | {cells[0]} | {peer} | {cells[1]} | {ratios[0]:.2f} / {ratios[1]:.2f} | {goal}: {'met' if met[-1] else 'MISSED'} |")
        return all(met)


async def for_a_turn(step: Step, seconds: float, callers: int = 1) -> int:
    end = time.perf_counter() + seconds

    async def repeat() -> int:
        count = await step()
        while time.perf_counter() < end:
            count += await step()
        return count

    return sum(await asyncio.gather(*(repeat() for _ in range(callers))))


async def read(get: Callable[[str], Awaitable[object]]) -> int:
    for key in KEYS:
        assert await get(key) == VALUE
    return len(KEYS)


async def read_sync(get: Callable[[str], object]) -> int:
    for key in KEYS:
        assert get(key) == VALUE
    return len(KEYS)


class OfTrine:
    name = "trine"

    def __init__(self, queue: trine.Queue) -> None:
        self._queue = queue

    async def send(self) -> int:
        await self._queue.send(VALUE)
        return 1

    async def take(self, count: int) -> int:
        jobs = await self._queue.get_many(count, wait=5)
        assert jobs[-1].body == VALUE
        await (jobs[0].ack() if count == 1 else self._queue.ack_many(jobs))
        return len(jobs)


class OfNats:
    name = "nats-py"

    async def open(self, addresses: list[str]) -> None:
        self._connections = [await importlib.import_module("nats").connect(f"nats://{address}") for address in addresses]
        made = await self._connections[0].jetstream().add_stream(name=NAME, subjects=[NAME], num_replicas=3, retention="workqueue", storage="file")
        self._stream = next(one for one in self._connections if one._server_info["server_name"] == made.cluster.leader).jetstream()
        self._consumer = await self._stream.pull_subscribe(NAME, "bench")

    async def send(self) -> int:
        await self._stream.publish(NAME, VALUE)
        return 1

    async def take(self, count: int) -> int:
        *others, last = await self._consumer.fetch(count, timeout=5)
        assert last.data == VALUE
        for message in others:
            await message.ack()
        await last.ack_sync(5)
        return len(others) + 1

    async def close(self) -> None:
        await self._stream.delete_stream(NAME)
        for connection in self._connections:
            await connection.close()


async def drain(queue: OfTrine | OfNats, count: int, batch: int) -> int:
    left = count
    while left:
        left -= await queue.take(min(batch, left))
    return count


async def one_round(figures: Figures, reads: list[tuple[str, str, Step]], queues: list[OfTrine | OfNats], seconds: float) -> None:
    for work, client, step in reads:
        await step()  # The copies have expired since the last turn.
        await figures.time(work, client, for_a_turn(step, seconds))
    # Batches are taken faster than they are sent, so a turn of taking them needs a longer one of sending.
    for callers, batch, send_s in ((1, 1, seconds), (IN_FLIGHT, BATCH, 3 * seconds)):
        for queue in queues:
            count = await figures.time(f"enqueue, {callers} in flight", queue.name, for_a_turn(queue.send, send_s, callers))
            await figures.time(f"dequeue and acknowledge, {batch} at a time", queue.name, drain(queue, count, batch))


async def measure(asked: argparse.Namespace) -> bool:
    t, blocking, nats = trine.connect(asked.trine), trine.sync.connect(asked.trine), OfNats()
    redis, redis_async = (importlib.import_module(name).from_url(f"redis://{asked.redis}") for name in ("redis", "redis.asyncio"))
    await nats.open(asked.nats.split(","))
    for key in KEYS:
        await t.cache.set(key, VALUE, ttl=3600)
        redis.set(key, VALUE, ex=3600)
    reads: list[tuple[str, str, Step]] = [
        ("client-side cache or GET, asyncio", "trine", partial(read, t.near.get)),
        ("client-side cache or GET, asyncio", "redis-py", partial(read, redis_async.get)),
        ("client-side cache or GET, sync", "trine", partial(read_sync, blocking.near.get)),
        ("client-side cache or GET, sync", "redis-py", partial(read_sync, redis.get)),
    ]
    queues: list[OfTrine | OfNats] = [OfTrine(t.queue(NAME)), nats]
    await one_round(Figures(), reads, queues, WARM_UP_S)
    figures = Figures()
    for _ in range(asked.turns):
        await one_round(figures, reads, queues, TURN_S)
        reads, queues = reads[::-1], queues[::-1]
    blocking.close()
    await asyncio.gather(t.close(), nats.close(), redis_async.aclose())
    print(f"Python {sys.version.split()[0]}, medians of {asked.turns} turns, for one operation\n")
    return figures.report()


def work_off(command: list[str], environment: dict[str, str], left: Callable[[], int], count: int) -> tuple[float, float]:
    """Starts a worker on a full queue. Returns its tasks a second, and its CPU time for one in µs."""
    psutil, marks = importlib.import_module("psutil"), []
    with subprocess.Popen([sys.executable, "-m", *command], cwd=Path(__file__).parent, env=environment) as worker:
        try:
            # Each mark has the tasks left, the time and the CPU time. The first two bound the measurement; the last awaits the end.
            for goal in (count * 4 // 5, count // 20, 0):
                while (now_left := left()) > goal:
                    assert worker.poll() is None, "the worker has ended"
                    time.sleep(0.02)
                at, family = time.perf_counter(), psutil.Process(worker.pid)
                marks.append((now_left, at, sum(sum(one.cpu_times()[:2]) for one in (family, *family.children(recursive=True)))))
        finally:
            worker.terminate()
    done, seconds, cpu = (abs(end - start) for start, end in zip(marks[0], marks[1]))
    return done / seconds, cpu / done * 1e6


def measure_workers(asked: argparse.Namespace) -> bool:
    environment = os.environ | {"BENCH_QUEUE": NAME}
    os.environ.update(BENCH_QUEUE=NAME, BENCH_TRINE=asked.trine, BENCH_REDIS=asked.redis)
    tasks = importlib.import_module("bench_tasks")

    def left_in_trine() -> int:
        line = tasks.t.call(trine.wire.ShowQueue(NAME)).line
        return int(line.ready + line.in_flight)

    def of_trine() -> tuple[float, float]:
        tasks.task.send_many([(number,) for number in range(asked.tasks)])
        command = ["trine.worker", "bench_tasks:t", "--processes", "2", "--concurrency", "8", "--log-level", "warning"]
        return work_off(command, environment | {"BENCH_TRINE": asked.trine}, left_in_trine, asked.tasks)

    def of_dramatiq() -> tuple[float, float]:
        for number in range(asked.tasks):
            tasks.actor.send(number)
        command = ["dramatiq", "bench_tasks", "--processes", "2", "--threads", "8", "--log-file", os.devnull]
        return work_off(command, environment | {"BENCH_REDIS": asked.redis}, partial(tasks.broker.client.hlen, f"dramatiq:{NAME}.msgs"), asked.tasks)

    turns = [(of_trine(), of_dramatiq()) for _ in range(asked.turns)]
    ours, theirs = (list(zip(*of_one)) for of_one in zip(*turns))
    print(f"Python {sys.version.split()[0]}, medians of {asked.turns} turns of {asked.tasks} tasks\n")
    print("| worker | tasks a second | CPU time of the worker for a task, µs |\n| --- | --- | --- |")
    for name, (rates, cpu_times) in (("trine", ours), ("dramatiq", theirs)):
        print(f"| {name} | {with_spread(rates)} | {with_spread(cpu_times)} |")
    return bool(statistics.median(ours[0]) >= statistics.median(theirs[0]))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for system in ("trine", "redis"):
        parser.add_argument(f"--{system}", required=True, metavar="ADDRESSES")
    either = parser.add_mutually_exclusive_group(required=True)
    either.add_argument("--nats", metavar="ADDRESSES", help="measure the clients")
    either.add_argument("--tasks", type=int, metavar="N", help="measure the workers, with this many tasks in a turn")
    parser.add_argument("--turns", type=int, default=3, metavar="N", help="turns of each client or worker [default: 3]")
    given = parser.parse_args()
    sys.exit(0 if (asyncio.run(measure(given)) if given.nats else measure_workers(given)) else 1)
