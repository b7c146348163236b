#!/usr/bin/env python3
"""Compares the hit ratio of a full cache with that of Redis's allkeys-lru and allkeys-lfu, on six traces.

    PYTHONPATH=protocol/python/src python3 loadgen/hit_ratio.py [--only loop] target/release/trine

Each trace gets a new cluster and two new Redis servers, with room for the same number of values. All three get each step of the
trace in turn, so they run at the same pace: Redis measures idle time in seconds. The first third of a trace is not counted.

The exit code is 1 if Trine is more than 0.03 behind the better Redis on a trace, or not ahead of both on the mean of all six.
"""

from __future__ import annotations

import argparse
import hashlib
import itertools
import random
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import Protocol

import trine.sync

TOLERANCE = 0.03
POLICIES = ("allkeys-lru", "allkeys-lfu")
KEY_BYTES = 16
VALUE = bytes(800)
ENTRY_BYTES = KEY_BYTES + len(VALUE)
# Trine's evictable values fill between 30 and 31 thirty-seconds of the bound.
MEAN_FILL = 61 / 64
KEYS_PER_STEP = 100
# The length of a trace without its scans, in multiples of the number of values that fit.
LENGTH = 18
STEPS_PER_CENSUS = 7
READY_WITHIN_S = 60


@dataclass(frozen=True)
class Step:
    """Writes some keys, then reads some. With `fills`, the client then writes what it has missed."""

    reads: list[int]
    writes: list[int] = field(default_factory=list)
    fills: bool = True
    is_counted: bool = True


class Traces:
    """Traces for a cache with room for so many values."""

    def __init__(self, room: int, seed: int) -> None:
        self.room = room
        self.steps = LENGTH * room // KEYS_PER_STEP
        self.random = random.Random(seed)
        # No trace draws a popular key from this range.
        self.new_keys = itertools.count(10**12)

    def take_new_keys(self) -> list[int]:
        return list(itertools.islice(self.new_keys, KEYS_PER_STEP))

    def zipf(self) -> Iterator[Step]:
        keys = range(10 * self.room)
        weights = list(itertools.accumulate((key + 1) ** -0.9 for key in keys))
        for _ in range(self.steps):
            yield Step(self.random.choices(keys, cum_weights=weights, k=KEYS_PER_STEP))

    def zipf_with_scans(self) -> Iterator[Step]:
        scans_before = {self.steps * fifth // 5 for fifth in range(1, 5)}
        for number, step in enumerate(self.zipf()):
            if number in scans_before:
                for _ in range(self.room * 3 // 2 // KEYS_PER_STEP):
                    yield Step(self.take_new_keys(), is_counted=False)
            yield step

    def read_once(self) -> Iterator[Step]:
        steps_until_read = self.room // 4 // KEYS_PER_STEP
        waiting: list[list[int]] = []
        for _ in range(self.steps // 2):
            waiting.append(self.take_new_keys())
            newest = waiting[-1]
            due = waiting.pop(0) if len(waiting) > steps_until_read else []
            yield Step(due, writes=newest, fills=False)

    def read_once_beside_hot_keys(self) -> Iterator[Step]:
        for step in self.read_once():
            yield step
            yield Step(self.random.choices(range(self.room // 4), k=KEYS_PER_STEP))

    def moving_hot_set(self) -> Iterator[Step]:
        size = self.room * 7 // 10
        for number in range(self.steps):
            first = number * 6 // self.steps * size
            yield Step(self.random.choices(range(first, first + size), k=KEYS_PER_STEP))

    def loop(self) -> Iterator[Step]:
        keys = itertools.cycle(range(self.room * 5 // 4))
        for _ in range(self.steps):
            yield Step(list(itertools.islice(keys, KEYS_PER_STEP)))


TRACES: dict[str, Callable[[Traces], Iterator[Step]]] = {
    "Zipf": Traces.zipf,
    "Zipf with scans": Traces.zipf_with_scans,
    "read once": Traces.read_once,
    "read once, beside hot keys": Traces.read_once_beside_hot_keys,
    "moving hot set": Traces.moving_hot_set,
    "loop": Traces.loop,
}


class Cache(Protocol):
    def missing(self, keys: list[str]) -> list[str]:
        """Reads the keys, and returns those without a value."""

    def write(self, keys: list[str]) -> None: ...

    def census(self) -> int:
        """The number of stored values."""


class Trine:
    def __init__(self, cluster: trine.sync.Trine, metrics_url: str) -> None:
        self.cache = cluster.cache
        self.metrics_url = metrics_url

    def missing(self, keys: list[str]) -> list[str]:
        found = self.cache.get_many(keys)
        return [key for key in keys if key not in found]

    def write(self, keys: list[str]) -> None:
        self.cache.set_many(dict.fromkeys(keys, VALUE), evictable=True)

    def census(self) -> int:
        with urllib.request.urlopen(self.metrics_url, timeout=30) as response:
            lines = response.read().decode().splitlines()
        stored_bytes = sum(float(line.split()[-1]) for line in lines if line.startswith("trine_cache_memory_bytes"))
        return round(stored_bytes / ENTRY_BYTES)


class Redis:
    def __init__(self, connection: socket.socket, room: int) -> None:
        self.connection = connection
        self.replies = connection.makefile("rb")
        self.room = room
        self.is_bounded = False
        self.written = 0

    def send(self, commands: Iterable[list[bytes]]) -> None:
        parts = []
        for words in commands:
            parts.append(b"*%d\r\n" % len(words))
            parts.extend(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        self.connection.sendall(b"".join(parts))

    def reply(self) -> bytes | None:
        """The next reply that is no array. None stands for a missing value."""
        line = self.replies.readline()
        kind, rest = line[:1], line[1:-2]
        if kind in (b"+", b":"):
            return rest
        if kind != b"$":
            raise SystemExit(f"Redis answered {line!r}")
        return None if rest == b"-1" else self.replies.read(int(rest) + 2)[:-2]

    def ask(self, command: str) -> bytes:
        self.send([command.encode().split()])
        return self.reply() or b""

    def missing(self, keys: list[str]) -> list[str]:
        self.send([b"GET", key.encode()] for key in keys)
        return [key for key in keys if self.reply() is None]

    def write(self, keys: list[str]) -> None:
        self.send([b"SET", key.encode(), VALUE] for key in keys)
        for _ in keys:
            self.reply()
        self.written += len(keys)
        if self.written >= self.room:
            self.fit_bound()

    def fit_bound(self) -> None:
        """Redis's bound is in bytes, and includes buffers and tables that change their size. Keeps it at `room` values."""
        stored = self.census()
        if stored < self.room and not self.is_bounded:
            return
        used_bytes = int(self.ask("INFO memory").partition(b"used_memory:")[2].split()[0])
        self.ask(f"CONFIG SET maxmemory {used_bytes + (self.room - stored) * ENTRY_BYTES}")
        self.is_bounded = True

    def census(self) -> int:
        return int(self.ask("DBSIZE"))


@contextmanager
def started(command: list[str], is_ready: Callable[[], bool]) -> Iterator[None]:
    limit = time.monotonic() + READY_WITHIN_S
    with tempfile.TemporaryFile("w+") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            while not is_ready():
                if process.poll() is not None or time.monotonic() > limit:
                    log.seek(0)
                    raise SystemExit(f"{command[0]} did not become ready:\n{log.read()}")
                time.sleep(0.1)
            yield
        finally:
            process.terminate()


@contextmanager
def running_trine(folder: Path, arguments: argparse.Namespace) -> Iterator[Trine]:
    port = 4101 + arguments.port_offset
    # Fails if the port is taken. The trace must not go to somebody else's cluster.
    socket.create_server(("127.0.0.1", port)).close()
    endpoint = f"127.0.0.1:{port}"
    flags = f"--port-offset {arguments.port_offset} --nodes {arguments.nodes} --cache-mb {arguments.cache_mb} --groups 1 --log error"
    command = [arguments.trine, "up", "--data-dir", str(folder / "trine"), "--no-restart", *flags.split()]

    def is_ready() -> bool:
        return subprocess.run([arguments.trine, "health", "--endpoints", endpoint], capture_output=True, check=False).returncode == 0

    with started(command, is_ready), trine.sync.connect(endpoint, deadline=30) as cluster:
        yield Trine(cluster, f"http://127.0.0.1:{8000 + arguments.port_offset}/metrics")


@contextmanager
def running_redis(folder: Path, binary: str, policy: str, room: int) -> Iterator[Redis]:
    path = str(folder / policy)
    command = [binary, "--port", "0", "--unixsocket", path, "--dir", str(folder), "--save", "", "--maxmemory-policy", policy]
    with socket.socket(socket.AF_UNIX) as connection, started(command, lambda: connection.connect_ex(path) == 0):
        yield Redis(connection, room)


@dataclass
class Score:
    reads: int = 0
    misses: int = 0
    stored: list[int] = field(default_factory=list)

    def hit_ratio(self) -> float:
        return 1 - self.misses / self.reads


def names(keys: list[int], seed: int) -> list[str]:
    """Names whose order says nothing about a key's age or popularity."""
    return [hashlib.blake2s(f"{seed}.{key}".encode(), digest_size=KEY_BYTES // 2).hexdigest() for key in keys]


def play(trace: list[Step], caches: list[Cache], rate: int, seed: int) -> tuple[list[Score], float]:
    """Returns each cache's score, and the keys of the trace that were played in a second."""
    scores = [Score() for _ in caches]
    begun, played = time.monotonic(), 0
    for number, step in enumerate(trace):
        writes, reads = names(step.writes, seed), names(step.reads, seed)
        is_warm = number >= len(trace) // 3
        for cache, score in zip(caches, scores):
            if writes:
                cache.write(writes)
            missing = cache.missing(reads)
            if missing and step.fills:
                cache.write(list(dict.fromkeys(missing)))
            if is_warm and step.is_counted:
                score.reads += len(reads)
                score.misses += len(missing)
            if is_warm and number % STEPS_PER_CENSUS == 0:
                score.stored.append(cache.census())
        played += len(writes) + len(reads)
        time.sleep(max(0, begun + played / rate - time.monotonic()))
    return scores, played / (time.monotonic() - begun)


def measure(name: str, arguments: argparse.Namespace) -> list[float]:
    """Prints the row of one trace, and returns the hit ratios of Trine and of each policy."""
    room = round(arguments.cache_mb * 2**20 / ENTRY_BYTES * MEAN_FILL)
    trace = list(TRACES[name](Traces(room, arguments.seed)))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        caches: list[Cache] = [stack.enter_context(running_trine(folder, arguments))]
        caches += [stack.enter_context(running_redis(folder, arguments.redis_server, policy, room)) for policy in POLICIES]
        scores, rate = play(trace, caches, arguments.rate, arguments.seed)
    ratios = [score.hit_ratio() for score in scores]
    stored = " / ".join(f"{fmean(score.stored):,.0f}" for score in scores)
    print_row([name, *(f"{ratio:.3f}" for ratio in ratios), stored, f"{rate:,.0f}"])
    return ratios


def print_row(cells: list[str]) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine")
    parser.add_argument("--redis-server", default="redis-server")
    parser.add_argument("--only", default="", help="only traces with this in their name")
    parser.add_argument("--cache-mb", type=int, default=8, help="the size of the cache, with which the traces grow")
    parser.add_argument("--rate", type=int, default=5_000, help="the most keys of a trace that are played in a second")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--port-offset", type=int, default=300)
    arguments = parser.parse_args()
    chosen = [name for name in TRACES if arguments.only in name]
    if not chosen:
        parser.error(f"no trace has {arguments.only!r} in its name")
    if min(arguments.cache_mb, arguments.rate) < 1:
        parser.error("--cache-mb and --rate must be at least 1")

    print_row(["trace", "Trine", *POLICIES, "values stored", "keys/s"])
    print_row(["---"] * 6)
    results = {name: measure(name, arguments) for name in chosen}
    shortfalls = [f"{name}: {max(redis) - own:.3f} behind Redis" for name, (own, *redis) in results.items() if own < max(redis) - TOLERANCE]
    if len(chosen) == len(TRACES):
        means = [fmean(column) for column in zip(*results.values())]
        print_row(["mean", *(f"{mean:.3f}" for mean in means), "", ""])
        if means[0] <= max(means[1:]):
            shortfalls.append("mean: not ahead of Redis")
    if shortfalls:
        sys.exit("\n".join(shortfalls))


if __name__ == "__main__":
    main()
