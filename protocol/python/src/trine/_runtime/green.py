"""Real threads in a process that gevent or eventlet has patched.

There a `threading.Thread` is a greenlet of the thread that starts it. An event loop in one would count as running in every other greenlet, so
Django would refuse all queries, and a busy greenlet would hold up the renewal of locks. The loop therefore gets a real thread. A greenlet
waits for it on a pipe, because the patched locks do not work across threads, and the original ones would stop all greenlets.

Python ends a thread that wakes during its shutdown by unwinding the stack. Inside a greenlet, such as the hub in which every patched function
waits, that can crash the process. So the threads here must not wait in a patched function by then.
"""

from __future__ import annotations

import asyncio
import atexit
import importlib
import io
import os
import selectors
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

# How long the exit of the process waits for an event loop that is blocked.
EXIT_S = 1.0


class Green(NamedTuple):
    """A library that has patched this process."""

    name: str
    original: Callable[[str, str], Any]
    """Returns an attribute of a module as it was before the patch."""
    wait_to_read: Callable[[int], object]

    def start_loop(self) -> asyncio.AbstractEventLoop:
        """A running event loop. Its sockets belong to the thread that makes them, so that thread makes the loop too."""
        start = self.original("_thread", "start_new_thread")
        # A real lock, used as an event: the new thread releases it once `loops` has the loop.
        made = self.original("_thread", "allocate_lock")()
        loops: list[_Loop] = []

        def run() -> None:
            try:
                loops.append(_Loop(start))
            finally:
                made.release()
            loops[0].run_forever()

        made.acquire()
        start(run, ())
        made.acquire()
        atexit.register(self._leave_hub, loops[0], os.getpid())
        return loops[0]

    def _leave_hub(self, loop: _Loop, process: int) -> None:
        """At exit, makes the loop wait in the original `poll` instead of the hub. It keeps running, for the calls of later exit handlers."""
        if process != os.getpid():
            return
        loop.selector.select = partial(self._select, loop.selector)  # type: ignore[method-assign]
        left = self.original("_thread", "allocate_lock")()
        left.acquire()
        loop.call_soon_threadsafe(left.release)
        left.acquire(timeout=EXIT_S)

    def _select(self, selector: selectors.BaseSelector, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """`selector.select` with the original `poll`."""
        poll, readable, writable = (self.original("select", name) for name in ("poll", "POLLIN", "POLLOUT"))
        polling, keys = poll(), selector.get_map()
        for key in keys.values():
            reads = key.events & selectors.EVENT_READ
            writes = key.events & selectors.EVENT_WRITE
            polling.register(key.fd, (readable if reads else 0) | (writable if writes else 0))
        ready = []
        for descriptor, flags in polling.poll(None if timeout is None else timeout * 1000):
            # An error counts for both directions.
            events = (selectors.EVENT_READ if flags != writable else 0) | (selectors.EVENT_WRITE if flags != readable else 0)
            ready.append((keys[descriptor], events & keys[descriptor].events))
        return ready

    def wait(self, start: Callable[[Callable[[], object]], None]) -> None:
        """Waits until another thread calls the function that `start` gets, while other greenlets go on."""
        # Unlike a bare descriptor, a file closes itself if an interruption drops it.
        reader, writer = map(io.FileIO, os.pipe(), "rw")
        # An interrupted waiter leaves before the other thread wakes it. If it closed the pipe, that write would raise SIGPIPE. So the
        # second one to leave closes both ends. `pop` is atomic, and gives False and then True.
        is_last_to_leave = [True, False]

        def leave() -> None:
            if is_last_to_leave.pop():
                reader.close()
                writer.close()

        def wake() -> None:
            writer.write(b".")  # A forked child may have a copy of this end, so closing it is no signal.
            leave()

        try:
            start(wake)
            self.wait_to_read(reader.fileno())
        finally:
            leave()


class _Loop(asyncio.SelectorEventLoop):
    """Gives real threads to the program's own coroutines, such as the async function of a step."""

    def __init__(self, start: Callable[..., object]) -> None:
        self.selector = selectors.DefaultSelector()
        super().__init__(self.selector)
        self._start = start

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        future = self.create_future()

        def run() -> None:
            try:
                settle, outcome = future.set_result, func(*args)
            except BaseException as error:  # noqa: BLE001 - its caller gets it
                settle, outcome = future.set_exception, error
            self.call_soon_threadsafe(lambda: future.done() or settle(outcome))

        self._start(run, ())
        return future


def patched() -> Green | None:
    """The library that has replaced the threads or the sockets of this process."""
    if (gevent := sys.modules.get("gevent.monkey")) and any(map(gevent.is_module_patched, ("threading", "socket"))):
        return Green("gevent", gevent.get_original, importlib.import_module("gevent.socket").wait_read)
    if (eventlet := sys.modules.get("eventlet.patcher")) and any(map(eventlet.is_monkey_patched, ("thread", "socket"))):
        original, trampoline = eventlet.original, importlib.import_module("eventlet.hubs").trampoline
        return Green("eventlet", lambda module, name: getattr(original(module), name), lambda fd: trampoline(fd, read=True))
    return None


def greenlet_id() -> int:
    return id(importlib.import_module("greenlet").getcurrent())
