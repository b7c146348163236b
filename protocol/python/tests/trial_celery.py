"""Runs the same faults against Celery with beat on three Trine nodes and on a Redis that syncs each write, and prints a table.

    TRINE=/path/to/trine python3 -m tests.trial_celery [FAULT ...]

A worker with two processes has a backlog in which every other task has `acks_late`. The fault hits while it runs one task of each kind.
A second worker joins when the visibility timeout, which is the same on both brokers, has passed. A task is lost if it never ends, and
doubled if it starts twice. The exit code is 1 if Trine stops, loses or doubles more than Redis, or more than its manual allows.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kombu.exceptions import OperationalError

from tests.frameworks.celery_project import WAIT_S, Project, kill, until
from tests.frameworks.network import Network
from tests.own_nodes import OwnNodes

VISIBILITY_S = 5
FAULT_S = 25
TASKS = {f"{kind}{number}": task for number in range(10) for kind, task in (("early", "gated_acked_early"), ("late", "gated"))}
RUNNING = ("early0", "late0")


class Harm(NamedTuple):
    stopped: int = 0
    """Of beat, the producer and the first worker or its successor."""
    lost: int = 0
    doubled: int = 0
    lost_with_acks_late: int = 0
    doubled_with_acks_late: int = 0


# Only a task that was running may be harmed.
ALLOWED = {
    "outage": Harm(),
    "cut": Harm(doubled_with_acks_late=1),
    "pause": Harm(doubled_with_acks_late=1),
    "kill": Harm(lost=1, doubled_with_acks_late=1),
    "deploy": Harm(),
}


class OwnRedis:
    def __init__(self, folder: Path, port: int) -> None:
        self._folder, self._port = folder, port
        self.endpoints = f"127.0.0.1:{port}"

    async def start(self) -> None:
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(self._port), "--appendonly", "yes", "--appendfsync", "always"]
        self._process = subprocess.Popen(command, cwd=self._folder, stdout=subprocess.DEVNULL)  # noqa: ASYNC220
        until(self._listens)

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", self._port))

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def happens(condition: Callable[[], object]) -> bool:
    with suppress(AssertionError):
        return bool(until(condition))
    return False


class Trial:
    def __init__(self, project: Project, servers: OwnNodes | OwnRedis) -> None:
        self._project, self._servers = project, servers
        self._network = project.enter_context(Network(servers.endpoints))
        self._victims: list[subprocess.Popen[bytes]] = []

    def _start_victims(self) -> None:
        project, ports = self._project, self._network.ports
        schedule = {"tick": {"task": "tick", "schedule": 1, "options": {"queue": "ticks"}}}
        self._victims = [
            project.start("--hostname=first", "--queues=celery,first", network=ports),
            project.celery("beat", "--scheduler=celery.beat:Scheduler", beat_schedule=schedule, network=ports),
        ]

    def _ticks_wait(self) -> bool:
        with self._project.app.connection() as connection, suppress(*connection.channel_errors):
            return bool(connection.default_channel.queue_declare("ticks", passive=True).message_count)
        return False

    def _signal(self, number: int) -> None:
        for victim in self._victims:
            os.killpg(victim.pid, number)

    @contextmanager
    def _fault(self, name: str) -> Iterator[None]:
        if name == "outage":
            self._servers.kill()
            yield
            asyncio.run(self._servers.start())
        elif name == "cut":
            self._network.cut()
            yield
            self._network.heal()
        elif name == "pause":
            self._signal(signal.SIGSTOP)
            yield
            self._signal(signal.SIGCONT)
        else:
            for victim in self._victims:
                kill(victim) if name == "kill" else victim.terminate()
            yield
            for victim in self._victims:
                victim.wait(WAIT_S)
            self._start_victims()

    def _send(self, label: str, queue: str = "celery") -> bool:
        with suppress(OperationalError):
            self._project.send("note", label, queue=queue, ignore_result=True)
            return True
        return False

    def _ticks(self) -> int:
        return sum(run.startswith("tick") for run in self._project.runs())

    def run(self, fault: str) -> Harm:
        project = self._project
        for label, task in TASKS.items():
            project.send(task, label)
        self._start_victims()
        until(lambda: set(RUNNING) <= set(project.runs()) and self._ticks_wait())
        with self._fault(fault):
            end = time.monotonic() + FAULT_S
            for label in TASKS:
                project.open_gate(label)
            time.sleep(VISIBILITY_S + 1)
            project.start("--hostname=second", "--queues=celery,ticks")
            self._send("during")
            time.sleep(max(end - time.monotonic(), 0))

        works = [happens(partial(self._send, "after", "first")), happens(lambda: "after" in project.runs())]
        awaited = {f"{label} ended" for label in TASKS if (fault, label) != ("kill", "early0")}
        happens(lambda: awaited <= set(project.runs()) and not self._ticks_wait())
        # More ticks than a worker prefetches. They also give a repeated task the time to show.
        before = self._ticks()
        works.append(happens(lambda: self._ticks() > before + 10))
        runs = Counter(project.runs())
        lost = Counter(label.startswith("late") for label in TASKS if not runs[f"{label} ended"])
        doubled = Counter(label.startswith("late") for label, count in runs.items() if count > 1 and not label.endswith("ended"))
        return Harm(works.count(False), lost[False], doubled[False], lost[True], doubled[True])


def compare(fault: str) -> list[Harm]:
    """The harm on Trine and on Redis."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        reserved = stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        nodes, redis = OwnNodes(folder), OwnRedis(folder, reserved.getsockname()[1])
        for servers in (nodes, redis):
            stack.callback(servers.kill)
            asyncio.run(servers.start())
        project = partial(Project, nodes.endpoints, task_ignore_result=True, broker_transport_options={"visibility_timeout": VISIBILITY_S})
        url = f"redis://{redis.endpoints}"
        on_trine, on_redis = stack.enter_context(project()), stack.enter_context(project(broker_url=url, result_backend=url))
        until(lambda: on_trine.t.status().level >= 6)
        with ThreadPoolExecutor() as threads:
            return list(threads.map(lambda trial: trial.run(fault), [Trial(on_trine, nodes), Trial(on_redis, redis)]))


def main(faults: list[str]) -> int:
    if not set(faults) <= set(ALLOWED):
        sys.exit(f"the faults are {', '.join(ALLOWED)}")
    print("| fault | broker | stopped | lost | doubled | lost with `acks_late` | doubled with `acks_late` |\n" + "| --- " * 7 + "|")
    is_worse = False
    for fault in faults or ALLOWED:
        ours, theirs = compare(fault)
        for broker, harm in (("Trine", ours), ("Redis", theirs)):
            print(f"| {fault} | {broker} | {' | '.join(map(str, harm))} |", flush=True)
        is_worse |= any(own > min(limits) for own, *limits in zip(ours, theirs, ALLOWED[fault]))
    return is_worse


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
