"""Keeps a number of worker processes running, and starts new ones when the source changes.

The supervisor does not import the program, so no task can harm it. A process that ends unasked is replaced. One that cannot load its program
or is refused by the cluster ends them all, because its successor would fail in the same way; with `reload`, its successor waits for the next
change instead.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ..client import PerLoop, Settings
from ..tls import Tls
from ..within import within
from .child import Child
from .deaths import Death
from .journal import Entry
from .logs import say
from .metrics import GAUGES, Metrics

# The exit code if a worker cannot work, as for a wrong argument.
UNFIT = 2
WATCH_S = 0.3
# The pause before a replacement doubles within these bounds, while workers die without a job and live for less than the longest.
RESTART_S_MIN, RESTART_S_MAX = 0.1, 10.0


def sources(root: str) -> dict[str, tuple[int, int]]:
    """Time and size of the Python files below a folder, without hidden folders, caches and virtual environments."""
    found = {}
    for folder, folders, files in os.walk(root):
        is_foreign = folder != root and ("pyvenv.cfg" in files or "CACHEDIR.TAG" in files)
        folders[:] = [name for name in folders if not (is_foreign or name.startswith(".") or name in ("__pycache__", "node_modules"))]
        for path in (os.path.join(folder, name) for name in files if name.endswith(".py")):
            with suppress(OSError):  # An editor replaces it just now.
                status = os.stat(path)
                found[path] = (status.st_mtime_ns, status.st_size)
    return found


class Supervisor:
    def __init__(self, arguments: Sequence[str], processes: int, concurrency: int, grace: float, *, reload: bool) -> None:
        self._arguments, self._processes, self._concurrency, self._grace, self._reload = arguments, processes, concurrency, grace, reload
        self._children: set[Child] = set()
        self._clusters: dict[str, PerLoop] = {}
        # Of the processes that have ended, and of the jobs that the supervisor has reported.
        self._metrics = Metrics(0)
        self._stops = self._code = 0
        self.cluster: asyncio.Future[PerLoop] = asyncio.get_running_loop().create_future()
        """A client for the relay, once a process has loaded the program and told its settings."""
        # Set by a stop or a change of the source. Each version of the source has its own.
        self._over = asyncio.Event()

    def stop(self) -> None:
        self._stops += 1
        self._end_children()

    def _end_children(self) -> None:
        self._over.set()
        for child in self._children:
            child.stop(max(self._stops, 1), self._grace)

    def samples(self) -> dict[str, float]:
        total = self._metrics.samples.copy()
        for child in self._children:
            for name, value in child.samples.items():
                total[name] += value
        return total

    async def run(self) -> int:
        """Returns the exit code."""
        watching = asyncio.create_task(self._watch(sources("."))) if self._reload else None
        await asyncio.gather(*(self._keep_one() for _ in range(self._processes)))
        if watching:
            watching.cancel()
        for caller in self._clusters.values():
            await caller.close()
        return self._code

    async def _watch(self, seen: dict[str, tuple[int, int]]) -> None:
        while True:
            await asyncio.sleep(WATCH_S)
            before, seen = seen, await asyncio.to_thread(sources, ".")
            if seen != before and not self._stops:
                say("reloading", file=min(seen.items() ^ before.items())[0])
                self._end_children()
                self._over = asyncio.Event()

    async def _keep_one(self) -> None:
        pause_s, ready = RESTART_S_MIN, None
        suspects: list[Entry] = []
        deaths: list[Death] = []
        # Suspects get a process even after a stop, which has them given back. So do dead jobs, for their hooks.
        while not self._stops or suspects or deaths:
            over, begun = self._over, time.monotonic()
            child = Child(self._concurrency, suspects, self._connect, self._metrics)
            code = await self._run(child, ready, over, deaths)
            had_jobs, ready = child.had_jobs, child.said.get("ready", ready)
            is_unfit = "unfit" in child.said or ("ready" not in child.said and code >= 0)
            suspects = await child.settle(code, has_successor=not over.is_set() and not is_unfit)
            # A process that has been ready may have called the hooks, and may have died of one.
            unheard = deaths if "ready" not in child.said and not self._stops else []
            deaths = [*unheard, *(child.keeper.deaths if child.keeper else ())]
            if over.is_set():
                # A service manager signals each process, also one that has no handler yet.
                if self._stops and "ended" not in child.said and code != -signal.SIGTERM:
                    self._code = self._code or 1
            elif is_unfit and self._reload:
                say("waiting for a change", logging.WARNING)
                await over.wait()
            elif is_unfit:
                self._code = UNFIT if self._processes > 1 else code or 1
                self.stop()
            else:
                self._metrics.samples["restarts_total"] += 1
                if child.said.get("ended"):
                    continue
                pause_s = RESTART_S_MIN if had_jobs or time.monotonic() - begun > RESTART_S_MAX else min(2 * pause_s, RESTART_S_MAX)
                is_at_once = had_jobs or bool(suspects)
                say("replacing a process", logging.ERROR, exit_code=code, pause_s=0 if is_at_once else pause_s, suspects=len(suspects))
                if not is_at_once:
                    with suppress(asyncio.TimeoutError):
                        await within(over.wait(), pause_s)

    async def _run(self, child: Child, ready: dict[str, Any] | None, over: asyncio.Event, deaths: list[Death]) -> int:
        # Cached bytecode has the time of its source in whole seconds, so it could hide a quick edit.
        await child.start(self._arguments, ready, cache_bytecode=not self._reload)
        self._children.add(child)
        child.pass_on(deaths)
        if over.is_set():
            child.stop(max(self._stops, 1), self._grace)
        code = await child.wait()
        self._children.remove(child)
        for name, value in child.samples.items():
            if name not in GAUGES:
                self._metrics.samples[name] += value
        return code

    def _connect(self, cluster: dict[str, Any]) -> PerLoop:
        """A client with the settings of the program. It connects when a job first needs it."""
        key = json.dumps(cluster)
        if key not in self._clusters:
            credentials, tls = bytes.fromhex(cluster["credentials"]), Tls(cluster["tls"]) if cluster["tls"] else None
            settings = Settings(cluster["endpoints"], f"supervisor-{os.getpid()}", credentials, cluster["deadline_s"], tls=tls)
            self._clusters[key] = PerLoop(settings)
            if not self.cluster.done():
                self.cluster.set_result(PerLoop(settings))
        return self._clusters[key]
