"""Runs the same faults against Celery with beat on three Trine nodes and on a Redis that syncs each write, and prints a table.

    TRINE=/path/to/trine python3 -m tests.trial_celery [FAULT ...]

A worker with two processes has a backlog in which every other task has `acks_late`. The fault hits while it runs one task of each kind.
A second worker joins when the visibility timeout, which is the same on both brokers, has passed. A task is lost if it never ends, and
doubled if it starts twice. The exit code is 1 if Trine stops, loses or doubles more than Redis, or more than its manual allows.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

from kombu.exceptions import OperationalError

from tests.faults import FAULT_S, VISIBILITY_S, OwnRedis, happens, inject, start_servers, tabulate
from tests.frameworks.celery_project import Project, until
from tests.frameworks.network import Network
from tests.own_nodes import OwnNodes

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
        with inject(fault, self._servers, self._network, self._victims, self._start_victims):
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
        nodes, redis = start_servers(stack)
        project = partial(Project, nodes.endpoints, task_ignore_result=True, broker_transport_options={"visibility_timeout": VISIBILITY_S})
        url = f"redis://{redis.endpoints}"
        on_trine, on_redis = stack.enter_context(project()), stack.enter_context(project(broker_url=url, result_backend=url))
        until(lambda: on_trine.t.status().level >= 6)
        with ThreadPoolExecutor() as threads:
            return list(threads.map(lambda trial: trial.run(fault), [Trial(on_trine, nodes), Trial(on_redis, redis)]))


if __name__ == "__main__":
    columns = ["stopped", "lost", "doubled", "lost with `acks_late`", "doubled with `acks_late`"]
    sys.exit(tabulate(sys.argv[1:], columns, compare, ALLOWED))
