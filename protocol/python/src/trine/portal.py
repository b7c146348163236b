"""The way from threads to the event loop: what `trine.sync` is built on.

One thread runs the event loop for all clients of the process. Locks and jobs are renewed there, while the program's own threads work.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import math
import os
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from types import FunctionType
from typing import Any

from .green import Green, greenlet_id, patched
from .hold import HANDLING, THREAD, Exiting


class Portal:
    """Runs coroutines in an event loop, for other threads."""

    starting = threading.Lock()

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop, self._process = loop, os.getpid()
        self.interrupted_at = -math.inf

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop, if this process has started it."""
        return self._loop if self._process == os.getpid() else None

    def soon(self, callback: Callable[[], None]) -> None:
        """Has the event loop call a function, before the work of any later `wait`."""
        self._running(patched()).call_soon_threadsafe(callback)

    def _running(self, green: Green | None) -> asyncio.AbstractEventLoop:
        # A signal handler that makes a call would wait forever for a lock that its own thread holds.
        if loop := self.loop:
            return loop
        with self.starting:
            # The thread is not there in a process that was forked.
            if self._loop is None or self._process != os.getpid():
                self._loop, self._process = green.start_loop() if green else asyncio.new_event_loop(), os.getpid()
                if not green:
                    threading.Thread(target=self._loop.run_forever, name="trine", daemon=True).start()
            return self._loop

    def wait(self, awaitable: Awaitable[Any]) -> Any:
        """The result of something that has to be awaited. An interrupted wait is cancelled."""
        green = patched()
        holder = f"greenlet-{greenlet_id():x}" if green else f"thread-{threading.get_native_id()}"
        handling = sys.exc_info()[1]

        async def run() -> Any:
            THREAD.set(holder)  # in the task's own context, so that tasks which the caller starts later do not inherit it
            if handling is not None:
                HANDLING.set(handling)
            return await awaitable

        loop = self._running(green)
        if asyncio._get_running_loop() is loop:
            why = f", as is every thread that {green.name} has patched" if green else ""
            raise RuntimeError(f"this is the thread of the event loop{why}: use the names of `trine`, with `await`")
        try:
            return green.wait(run(), loop) if green else _run_in(self, loop, run())
        except Exiting as exiting:
            raise exiting.args[0] from None

    async def run(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """As `wait`, for a caller in another event loop. The work gets an empty context, because the tasks that it starts may outlive the call."""
        ours, theirs = asyncio.get_running_loop(), self._running(patched())
        ended, tasks = asyncio.Event(), list[asyncio.Task[Any]]()

        def start() -> None:
            tasks.append(theirs.create_task(work()))
            tasks[0].add_done_callback(end)

        def end(task: asyncio.Task[Any]) -> None:
            if not task.cancelled():
                task.exception()  # A cancelled caller does not ask for it.
            with suppress(RuntimeError):  # The caller's loop has ended.
                ours.call_soon_threadsafe(ended.set)

        theirs.call_soon_threadsafe(start, context=contextvars.Context())
        try:
            await ended.wait()
        except asyncio.CancelledError:
            theirs.call_soon_threadsafe(lambda: tasks[0].cancel())
            raise
        return tasks[0].result()


def _run_in(portal: Portal, loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Any]) -> Any:
    """Every synchronous call comes here, and one lock costs much less than the future of `run_coroutine_threadsafe`."""
    task: asyncio.Task[Any] | None = None
    running = threading.Lock()
    running.acquire()

    def start() -> None:
        nonlocal task
        task = loop.create_task(work)
        task.add_done_callback(lambda _: running.release())

    def cancel() -> None:
        if task:
            task.cancel()

    try:
        loop.call_soon_threadsafe(start)
        running.acquire()
    except BaseException:
        portal.interrupted_at = time.monotonic()
        with suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(cancel)
        raise
    assert task
    if task.cancelled():
        raise concurrent.futures.CancelledError
    return task.result()


def can_block() -> bool:
    """Whether this thread may use `trine.sockets`. A socket of gevent or eventlet belongs to one thread."""
    return asyncio._get_running_loop() is None and not patched()


def _after_fork() -> None:
    """The thread that held the lock is not there in the child."""
    Portal.starting = threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)

PORTAL = Portal()
TWINS: dict[type, Callable[[Any, Portal], Any]] = {}
"""For each class of `trine` the one of `trine.sync`."""


class Twin:
    """An object of `trine`, without `await`."""

    def __init__(self, it: Any, portal: Portal = PORTAL) -> None:
        self._it, self._portal = it, portal

    def _wrap(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._wrap(part) for part in value]
        if type(value) in TWINS:
            return TWINS[type(value)](value, self._portal)
        if isinstance(value, FunctionType):  # a decorator
            decorate: Callable[[Any], Any] = value
            return lambda function: self._wrap(decorate(function))
        return value

    def _wait(self, awaitable: Awaitable[Any]) -> Any:
        return self._wrap(self._portal.wait(awaitable))

    def _send(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Runs a send in this thread if it can: `trine.direct` then answers each of its calls without suspending it."""
        if not (self._it._can_block and self._portal is PORTAL and can_block()):  # noqa: SLF001
            return self._wait(work)
        try:
            work.send(None)
        except StopIteration as end:
            return end.value
        raise RuntimeError("a send has awaited something other than a call")

    def _scope(self, awaitable: Awaitable[Any]) -> Any:
        """Waits for the begin or end of a `with`. What that sets in its context, such as a guard or a span, counts for this thread."""
        contexts: list[contextvars.Context] = []

        async def run() -> Any:
            try:
                return await awaitable
            finally:
                contexts.append(contextvars.copy_context())

        try:
            return self._wait(run())
        finally:
            for variable, value in contexts[0].items() if contexts else ():
                if variable not in (THREAD, HANDLING):
                    variable.set(value)

    def _iterate(self, iterator: AsyncIterator[Any]) -> Iterator[Any]:
        try:
            while True:
                try:
                    value = self._wait(iterator.__anext__())
                except StopAsyncIteration:
                    return
                yield value
        finally:
            self._wait(iterator.aclose())  # type: ignore[attr-defined]


def bare(value: Any) -> Any:
    """The object of `trine` behind one of `trine.sync`, or several."""
    if isinstance(value, (list, tuple)):
        return [bare(part) for part in value]
    return getattr(value, "_it", value)


def in_thread(function: Callable[..., object]) -> Callable[..., Awaitable[object]]:
    """The function as one to await, so that the event loop goes on while it runs."""

    async def run(*args: object) -> object:
        return await asyncio.to_thread(function, *args)

    return run
