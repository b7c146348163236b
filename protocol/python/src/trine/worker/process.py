"""The process of a worker: its event loop, its signals, its line to the supervisor, and an end that no task can hold up."""

from __future__ import annotations

import _thread
import asyncio
import json
import logging
import os
import secrets
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, NoReturn, TypeVar

from .. import wire
from ..client import PerLoop
from ..jobs.reasons import cut, describe
from .child import END_S, REPORT_S
from .deaths import Death
from .execution import Helpers
from .forks import SIGNALS, keep_from_children
from .journal import Journal
from .logs import say
from .runner import Worker

A = TypeVar("A")

# The time for `atexit`, and for threads that tasks have left behind.
EXIT_S = 5.0


class Link:
    """The worker's end of what `trine.worker.child` describes."""

    def __init__(self, given: str, grace: float) -> None:
        descriptor, self.journal, path = json.loads(given)
        sys.path += [folder for folder in path if folder not in sys.path]
        self.socket, self._supervisor = socket.socket(fileno=descriptor), os.getppid()
        self._unsent = b""
        for inherited in (descriptor, self.journal):
            os.set_inheritable(inherited, False)
        self.socket.setblocking(False)
        # If `threading` knows a second thread, gevent's patch breaks the import of the program that applies it.
        _thread.start_new_thread(self._end_as_orphan, (grace,))

    @property
    def is_up(self) -> bool:
        return os.getppid() == self._supervisor

    def tell(self, **said: object) -> None:
        """Waits until the supervisor has room for the line."""
        with suppress(OSError):
            self.socket.settimeout(END_S)
            self.socket.sendall(self._unsent + json.dumps(said).encode() + b"\n")
            self._unsent = b""
            self.socket.setblocking(False)

    async def serve(self, worker: Worker) -> None:
        """Runs the worker, reports its metrics, and passes the requests to stop on."""
        caller, cluster = worker.pool.t.caller, None
        if isinstance(caller, PerLoop):
            settings = caller.settings
            tls = os.path.abspath(settings.tls.path) if settings.tls else ""
            cluster = {"endpoints": settings.endpoints, "credentials": settings.credentials.hex(), "deadline_s": settings.deadline_s, "tls": tls}
            worker.pool.is_supervised = lambda: self.is_up
        worker.pool.on_finished = lambda: self.tell(ends_within=worker.pool.grace)
        self.tell(ready={"cluster": cluster, "queues": worker.queues, "consumer": worker.pool.consumer, "on_dead": bool(worker.pool.deaths.hooks)})
        obeying, running = asyncio.create_task(self._obey(worker)), asyncio.create_task(worker.run())
        try:
            while not running.done():
                await asyncio.wait([running], timeout=REPORT_S)
                self._unsent = self._unsent or json.dumps({"samples": worker.metrics.samples}).encode() + b"\n"
                with suppress(OSError):
                    self._unsent = self._unsent[self.socket.send(self._unsent) :]
        finally:
            obeying.cancel()
        await running

    async def _obey(self, worker: Worker) -> None:
        unread, stops = b"", 0
        with suppress(OSError):
            while more := await asyncio.get_running_loop().sock_recv(self.socket, 65536):
                *lines, unread = (unread + more).split(b"\n")
                for line in lines:
                    if line != b"stop":
                        worker.pool.deaths.inherit(Death.of(line))
                        continue
                    worker.drain()
                    if (stops := stops + 1) > 1:
                        worker.stop()
        worker.drain()

    def _end_as_orphan(self, grace: float) -> None:
        """Without a supervisor, nobody else ends a process whose event loop is blocked."""
        while self.is_up:
            time.sleep(1)
        time.sleep(min(grace, threading.TIMEOUT_MAX - END_S) + END_S)
        os.killpg(0, signal.SIGKILL)


def adopt(worker: Worker, link: Link | None) -> None:
    """Makes this process the worker's own."""
    worker.pool.is_replaceable = True
    asyncio.get_running_loop().set_default_executor(Helpers(thread_name_prefix="asyncio"))
    if link:
        worker.pool.journal = Journal(worker.pool.concurrency, link.journal)
        # The supervisor finds the deliveries of this process by the name, so no other process may have it.
        worker.pool.consumer = f"{cut(worker.pool.consumer, wire.CONSUMER_BYTES_MAX - 9)}-{secrets.token_hex(4)}"
    if os.name == "posix":
        keep_from_children([link.socket.fileno(), link.journal] if link else [])


def on_signals(stop: Callable[[], None]) -> None:
    loop = asyncio.get_running_loop()
    for number in SIGNALS:
        try:
            loop.add_signal_handler(number, stop)
        except NotImplementedError:  # Windows
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(stop))


def run(work: Coroutine[Any, Any, A]) -> A:
    """Runs a coroutine. Unlike `asyncio.run`, it outlasts a `SystemExit` in any task, and waits for none that a job has left behind."""
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    main = loop.create_task(work)
    while True:
        try:
            result = loop.run_until_complete(main)
            break
        except (SystemExit, KeyboardInterrupt):
            # The task that has raised it keeps it for whoever awaits that task.
            if main.done() and not main.cancelled() and main.exception():
                raise
        except (RuntimeError, asyncio.CancelledError) as error:
            if main.done() and not main.cancelled():
                raise
            # A task has stopped the loop, or cancelled the worker's own tasks. That counts as the death of the process.
            say("a task has ended the event loop", logging.ERROR, error=describe(error))
            end_now(1, None)
    if left := asyncio.all_tasks(loop):
        for task in left:
            task.cancel()
        loop.run_until_complete(asyncio.wait(left, timeout=REPORT_S))
    loop.close()
    return result


def end(code: int, link: Link) -> int:
    """Bounds the exit of the interpreter, which waits for threads and child processes."""
    timer = threading.Timer(EXIT_S, end_now, [code, link])
    timer.daemon = True
    timer.start()
    return code


def end_now(code: int, link: Link | None) -> NoReturn:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
    if link and not link.is_up:
        os.killpg(0, signal.SIGKILL)
    os._exit(code)
