"""Keeps a number of worker processes running, and starts new ones when the source changes.

The supervisor does not import the program, so no task can harm it. A process that ends unasked is replaced. One that is *unfit*, because
it cannot load its program or is refused by the cluster, ends them all: its successor would fail in the same way. With `reload`, its
successor waits for the next change instead.

A process that *retires* takes no more jobs, and finishes those that it has. Its successor starts meanwhile. If that one is unfit, it
may need a port or a file that the old process still has, so it gets another try after that process has ended.

A process whose event loop is blocked cannot warn of a stall, so the supervisor does.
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

from .._client.client import PerLoop, Settings
from .._client.tls import Tls
from .._runtime.threads import in_own_thread
from .._runtime.within import within
from . import deadlines
from .child import JOURNAL_POLL_S, Child
from .deaths import Death
from .journal import Entry
from .logs import log_event
from .metrics import GAUGES, Metrics
from .retired import Retired

# The exit code if a worker cannot work, as for a wrong argument.
UNFIT = 2
# How often `reload` scans the source files.
WATCH_S = 0.3
# The pause before a replacement doubles within these bounds, while workers die without a job and live for less than the longest.
RESTART_S_MIN = 0.1
RESTART_S_MAX = 10.0


def sources(root: str) -> dict[str, tuple[int, int]]:
    """Time and size of the Python files below a folder, without hidden folders, caches and virtual environments."""
    found = {}
    for folder, subfolders, files in os.walk(root):
        # `os.walk` enters only the folders that are left in its list.
        is_made_by_tool = folder != root and ("pyvenv.cfg" in files or "CACHEDIR.TAG" in files)
        if is_made_by_tool:
            subfolders.clear()
        else:
            subfolders[:] = [name for name in subfolders if not _is_ignored(name)]
        for name in files:
            if not name.endswith(".py"):
                continue
            path = os.path.join(folder, name)
            with suppress(OSError):  # An editor replaces it just now.
                status = os.stat(path)
                found[path] = (status.st_mtime_ns, status.st_size)
    return found


def _is_ignored(folder: str) -> bool:
    return folder.startswith(".") or folder in ("__pycache__", "node_modules")


class Supervisor:
    def __init__(self, arguments: Sequence[str], processes: int, concurrency: int, grace: float | None, *, reload: bool) -> None:
        self._arguments = arguments
        self._processes = processes
        self._concurrency = concurrency
        self._grace = grace
        self._reload = reload
        self._children: set[Child] = set()
        # The clients for the cluster, by their settings as JSON.
        self._clients: dict[str, PerLoop] = {}
        # The counters of the processes that have ended, and of the jobs that the supervisor has reported.
        self._metrics = Metrics(0)
        # How often a stop was requested.
        self._stops = 0
        self._exit_code = 0
        # A client for the relay, once a process has loaded the program and sent its settings.
        self.cluster: asyncio.Future[PerLoop] = asyncio.get_running_loop().create_future()
        # Set by a stop or a change of the source. Each version of the source has its own event.
        self._version_over = asyncio.Event()

    def stop(self) -> None:
        if self._grace is None and not self._stops:
            asyncio.get_running_loop().call_later(deadlines.KILL_S, self._kill_children)
        self._stops += 1
        self._stop_children()

    def _kill_children(self) -> None:
        for child in self._children:
            child.kill()

    def _stop_children(self) -> None:
        self._version_over.set()
        for child in self._children:
            self._stop_child(child)

    def _stop_child(self, child: Child) -> None:
        # For the child, a reload is a first request to stop.
        child.stop(max(self._stops, 1), deadlines.grace_s(self._grace))

    def samples(self) -> dict[str, float]:
        total = self._metrics.samples
        for child in self._children:
            for name, value in child.samples.items():
                total[name] += value
        # A process shares its slots with its retired predecessors.
        total["concurrency"] = min(total["concurrency"], self._processes * self._concurrency)
        return total

    async def run(self) -> int:
        """Returns the exit code."""
        watching = None
        if self._reload:
            watching = asyncio.create_task(self._watch(sources(".")))
        loops = [self._keep_one_running() for _ in range(self._processes)]
        await asyncio.gather(*loops)
        if watching:
            watching.cancel()
        for caller in self._clients.values():
            await caller.close()
        return self._exit_code

    async def _watch(self, previous: dict[str, tuple[int, int]]) -> None:
        while True:
            await asyncio.sleep(WATCH_S)
            current = await in_own_thread(lambda: sources("."), "trine-reload")
            if current != previous and not self._stops:
                changes = current.items() ^ previous.items()
                first_path, _ = min(changes)
                log_event("reloading", file=first_path)
                self._stop_children()
                self._version_over = asyncio.Event()
            previous = current

    async def _keep_one_running(self) -> None:
        """Runs one process after another, and passes what each leaves behind to its successor."""
        pause_s = RESTART_S_MIN
        ready: dict[str, Any] | None = None
        suspects: list[Entry] = []
        deaths: list[Death] = []
        retired = Retired(self._concurrency)
        # Suspects get a process even after a stop, which has them given back. So do dead jobs, for their hooks.
        while not self._stops or suspects or deaths:
            version_over = self._version_over
            begun = time.monotonic()
            child = Child(self._concurrency, suspects, self._connect, self._metrics)
            has_predecessors = bool(retired.children)
            ending = await self._start(child, ready, retired.busy_slots, version_over, deaths)
            retired.successor = child
            await self._until_replaceable(child, ending, retired, version_over)
            ready = child.status.get("ready", ready)

            if not ending.done():
                self._metrics.counters["restarts_total"] += 1
                suspects = child.pass_on_suspects()
                deaths = []
                retired.children.add(child)
                retired.spawn(self._see_out(child, ending, child.status["ready"], retired, version_over))
                continue

            code = ending.result()
            had_jobs = child.had_jobs  # `settle` closes the journal.
            # A negative code is a signal, which says nothing about the program.
            failed_to_load = not child.was_ready and code >= 0
            is_unfit = "unfit" in child.status or failed_to_load
            has_successor = not version_over.is_set() and not is_unfit
            suspects = await child.settle(code, has_successor=has_successor)

            deaths = self._deaths_left_by(child, ready, retired, may_start_again=not self._stops)

            if version_over.is_set():
                self._note_exit(child, code)
            elif is_unfit and has_predecessors and not child.has_started:
                log_event("starting again after the retired processes have ended", logging.WARNING)
                await retired.wait()
            elif is_unfit and self._reload:
                log_event("waiting for a change", logging.WARNING)
                await version_over.wait()
            elif is_unfit:
                self._exit_code = UNFIT if self._processes > 1 else (code or 1)
                self.stop()
            else:
                self._metrics.counters["restarts_total"] += 1
                has_retired = bool(child.status.get("ended"))
                if has_retired:
                    continue
                lived_s = time.monotonic() - begun
                if had_jobs or lived_s > RESTART_S_MAX:
                    pause_s = RESTART_S_MIN
                else:
                    pause_s = min(2 * pause_s, RESTART_S_MAX)
                # A crash that a job may have caused is no reason to hold up the other jobs.
                delay_s = 0 if had_jobs or suspects else pause_s
                log_event("replacing a process", logging.ERROR, exit_code=code, pause_s=delay_s, suspects=len(suspects))
                if delay_s:
                    with suppress(asyncio.TimeoutError):
                        await within(version_over.wait(), delay_s)
        await retired.wait()

    async def _until_replaceable(self, child: Child, ending: asyncio.Task[int], retired: Retired, version_over: asyncio.Event) -> None:
        """Returns when the process has ended, or retires and leaves room for a successor."""
        while not ending.done():
            child.set_busy_elsewhere(retired.busy_slots)
            wants_successor = child.is_retiring and not version_over.is_set()
            if wants_successor and retired.leaves_a_slot(child):
                return
            await asyncio.wait([ending], timeout=JOURNAL_POLL_S)

    async def _see_out(
        self, child: Child, ending: asyncio.Task[int], ready: dict[str, Any], retired: Retired, version_over: asyncio.Event
    ) -> None:
        """Reports on the jobs of a retired process after its end.

        Its successor is at work by then, so the suspects that it leaves get a process that takes no other jobs. So do the dead jobs, if
        the successor cannot call their hooks.
        """
        code = await ending
        if not child.has_ended_in_order and not version_over.is_set():
            log_event("a retired process has died", logging.ERROR, exit_code=code)
        self._note_exit(child, code)
        # A process that has failed without a job would do so again.
        may_go_on = child.had_jobs or child.has_ended_in_order
        suspects = await child.settle(code, has_successor=may_go_on and not version_over.is_set())
        deaths = self._deaths_left_by(child, ready, retired, may_start_again=False)
        retired.children.remove(child)
        if retired.send_to_successor(deaths):
            deaths = []
        await self._run_apart(suspects, deaths, ready, retired, version_over)

    def _deaths_left_by(self, child: Child, ready: dict[str, Any] | None, retired: Retired, *, may_start_again: bool) -> list[Death]:
        """The dead jobs whose hooks another process has to call. Those whose reports are still on their way follow by themselves.

        may_start_again: Whether the deaths of a process that has never started get another one, which may fail in the same way.
        """

        def pass_on_later(death: Death) -> None:
            if not retired.send_to_successor([death]) and ready and not self._stops:
                retired.spawn(self._run_apart([], [death], ready, retired, self._version_over))

        unannounced = child.unannounced_deaths if child.has_started or may_start_again else []
        return unannounced + (child.keeper.take_deaths(pass_on_later) if child.keeper else [])

    async def _run_apart(
        self, suspects: list[Entry], deaths: list[Death], ready: dict[str, Any], retired: Retired, version_over: asyncio.Event
    ) -> None:
        """Starts a process that takes no new jobs. If a timeout retires it, the suspects that it has not started get the next such process."""
        while suspects or deaths:
            child = Child(self._concurrency, suspects, self._connect, self._metrics)
            retired.children.add(child)
            # The process is told that all slots are busy elsewhere, so it fetches no job.
            ending = await self._start(child, ready, self._concurrency, version_over, deaths)
            while not ending.done() and not child.is_retiring:
                if child.is_idle:
                    self._stop_child(child)
                await asyncio.wait([ending], timeout=JOURNAL_POLL_S)
            suspects = child.pass_on_suspects() if child.is_retiring else []
            deaths = []
            retired.spawn(self._see_out(child, ending, ready, retired, version_over))

    def _note_exit(self, child: Child, code: int) -> None:
        """A process that fails during a stop gives the supervisor its exit code."""
        # A service manager sends SIGTERM to each process, even to one that has no handler yet. That is no failure.
        has_failed = not child.has_ended_in_order and code != -signal.SIGTERM
        if self._stops and has_failed and not self._exit_code:
            self._exit_code = 1

    async def _start(
        self, child: Child, ready: dict[str, Any] | None, busy_elsewhere: int, version_over: asyncio.Event, deaths: list[Death]
    ) -> asyncio.Task[int]:
        """Starts a process, and returns the task that ends with its exit code."""
        # Cached bytecode has the time of its source in whole seconds, so it could hide a quick edit.
        await child.start(self._arguments, ready, busy_elsewhere, cache_bytecode=not self._reload)
        self._children.add(child)
        child.send_deaths(deaths)
        if version_over.is_set():
            self._stop_child(child)
        return asyncio.create_task(self._wait_for(child))

    async def _wait_for(self, child: Child) -> int:
        code = await child.wait()
        self._children.remove(child)
        # The counters of a process outlast it, so that the sums never fall.
        for name, value in child.samples.items():
            if name not in GAUGES:
                self._metrics.counters[name] += value
        return code

    def _connect(self, cluster: dict[str, Any]) -> PerLoop:
        """A client with the settings of the program. It connects when a job first needs it."""
        key = json.dumps(cluster)
        if key not in self._clients:
            credentials = bytes.fromhex(cluster["credentials"])
            tls = Tls(cluster["tls"]) if cluster["tls"] else None
            settings = Settings(cluster["endpoints"], f"supervisor-{os.getpid()}", credentials, cluster["deadline_s"], tls=tls)
            self._clients[key] = PerLoop(settings)
            if not self.cluster.done():
                self.cluster.set_result(PerLoop(settings))
        return self._clients[key]
