"""Runs the faults of `trial_celery` against taskiq, on three Trine nodes and on the streams of a Redis that syncs each write.

    TRINE=/path/to/trine python3 -m tests.trial_taskiq [FAULT ...]

A worker that runs two tasks at a time has a backlog in which every other task is synchronous. A second worker joins when the visibility
timeout has passed, and leaves after the fault. The exit code is 1 if Trine stops, loses or doubles more than Redis or its manual allow.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from redis import RedisError
from taskiq.exceptions import SendTaskError

from tests.faults import FAULT_S, VISIBILITY_S, OwnRedis, happens, inject, start_servers, tabulate
from tests.frameworks import taskiq_app
from tests.frameworks.celery_project import kill, until
from tests.frameworks.network import Network
from tests.own_nodes import OwnNodes

TASKS = {f"{task}{number}": task for number in range(10) for task in ("awaiting", "blocking")}
SLOTS = 2


class Harm(NamedTuple):
    stopped: int = 0
    """Of the first worker or its successor, and of the second if it hangs in its shutdown."""
    lost: int = 0
    doubled: int = 0


# Only a task that was running may be harmed.
ALLOWED = {"outage": Harm(), "cut": Harm(doubled=SLOTS), "pause": Harm(doubled=SLOTS), "kill": Harm(doubled=SLOTS), "deploy": Harm()}


class Trial:
    def __init__(self, stack: ExitStack, servers: OwnNodes | OwnRedis, url: str) -> None:
        self._stack, self._servers = stack, servers
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (self._folder / "runs").touch()
        self._settings = {"folder": str(self._folder), "url": url, "visibility_s": VISIBILITY_S}
        self._network = stack.enter_context(Network(servers.endpoints))
        self._victims: list[subprocess.Popen[bytes]] = []

    def _start(self, **settings: object) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "taskiq", "worker", f"{taskiq_app.__name__}:broker", "--workers=1", f"--max-async-tasks={SLOTS}"]
        variables = {**os.environ, "SETTINGS_OF_TEST": json.dumps(self._settings | settings), "TMPDIR": str(self._folder)}
        worker = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        self._stack.callback(kill, worker)
        return worker

    def _start_victim(self) -> None:
        self._victims = [self._start(network=self._network.ports)]

    def _send(self, tasks: dict[str, str]) -> bool:
        async def send() -> None:
            broker = taskiq_app.make(self._settings)
            try:
                await broker.startup()
                for label, name in tasks.items():
                    await broker.get_all_tasks()[name].kiq(label)
            finally:
                await broker.shutdown()

        with suppress(SendTaskError, RedisError):
            asyncio.run(send())
            return True
        return False

    def _runs(self) -> list[str]:
        return (self._folder / "runs").read_text().splitlines()

    def run(self, fault: str) -> Harm:
        until(lambda: self._send(TASKS))
        self._start_victim()
        until(lambda: len(self._runs()) == SLOTS)
        with inject(fault, self._servers, self._network, self._victims, self._start_victim):
            end = time.monotonic() + FAULT_S
            (self._folder / "gate").touch()
            time.sleep(VISIBILITY_S + 1)
            second = self._start()
            # On Redis, a worker looks for abandoned messages only after it has received a new one.
            self._send({"during": "awaiting"})
            time.sleep(max(end - time.monotonic(), 0))

        until(lambda: self._send({"after": "awaiting"}))
        happens(lambda: {f"{label} ended" for label in TASKS} <= set(self._runs()))
        second.terminate()
        hangs = not happens(lambda: second.poll() is not None)
        kill(second)
        until(lambda: self._send({"last": "awaiting"}))
        has_stopped = not happens(lambda: "last ended" in self._runs())
        runs = Counter(self._runs())
        return Harm(has_stopped + hangs, sum(not runs[f"{label} ended"] for label in TASKS), sum(runs[label] > 1 for label in TASKS))


def compare(fault: str) -> list[Harm]:
    """The harm on Trine and on Redis."""
    with ExitStack() as stack:
        nodes, redis = start_servers(stack)
        trials = [Trial(stack, nodes, nodes.endpoints), Trial(stack, redis, f"redis://{redis.endpoints}")]
        with ThreadPoolExecutor() as threads:
            return list(threads.map(lambda trial: trial.run(fault), trials))


if __name__ == "__main__":
    sys.exit(tabulate(sys.argv[1:], Harm._fields, compare, ALLOWED))
