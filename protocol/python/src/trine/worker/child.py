"""A worker process, as its supervisor sees it. They share the journal and a socket pair:

    supervisor -- a line for each request to stop --> worker      the end of the stream is one too, so no worker outlives its supervisor
               -- a line for each `Death` of an earlier process -->
               -- `busy N` when the number of slots changes that the jobs of retired processes occupy -->
               <-- lines of JSON: `ready` with the settings for the cluster, `started` after the start hooks, `samples` of the metrics,
                   `inherited` for each `Death` that it takes, `retiring` if it wants a successor, `ends_within` after the last job, and
                   finally `ended` or `unfit`

The exit code does not say whether the process has ended in order, because a task can choose any.

The *journal* is shared memory that lists the jobs of the process. `Child` polls it, has its `Keeper` renew those jobs, and kills a process
that is blocked. *Suspects* are the jobs of an earlier process that has died, which this one runs first.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import IO, Any

from .. import wire
from .._client.client import Caller
from .._client.phrases import DIED
from .._reporting.attempts import elapsed_ms
from .._runtime.clock import lease_time
from .._runtime.within import within
from .attempt import CLEAN_UP_S
from .deaths import Death
from .journal import Entry, Journal, Record, State
from .keeper import NOTICE_S, Keeper, is_overdue, occupies_slot
from .logs import log_event
from .metrics import Metrics
from .stalls import LOOK_S, STALL_S, Stalls

# A process sends its metrics this often. They are also its heartbeat.
REPORT_S = 0.25
REPORT_BYTES_MAX = 16 * 1024 * 1024
# How often the supervisor reads the journal.
JOURNAL_POLL_S = 0.1
# A worker has this long to end after its grace period, and the supervisor as long for the reports that follow.
END_S = 15.0
# A node may still answer a request of a process that has just died.
LATE_ANSWER_S = 1.0


class Child:
    def __init__(self, concurrency: int, suspects: Sequence[Entry], connect: Callable[[dict[str, Any]], Caller], metrics: Metrics) -> None:
        self._file = _journal_file()
        self._journal = Journal(concurrency, self._file.fileno())
        self._connect = connect
        self._metrics = metrics
        for journal_slot, entry in enumerate(suspects):
            self._journal.enter(journal_slot, entry, State.SUSPECT)
        self.keeper: Keeper | None = None
        self.samples: dict[str, float] = {}
        # All that the process has sent besides its metrics.
        self.status: dict[str, Any] = {}
        self._heard_at = time.monotonic()
        self._stops_sent = 0
        # When the process should have ended.
        self._deadline = math.inf
        self._is_killed = False
        self._is_killed_for_timeout = False
        self._busy_elsewhere = 0
        self._scanning: asyncio.Task[None] | None = None
        # The deaths that were sent to the process, and for which it cannot have called the hooks.
        self.unannounced_deaths: list[Death] = []
        # How many of those it has taken. It calls their hooks once it has started.
        self._deaths_taken = 0

    @property
    def was_ready(self) -> bool:
        """Whether the process has loaded its program."""
        return "ready" in self.status

    @property
    def has_ended_in_order(self) -> bool:
        return "ended" in self.status

    @property
    def is_retiring(self) -> bool:
        return "retiring" in self.status

    @property
    def has_started(self) -> bool:
        """Whether the process has run its start hooks."""
        return "started" in self.status

    @property
    def is_ending(self) -> bool:
        return self.is_retiring or self._stops_sent > 0 or self._process.returncode is not None

    @property
    def is_idle(self) -> bool:
        return self.has_started and not any(self._journal.records())

    @property
    def busy_slots(self) -> int:
        now = lease_time()
        return sum(occupies_slot(record, now) for record in self._journal.records())

    @property
    def waiting_suspects(self) -> int:
        return sum(record.state is State.SUSPECT for record in self._journal.records())

    def pass_on_suspects(self) -> list[Entry]:
        return self.keeper.pass_on_suspects() if self.keeper else []

    async def start(self, arguments: Sequence[str], ready: dict[str, Any] | None, busy_elsewhere: int, *, cache_bytecode: bool) -> None:
        """ready: What an earlier process has sent as `ready`. With it, the suspects can be renewed while this one loads its program."""
        self._busy_elsewhere = busy_elsewhere
        if ready:
            self._create_keeper(ready)
        ours, theirs = socket.socketpair()
        flags = _interpreter_flags(cache_bytecode=cache_bytecode)
        with theirs, self._file:
            descriptors = [theirs.fileno(), self._file.fileno()]
            link = json.dumps([*descriptors, sys.path, busy_elsewhere])
            command = [sys.executable, *flags, "-m", "trine.worker", "--supervisor", link, *arguments]
            # In a session of its own, it does not get the terminal's Ctrl-C before it can handle it, and its children end with it.
            self._process = await asyncio.create_subprocess_exec(*command, pass_fds=descriptors, start_new_session=True)
        reader, self._writer = await asyncio.open_connection(sock=ours, limit=REPORT_BYTES_MAX)
        self._listening = asyncio.create_task(self._listen(reader))
        self._watching = asyncio.create_task(self._watch())

    def send_deaths(self, deaths: Sequence[Death]) -> None:
        self.unannounced_deaths += deaths
        self._writer.write(b"".join(death.line() for death in deaths))

    def set_busy_elsewhere(self, slots: int) -> None:
        if slots != self._busy_elsewhere:
            self._busy_elsewhere = slots
            self._writer.write(b"busy %d\n" % slots)

    def stop(self, stops: int, grace: float) -> None:
        """stops: How often a stop was requested. The first lets the jobs finish, and the second has them given back."""
        if stops <= self._stops_sent:
            return
        self._writer.write(b"stop\n" * (stops - self._stops_sent))
        self._stops_sent = stops
        allowed_s = grace if stops == 1 else 0
        self._deadline = min(self._deadline, time.monotonic() + allowed_s)

    def kill(self) -> None:
        log_event("killing", logging.ERROR, process=self._process.pid)
        self._is_killed = True
        self._kill_group()

    async def wait(self) -> int:
        """Waits for the end of the process, kills its children, and returns its exit code."""
        code = await self._process.wait()
        self._kill_group()
        with suppress(asyncio.TimeoutError):  # A process that has left the group may keep the socket open.
            await within(self._listening, REPORT_S)
        self._writer.close()
        return code

    @property
    def had_jobs(self) -> bool:
        return any(record.state is State.RUNNING or record.may_be_stuck for record in self._journal.records())

    async def settle(self, code: int, *, has_successor: bool) -> list[Entry]:
        """After the end of the process: reports on its jobs, and returns the suspects."""
        death = self._death(code)
        try:
            if self.keeper:
                if self.was_ready and not self.has_ended_in_order:
                    self.keeper.caller.spawn(self._return_unseen(self.keeper))
                may_be_from_outside = code == -signal.SIGKILL and not self._is_killed
                settling = self.keeper.settle(death, has_successor=has_successor and self.was_ready, may_be_from_outside=may_be_from_outside)
                return await within(settling, END_S)
        except asyncio.TimeoutError:
            log_event("cannot report the jobs of a process", logging.ERROR, process=self._process.pid)
        finally:
            self._watching.cancel()
            if self._scanning:
                self._scanning.cancel()
            self._journal.close()
        return []

    def _death(self, code: int) -> str | None:
        """Why the process has ended, for `Keeper.settle`: empty if it was killed for a job's timeout, and None if no job is to blame."""
        if self._is_killed:
            return "" if self._is_killed_for_timeout else None
        if self.has_ended_in_order:
            return None
        return f"{DIED}: {_cause(code)} while it ran this job alone"

    @staticmethod
    async def _return_unseen(keeper: Keeper) -> None:
        """Gives back the jobs that were delivered to the process but are not in its journal. It looks twice: the process may have died with
        a request for jobs open, which a node answers only after the first look.
        """
        for pause_s in (JOURNAL_POLL_S, LATE_ANSWER_S):
            await asyncio.sleep(pause_s)
            await keeper.return_unseen(has_ended=True)

    def _create_keeper(self, ready: dict[str, Any]) -> None:
        if not ready["cluster"]:  # The program's cluster is in the memory of its process.
            return
        caller = self._connect(ready["cluster"])
        self.keeper = Keeper(caller, ready["queues"], ready["consumer"], self._journal, self._metrics)
        self.keeper.has_hooks = ready.get("on_dead", False)

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        with suppress(OSError, ValueError):  # It has died in the middle of a line.
            async for line in reader:
                message = json.loads(line)
                self._heard_at = time.monotonic()
                self.samples = message.pop("samples", self.samples)
                self._deaths_taken += message.pop("inherited", 0)
                self.status |= message
                if self.has_started:  # It may have called the hooks, and may die of one, so these deaths are not passed on again.
                    del self.unannounced_deaths[: self._deaths_taken]
                    self._deaths_taken = 0
                if "ready" in message:
                    self._create_keeper(message["ready"])
                if "ends_within" in message:  # A stop hook that hangs must not hold up the successor for ever.
                    self._deadline = min(self._deadline, self._heard_at + message["ends_within"])

    async def _watch(self) -> None:
        """Renews the jobs in the journal, and steps in if the process is blocked or late."""
        # The process warns of its own stalls, but cannot while its event loop is blocked.
        stalls = Stalls("all slots are held up by a job that blocks the event loop")
        looked_at = lease_time()
        while True:
            await asyncio.sleep(JOURNAL_POLL_S)
            records = list(self._journal.records())
            now = lease_time()
            if now >= looked_at + LOOK_S:
                looked_at = now
                stalls.look(_running_jobs(records, now), is_full=time.monotonic() - self._heard_at > STALL_S)
            if self.keeper:
                for record in records:
                    self.keeper.renew(record, now)
            if self._process.returncode is None and not self._is_killed:
                self._check_process(records, now)

    def _check_process(self, records: list[Record], now: float) -> None:
        silent_s = time.monotonic() - self._heard_at
        late_s = time.monotonic() - self._deadline
        is_blocked = silent_s > 3 * REPORT_S and self.was_ready and not self.has_ended_in_order
        has_running_job = any(record.state is State.RUNNING for record in records)
        has_stuck_job = any(record.may_be_stuck for record in records)
        # A process ends by itself if a function goes on after its timeout, unless that function blocks it.
        is_blocked_after_timeout = is_blocked and has_stuck_job and silent_s > CLEAN_UP_S + NOTICE_S
        has_overdue_job = is_blocked_after_timeout or any(is_overdue(record, now) for record in records)
        # A job that blocks the event loop keeps the process from acting on the end of its grace period.
        ignores_stop = is_blocked and has_running_job and late_s > NOTICE_S

        if late_s > END_S or ignores_stop or has_overdue_job:
            self._is_killed_for_timeout = has_overdue_job
            self.kill()
        elif late_s > 0 and not self.was_ready:  # It reads no request to stop while it imports the program.
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, signal.SIGTERM)
        elif is_blocked and self.keeper:
            is_scanning = self._scanning is not None and not self._scanning.done()
            if not is_scanning:
                self._scanning = asyncio.create_task(self._scan_for_unseen(self.keeper))

    @staticmethod
    async def _scan_for_unseen(keeper: Keeper) -> None:
        await keeper.return_unseen(has_ended=False)
        await asyncio.sleep(REPORT_S)  # The next scan begins only after this task has ended.

    def _kill_group(self) -> None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)


def _running_jobs(records: list[Record], now: float) -> list[wire.RunningJob]:
    running = [record for record in records if record.state is State.RUNNING]
    return [wire.RunningJob(each.entry.queue, each.entry.id, each.entry.task, elapsed_ms(now - each.begun)) for each in running]


def _journal_file() -> IO[bytes]:
    # A Python that was built for an old C library lacks the call on Linux too.
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("trine-journal"), "r+b")
    return tempfile.TemporaryFile()


def _interpreter_flags(*, cache_bytecode: bool) -> list[str]:
    """The flags that make a new Python behave like this one."""
    flags = list(subprocess._args_from_interpreter_flags())  # type: ignore[attr-defined]
    if not cache_bytecode:
        flags.append("-B")
    # The standard library's list leaves out `-u`.
    if getattr(sys.stdout, "write_through", False):
        flags.append("-u")
    return flags


def _cause(code: int) -> str:
    if code >= 0:
        return f"the process exited with code {code}"
    number = -code
    if number == signal.SIGKILL:
        return "SIGKILL ended the process, as the kernel does when memory runs out,"
    try:
        name = signal.Signals(number).name
    except ValueError:
        name = f"signal {number}"
    return f"{name} ended the process"
