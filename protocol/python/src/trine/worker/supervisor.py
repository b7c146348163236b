"""Several worker processes, and new ones when the source changes.

The supervisor does not import the program. It starts each worker anew, with one end of a socket pair:

    supervisor -- a line for each request to stop --> worker      the end of the stream is one too, so no worker outlives its supervisor
               <-- its metrics, a line of JSON ------

A worker that ends unasked is replaced. One that cannot load its program or is refused by the cluster ends them all, because its successor
would fail in the same way; with `reload`, its successor waits for the next change instead.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

from ..within import within
from .logs import say
from .metrics import GAUGES, Metrics
from .runner import Worker

# The exit code of a worker that cannot work, as for a wrong argument.
UNFIT = 2
REPORT_S = 0.5
REPORT_BYTES_MAX = 16 * 1024 * 1024
WATCH_S = 0.3
# The pause before a replacement doubles within these bounds, while workers live for less than the longest.
RESTART_S_MIN, RESTART_S_MAX = 0.1, 10.0
# A worker has this long to give its jobs back. Then it is killed: a task may block its event loop.
GIVE_BACK_S = 15.0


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


class Child:
    def __init__(self, process: asyncio.subprocess.Process, writer: asyncio.StreamWriter) -> None:
        self.process, self._writer = process, writer
        self.samples: dict[str, float] = {}
        self.stops = 0

    def stop(self, stops: int, grace: float) -> None:
        """1 lets its jobs finish, 2 has them given back."""
        if stops > self.stops:
            self._writer.write(b"stop\n" * (stops - self.stops))
            self.stops = stops
            asyncio.get_running_loop().call_later(GIVE_BACK_S + (grace if stops == 1 else 0), self._kill)

    def _kill(self) -> None:
        if self.process.returncode is None:
            say("killing", logging.ERROR, process=self.process.pid)
            self.process.kill()

    async def listen(self, reader: asyncio.StreamReader) -> None:
        with suppress(OSError, ValueError):  # It has died in the middle of a line.
            async for line in reader:
                self.samples = json.loads(line)


class Supervisor:
    def __init__(self, arguments: Sequence[str], processes: int, grace: float, *, reload: bool) -> None:
        self._arguments, self._processes, self._grace, self._reload = arguments, processes, grace, reload
        self._children: set[Child] = set()
        self._of_ended = Metrics(0).samples
        self._stops = self._code = 0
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
        total = self._of_ended.copy()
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
        pause_s = RESTART_S_MIN
        while not self._stops:
            over, begun = self._over, time.monotonic()
            code = await self._run_one(over)
            if over.is_set():
                if self._stops and code:
                    self._code = self._code or 1
            elif code == UNFIT and self._reload:
                say("waiting for a change", logging.WARNING)
                await over.wait()
            elif code == UNFIT:
                self._code = UNFIT
                self.stop()
            else:
                pause_s = RESTART_S_MIN if time.monotonic() - begun > RESTART_S_MAX else min(2 * pause_s, RESTART_S_MAX)
                self._of_ended["restarts_total"] += 1
                say("replacing a process", logging.ERROR, exit_code=code, pause_s=pause_s)
                with suppress(asyncio.TimeoutError):
                    await within(over.wait(), pause_s)

    async def _run_one(self, over: asyncio.Event) -> int:
        ours, theirs = socket.socketpair()
        # Cached bytecode has the time of its source in whole seconds, so it could hide a quick edit.
        python = [sys.executable, *(["-B"] if self._reload or sys.dont_write_bytecode else [])]
        with theirs:
            command = [*python, "-m", "trine.worker", "--supervisor", str(theirs.fileno()), *self._arguments]
            # In a session of its own, it does not get the terminal's Ctrl-C before it can handle it.
            process = await asyncio.create_subprocess_exec(*command, pass_fds=[theirs.fileno()], start_new_session=True)
        reader, writer = await asyncio.open_connection(sock=ours, limit=REPORT_BYTES_MAX)
        child = Child(process, writer)
        self._children.add(child)
        if over.is_set():
            child.stop(max(self._stops, 1), self._grace)
        listening = asyncio.create_task(child.listen(reader))
        code = await process.wait()
        with suppress(asyncio.TimeoutError):  # A process that a task has forked may keep the socket open.
            await within(listening, REPORT_S)
        writer.close()
        self._children.remove(child)
        for name, value in child.samples.items():
            if name not in GAUGES:
                self._of_ended[name] += value
        return code


async def supervised(worker: Worker, descriptor: int) -> None:
    """Runs a worker at the other end of the socket pair."""
    os.set_inheritable(descriptor, False)
    reader, writer = await asyncio.open_connection(sock=socket.socket(fileno=descriptor))

    async def obey() -> None:
        with suppress(OSError):
            await reader.readline()
        worker.drain()
        with suppress(OSError):
            if await reader.readline():
                worker.stop()

    obeying, running = asyncio.create_task(obey()), asyncio.create_task(worker.run())
    while not running.done():
        await asyncio.wait([running], timeout=REPORT_S)
        if not writer.is_closing() and not writer.transport.get_write_buffer_size():
            writer.write(json.dumps(worker.metrics.samples).encode() + b"\n")
    obeying.cancel()
    writer.close()
    await running
