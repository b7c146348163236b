"""The process of a worker: its event loop, its signals, its link to the supervisor, and an exit that no task can hold up."""

from __future__ import annotations

import _thread
import asyncio
import json
import logging
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn, TypeVar

from .._client.client import PerLoop
from ..jobs.reasons import describe
from . import deadlines
from .child import END_S, REPORT_S
from .deaths import Death
from .execution import Helpers
from .forks import SIGNALS, keep_from_children
from .journal import Journal
from .logs import log_event
from .main_thread import MainThread
from .runner import Worker

A = TypeVar("A")

# The time for `atexit`, and for threads that tasks have left behind.
EXIT_S = 5.0


class Link:
    """The worker's end of what `trine.worker.child` describes."""

    def __init__(self, argument: str, grace: float | None) -> None:
        """argument: The value of `--supervisor`."""
        socket_descriptor, self.journal_descriptor, import_path, self._busy_elsewhere = json.loads(argument)
        sys.path += [folder for folder in import_path if folder not in sys.path]
        self.socket = socket.socket(fileno=socket_descriptor)
        self._supervisor_pid = os.getppid()
        self._began_at = time.monotonic()
        # The rest of a line that did not fit into the socket's buffer.
        self._unsent = b""
        for descriptor in (socket_descriptor, self.journal_descriptor):
            os.set_inheritable(descriptor, False)
        self.socket.setblocking(False)
        # If `threading` knows a second thread, gevent's patch breaks the import of the program that applies it.
        _thread.start_new_thread(self._end_as_orphan, (grace, time.sleep))

    @property
    def is_up(self) -> bool:
        """Whether the supervisor lives. An orphan gets another parent."""
        return os.getppid() == self._supervisor_pid

    def send(self, **message: object) -> None:
        """Sends a line, and blocks until the supervisor has room for it."""
        with suppress(OSError):
            self.socket.settimeout(END_S)
            self.socket.sendall(self._unsent + _line(message))
            self._unsent = b""
            self.socket.setblocking(False)

    async def serve(self, worker: Worker) -> None:
        """Runs the worker, reports its metrics, and passes the requests to stop on."""
        pool = worker.pool
        caller = pool.t.caller
        cluster = None
        if isinstance(caller, PerLoop):
            cluster = _cluster_settings(caller)
            pool.is_supervised = lambda: self.is_up
        pool.began_at = self._began_at
        pool.tell_supervisor = self.send
        pool.busy_elsewhere = self._busy_elsewhere
        self.send(ready={"cluster": cluster, "queues": worker.queues, "consumer": pool.consumer, "on_dead": bool(pool.deaths.hooks)})

        listening = asyncio.create_task(self._listen(worker))
        running = asyncio.create_task(worker.run())
        try:
            while not running.done():
                await asyncio.wait([running], timeout=REPORT_S)
                self._send_samples(worker)
        finally:
            listening.cancel()
        await running

    def _send_samples(self, worker: Worker) -> None:
        """Never blocks. If the supervisor is behind, this continues the previous line and skips the current samples."""
        if not self._unsent:
            self._unsent = _line({"samples": worker.metrics.samples})
        with suppress(OSError):
            sent_bytes = self.socket.send(self._unsent)
            self._unsent = self._unsent[sent_bytes:]

    async def _listen(self, worker: Worker) -> None:
        loop = asyncio.get_running_loop()
        partial_line = b""
        stops = 0
        with suppress(OSError):
            while received := await loop.sock_recv(self.socket, 65536):
                *lines, partial_line = (partial_line + received).split(b"\n")
                for line in lines:
                    if line == b"stop":
                        # Only these lines are counted, because the process may also get the signal that has caused the first.
                        stops += 1
                        worker.drain()
                        if stops > 1:
                            worker.stop()
                    elif line.startswith(b"busy "):
                        worker.pool.set_busy_elsewhere(int(line.removeprefix(b"busy ")))
                    elif not worker.pool.deaths.is_finishing:  # Otherwise the supervisor passes it on to another process.
                        self.send(inherited=True)
                        worker.pool.deaths.inherit(Death.of(line))
        # The supervisor is gone.
        worker.drain()

    def _end_as_orphan(self, grace: float | None, sleep: Callable[[float], None]) -> None:
        """Without a supervisor, nobody else ends a process whose event loop is blocked.

        sleep: The one from before the import of the program. That of gevent could crash the exit, see `trine._runtime.green`.
        """
        while self.is_up:
            sleep(1)
        allowed_s = deadlines.GIVE_UP_S if grace is None else grace + END_S
        # The grace period may be infinite, which `sleep` refuses.
        sleep(min(allowed_s, threading.TIMEOUT_MAX))
        os.killpg(0, signal.SIGKILL)


def _line(message: dict[str, Any]) -> bytes:
    return json.dumps(message).encode() + b"\n"


def _cluster_settings(caller: PerLoop) -> dict[str, Any]:
    """What the supervisor needs to connect as the program does."""
    settings = caller.settings
    return {
        "endpoints": settings.endpoints,
        "credentials": settings.credentials.hex(),
        "deadline_s": settings.deadline_s,
        "tls": os.path.abspath(settings.tls.path) if settings.tls else "",
    }


def adopt(worker: Worker, link: Link | None, main_thread: MainThread | None) -> None:
    """Sets a worker up for a process that ends with it: gives it the main thread, the default executor and the shared journal."""
    pool = worker.pool
    pool.is_replaceable = True
    if main_thread:
        pool.threads = main_thread
    asyncio.get_running_loop().set_default_executor(Helpers(thread_name_prefix="asyncio"))
    private_descriptors = []
    if link:
        pool.journal = Journal(pool.concurrency, link.journal_descriptor)
        private_descriptors = [link.socket.fileno(), link.journal_descriptor]
    if os.name == "posix":
        keep_from_children(private_descriptors)


def on_signals(stop: Callable[[], None]) -> None:
    loop = asyncio.get_running_loop()
    for number in SIGNALS:
        try:
            loop.add_signal_handler(number, stop)
        except NotImplementedError:  # Windows
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(stop))


@contextmanager
def draining_on_signals(stop: Callable[[], None], grace: float | None) -> Iterator[None]:
    """Calls `stop` at each signal. Without an explicit grace period, the process exits if the block then takes too long."""

    def give_up() -> None:
        log_event("exiting before the drain has ended", logging.ERROR)
        exit_now(1, None)

    # A thread also works while a task blocks the event loop.
    timer = threading.Timer(deadlines.EXIT_S, give_up)
    timer.daemon = True

    def on_signal() -> None:
        stop()
        if grace is None and timer.ident is None:
            timer.start()

    on_signals(on_signal)
    try:
        yield
    finally:
        timer.cancel()


def run(work: Coroutine[Any, Any, A], main_thread: MainThread | None, exit_if_stuck: Callable[[], NoReturn]) -> A:
    """Runs a coroutine. Unlike `asyncio.run`, it outlasts a `SystemExit` in any task, and waits for none that a job has left behind.

    exit_if_stuck: Ends the process from another thread, if a function that cannot be stopped has the main thread at the end.
    """
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    main = loop.create_task(work)

    def run_elsewhere() -> None:
        assert main_thread
        while main_thread.is_loop_away and not main.done():
            _run_until_stopped(main, main_thread)
        if main_thread.is_busy:
            exit_if_stuck()

    while not main.done():
        if not main_thread or not main_thread.is_loop_away:
            _run_until_stopped(main, main_thread)
            continue
        try:
            main_thread.serve(loop, run_elsewhere)
        except BaseException as error:  # noqa: BLE001 - whatever a signal handler raises that a task has left behind
            log_event("a task has ended the main thread", logging.ERROR, error, error=describe(error))
            exit_now(1, None)
    result = main.result()
    leftover_tasks = asyncio.all_tasks(loop)
    if leftover_tasks:
        for task in leftover_tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(leftover_tasks, timeout=REPORT_S))
    loop.close()
    return result


def _run_until_stopped(main: asyncio.Task[Any], main_thread: MainThread | None) -> None:
    """Runs the event loop in this thread until `main` ends, the loop has to move, or a task raises `SystemExit`."""
    try:
        main.get_loop().run_until_complete(main)
    except (SystemExit, KeyboardInterrupt):
        pass  # The task that has raised it keeps it for whoever awaits it, and the loop goes on.
    except (Exception, asyncio.CancelledError) as error:
        if main.done() and not main.cancelled():
            return  # It is the exception of `main`.
        if not isinstance(error, (RuntimeError, asyncio.CancelledError)):
            raise
        if main_thread and main_thread.is_moving and not main.done():
            main_thread.is_moving = False
            return
        # A task has stopped the loop, or cancelled the worker's own tasks. That counts as the death of the process.
        log_event("a task has ended the event loop", logging.ERROR, error=describe(error))
        exit_now(1, None)


def limit_exit_time(code: int, link: Link) -> None:
    """Bounds the exit of the interpreter, which waits for threads and child processes."""
    timer = threading.Timer(EXIT_S, exit_now, [code, link])
    timer.daemon = True
    timer.start()


def exit_now(code: int, link: Link | None) -> NoReturn:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
    if link and not link.is_up:  # No supervisor is left to kill the children of this process.
        os.killpg(0, signal.SIGKILL)
    os._exit(code)
