"""A worker process, as its supervisor sees it. They share the journal and a socket pair:

    supervisor -- a line for each request to stop --> worker      the end of the stream is one too, so no worker outlives its supervisor
               -- a line for each `Death` of the process before -->
               <-- lines of JSON: `ready` with the way to the cluster, `samples` of the metrics, `ends_within` after the last job, and at
                   last `ended` or `unfit`

The exit code tells nothing, because a task can choose any.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from ..client import Caller
from ..clock import lease_time
from ..within import within
from .deaths import Death
from .history import DIED
from .journal import Entry, Journal, State
from .keeper import NOTICE_S, Keeper, is_overdue
from .logs import say
from .metrics import Metrics

REPORT_S = 0.25
REPORT_BYTES_MAX = 16 * 1024 * 1024
LOOK_S = 0.1
# A worker has this long to end after its grace period, and the supervisor as long for the reports that follow.
END_S = 15.0
# A node may still answer a request of a process that has just died.
LATE_ANSWER_S = 1.0


class Child:
    def __init__(self, concurrency: int, suspects: Sequence[Entry], connect: Callable[[dict[str, Any]], Caller], metrics: Metrics) -> None:
        # A Python that was built for an old C library lacks the call on Linux too.
        self._file = open(os.memfd_create("trine-journal"), "r+b") if hasattr(os, "memfd_create") else tempfile.TemporaryFile()  # noqa: SIM115
        self._journal, self._connect, self._metrics = Journal(concurrency, self._file.fileno()), connect, metrics
        for slot, entry in enumerate(suspects):
            self._journal.enter(slot, entry, State.SUSPECT)
        self.keeper: Keeper | None = None
        self.samples: dict[str, float] = {}
        self.said: dict[str, Any] = {}
        self._heard = time.monotonic()
        self._stops, self._due = 0, float("inf")
        self._is_killed = False
        self._searching: asyncio.Task[None] | None = None

    async def start(self, arguments: Sequence[str], ready: dict[str, Any] | None, *, cache_bytecode: bool) -> None:
        """ready: The line of an earlier process, by which the suspects stay hidden while this one loads its program."""
        if ready:
            self._keep(ready)
        ours, theirs = socket.socketpair()
        flags = [*subprocess._args_from_interpreter_flags(), *([] if cache_bytecode else ["-B"])]  # type: ignore[attr-defined]
        flags += ["-u"] if getattr(sys.stdout, "write_through", False) else []
        with theirs, self._file:
            descriptors = [theirs.fileno(), self._file.fileno()]
            command = [sys.executable, *flags, "-m", "trine.worker", "--supervisor", json.dumps([*descriptors, sys.path]), *arguments]
            # In a session of its own, it does not get the terminal's Ctrl-C before it can handle it, and its children end with it.
            self._process = await asyncio.create_subprocess_exec(*command, pass_fds=descriptors, start_new_session=True)
        reader, self._writer = await asyncio.open_connection(sock=ours, limit=REPORT_BYTES_MAX)
        self._listening, self._watching = asyncio.create_task(self._listen(reader)), asyncio.create_task(self._watch())

    def pass_on(self, deaths: Sequence[Death]) -> None:
        self._writer.write(b"".join(death.line() for death in deaths))

    def stop(self, stops: int, grace: float) -> None:
        """1 lets its jobs finish, 2 has them given back."""
        if stops > self._stops:
            self._writer.write(b"stop\n" * (stops - self._stops))
            self._stops, self._due = stops, min(self._due, time.monotonic() + (grace if stops == 1 else 0))

    async def wait(self) -> int:
        code = await self._process.wait()
        self._kill_group()
        with suppress(asyncio.TimeoutError):  # A process that has left the group may keep the socket open.
            await within(self._listening, REPORT_S)
        self._writer.close()
        return code

    @property
    def had_jobs(self) -> bool:
        return any(record.state in (State.RUNNING, State.OVERDUE) for record in self._journal.records())

    async def settle(self, code: int, *, has_successor: bool) -> list[Entry]:
        """After the end of the process: reports on its jobs, and returns the suspects."""
        death: str | None = f"{DIED}: {_cause(code)} while it ran this job alone"
        if self._is_killed or "ended" in self.said:
            death = "" if self._is_killed and any(is_overdue(record, lease_time()) for record in self._journal.records()) else None
        try:
            if self.keeper:
                if "ready" in self.said and "ended" not in self.said:
                    self.keeper.caller.spawn(self._return_unseen(self.keeper))
                return await within(self.keeper.settle(death, has_successor=has_successor and "ready" in self.said), END_S)
        except asyncio.TimeoutError:
            say("cannot report the jobs of a process", logging.ERROR, process=self._process.pid)
        finally:
            self._watching.cancel()
            if self._searching:
                self._searching.cancel()
            self._journal.close()
        return []

    @staticmethod
    async def _return_unseen(keeper: Keeper) -> None:
        for pause_s in (LOOK_S, LATE_ANSWER_S):
            await asyncio.sleep(pause_s)
            await keeper.return_unseen(has_ended=True)

    def _keep(self, ready: dict[str, Any]) -> None:
        if ready["cluster"]:
            self.keeper = Keeper(self._connect(ready["cluster"]), ready["queues"], ready["consumer"], self._journal, self._metrics)
            self.keeper.has_hooks = ready.get("on_dead", False)

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        with suppress(OSError, ValueError):  # It has died in the middle of a line.
            async for line in reader:
                said, self._heard = json.loads(line), time.monotonic()
                self.samples = said.pop("samples", self.samples)
                self.said |= said
                if "ready" in said:
                    self._keep(said["ready"])
                if "ends_within" in said:  # A stop hook that hangs must not hold up the successor for ever.
                    self._due = min(self._due, self._heard + said["ends_within"])

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            records, now = list(self._journal.records()), lease_time()
            for record in records if self.keeper else ():
                assert self.keeper
                self.keeper.renew(record, now)
            if self._process.returncode is not None or self._is_killed:
                continue
            silent_s, late_s = time.monotonic() - self._heard, time.monotonic() - self._due
            is_blocked = silent_s > 3 * REPORT_S and "ready" in self.said and "ended" not in self.said
            has_jobs = any(record.state is State.RUNNING for record in records)
            if late_s > END_S or (is_blocked and has_jobs and late_s > NOTICE_S) or any(is_overdue(record, now) for record in records):
                say("killing", logging.ERROR, process=self._process.pid)
                self._is_killed = True
                self._kill_group()
            elif late_s > 0 and "ready" not in self.said:  # It reads no request to stop while it imports the program.
                with suppress(ProcessLookupError):
                    os.kill(self._process.pid, signal.SIGTERM)
            elif is_blocked and self.keeper and (self._searching is None or self._searching.done()):
                self._searching = asyncio.create_task(self._search(self.keeper))

    @staticmethod
    async def _search(keeper: Keeper) -> None:
        await keeper.return_unseen(has_ended=False)
        await asyncio.sleep(REPORT_S)

    def _kill_group(self) -> None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)


def _cause(code: int) -> str:
    if code >= 0:
        return f"the process exited with code {code}"
    name = next((known.name for known in signal.Signals if known == -code), f"signal {-code}")
    return f"{name} ended the process" + (", as the kernel does when memory runs out," if -code == signal.SIGKILL else "")
