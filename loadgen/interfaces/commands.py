"""The operations that are whole processes: the command line, the start of a Python program, and their peers."""

from __future__ import annotations

import json
import random
import shutil
import sys
import time
from collections.abc import Callable
from itertools import count as count_from
from typing import NamedTuple

from builds import Build
from processes import Failed, cpu_seconds_of_ended_children
from rows import Side
from servers import Redis

BATCH = 250
FIRST_SEND = "import trine.sync\nt = trine.sync.connect()\n@t.task(queue='first')\ndef f(x: int): ...\nf.send(1)"
FIRST_PUSH = "import os, redis\nredis.from_url(os.environ['REDIS_URL']).rpush('first', 1)"


class Operation(NamedTuple):
    once: Callable[[], object]
    prepare: Callable[[int], object] = lambda count: None


def _job(text: str) -> str:
    return json.dumps({"task": "find", "args": [text]})


class Command:
    """Has the methods of a `Driver`, for one side of one row."""

    def __init__(self, build: Build, redis: Redis, side: Side, name: str) -> None:
        self._build = build
        self._folder = build.place.folder
        self._run = build.place.run
        self._redis = redis
        self._name = name
        self._units = side.units
        self._value = b"x" * side.size
        self._operation = self._operations()[side.op]

    def prepare(self, count: int) -> None:
        self._operation.prepare(count)

    def run(self, count: int) -> float:
        began = time.perf_counter()
        for _ in range(count):
            self._operation.once()
        return time.perf_counter() - began

    def cpu_seconds(self) -> float:
        return cpu_seconds_of_ended_children()

    def close(self) -> None:
        shutil.rmtree(self._folder / "restored", ignore_errors=True)

    def _operations(self) -> dict[str, Operation]:
        name, value, units, redis = self._name, self._value, self._units, self._redis.cli
        lines = (value + b"\n") * units
        pushes = b"*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n$%d\r\n%s\r\n" % (len(value), value) * units
        restores = count_from()
        return {
            "import": Operation(lambda: self._run(sys.executable, "-c", "import trine.sync")),
            "redis_import": Operation(lambda: self._run(sys.executable, "-c", "import redis")),
            "first_send": Operation(lambda: self._run(sys.executable, "-c", FIRST_SEND)),
            "redis_first_send": Operation(lambda: self._run(sys.executable, "-c", FIRST_PUSH)),
            "push": Operation(lambda: self._trine("queue", "push", name, feed=value)),
            "redis_push": Operation(lambda: redis("-x", "rpush", "q", feed=value)),
            "push_lines": Operation(lambda: self._trine("queue", "push", name, "--lines", feed=lines)),
            "redis_push_lines": Operation(lambda: redis("--pipe", feed=pushes)),
            "pull": Operation(
                lambda: self._check_lines(self._trine("queue", "pull", name, "--count", str(units), "--ack")),
                lambda count: self._send([value.decode()] * units * count),
            ),
            "redis_pull": Operation(
                lambda: self._check_lines(redis("lpop", "q", str(units))), lambda count: redis("--pipe", feed=pushes * count)
            ),
            "put": Operation(lambda: self._trine("cache", "put", name, feed=value)),
            "redis_put": Operation(lambda: redis("-x", "set", name, feed=value)),
            "search": Operation(lambda: self._trine("job", "search", "needle", "--within", "5m"), self._need_jobs),
            "grep": Operation(lambda: self._run("grep", "-i", "needle", "jobs"), self._need_jobs),
            "backup": Operation(lambda: self._trine("backup", "--force", "again.bak"), self._need_backup),
            "copy": self._on_backup("cp plain.bak copy && sync copy"),
            "compress": Operation(lambda: self._trine("backup", "--force", "--compress", "small.bak"), self._need_backup),
            "gzip": self._on_backup("gzip -1 <plain.bak >small.gz && sync small.gz"),
            "restore": Operation(lambda: self._trine("restore", "plain.bak", "--data-dir", f"restored/{next(restores)}"), self._need_backup),
            "copy_thrice": self._on_backup("for i in 1 2 3; do cp plain.bak copy$i && sync copy$i; done"),
        }

    def _on_backup(self, script: str) -> Operation:
        return Operation(lambda: self._run("sh", "-c", script), self._need_backup)

    def _trine(self, *arguments: str, feed: bytes = b"") -> bytes:
        return self._run(self._build.trine, *arguments, feed=feed)

    def _check_lines(self, printed: bytes) -> None:
        if (lines := printed.count(b"\n")) != self._units:
            raise Failed(f"{lines} lines of {self._units} were printed")

    def _send(self, bodies: list[str], queue: str = "") -> None:
        for first in range(0, len(bodies), BATCH):
            messages = [{"body": {"text": body}} for body in bodies[first : first + BATCH]]
            self._build.nodes.post("queue/send-batch", queue=queue or self._name, messages=messages)

    def _need_jobs(self, _count: int) -> None:
        """Leaves the nodes with only these jobs, half of them in the history, and writes them into a file too."""
        if (self._folder / "jobs").exists():
            return
        nodes, queue = self._build.nodes, "searched"
        nodes.start_afresh()
        bodies = [_job("needle"), *(_job(random.randbytes(80).hex()) for _ in range(self._units - 1))]
        self._send(bodies, queue)
        for _ in range(self._units // 2 // BATCH):
            deliveries = nodes.post("queue/receive", queue=queue, count_max=BATCH)["messages"]
            nodes.post("queue/ack-batch", queue=queue, receipts=[delivery["receipt"] for delivery in deliveries])
        (self._folder / "jobs").write_text("\n".join(bodies))

    def _need_backup(self, _count: int) -> None:
        """Leaves the nodes with only jobs of about 1,000 bytes, which compress to half."""
        if (self._folder / "plain.bak").exists():
            return
        self._build.nodes.start_afresh()
        self._send([_job(random.randbytes(480).hex()) for _ in range(self._units * 1000)], "backed-up")
        self._trine("backup", "plain.bak")
