"""Lets synchronous code run coroutines and wait for them. `trine.sync` is built on this.

One thread runs the event loop for all clients of the process. Locks and jobs are renewed there, while the program's own threads work.

A signal handler, such as that of a time limit, may raise in the waiting thread at any point. That is what *interrupted* means here.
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
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from .._leases.hold import HANDLING, THREAD, Exiting
from .background import prepare_for_forks
from .green import Green, greenlet_id, patched


class Portal:
    """Runs coroutines in an event loop, for other threads."""

    starting = threading.Lock()

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop, self._process = loop, os.getpid()
        # When a wait was last interrupted. `trine._client.direct` must not overtake that call's request.
        self.interrupted_at = -math.inf

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop, if this process has started it."""
        return self._loop if self._process == os.getpid() else None

    def soon(self, callback: Callable[[], None]) -> None:
        """Has the event loop call a function, before the work of any later `wait`."""
        self._running(patched()).call_soon_threadsafe(callback)

    def _running(self, green: Green | None) -> asyncio.AbstractEventLoop:
        # This comes before the lock. A signal handler may run while its thread holds the lock, and a call from it would wait for ever.
        if loop := self.loop:
            return loop
        with self.starting:
            # The thread is not there in a process that was forked.
            if self._loop is None or self._process != os.getpid():
                loop = green.start_loop() if green else _start_loop()
                prepare_for_forks(loop, green)
                # An interruption must not leave a loop here that no thread runs.
                self._loop, self._process = loop, os.getpid()
            return self._loop

    def wait(self, awaitable: Awaitable[Any], *, cancels: bool = True) -> Any:
        """The result of something that has to be awaited. By default, an interrupted wait cancels it."""
        green = patched()
        loop = self._running(green)
        if asyncio._get_running_loop() is loop:
            why = f", as is every thread that {green.name} has patched" if green else ""
            raise RuntimeError(f"this is the thread of the event loop{why}: use the names of `trine`, with `await`")
        errand = _Errand(loop, awaitable, green)
        try:
            block_until_woken = green.wait if green else _wait
            block_until_woken(errand.start)
        except BaseException:
            self.interrupted_at = time.monotonic()
            if cancels:
                with suppress(RuntimeError):  # The loop has ended.
                    loop.call_soon_threadsafe(errand.cancel)
            raise
        return errand.result()

    def finish(self, work: Callable[[], Awaitable[Any]]) -> Any:
        """As `wait`, for work that gives something up. It runs once and to its end, even if the wait is interrupted before it has begun."""
        # After an interruption, this thread cannot tell whether the loop has got the work, so it submits it again. Whichever submission
        # runs first takes the work out of this list, and the other finds it empty.
        unstarted = [work]
        try:
            return self.wait(_once(unstarted), cancels=False)
        except BaseException:
            if unstarted:
                with suppress(RuntimeError):  # The loop has ended.
                    _Errand(self._running(patched()), _once(unstarted), patched()).start(lambda: None)
            raise

    async def run(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """As `wait`, for a caller in another event loop. The work gets an empty context, because the tasks that it starts may outlive the call."""
        callers_loop = asyncio.get_running_loop()
        portal_loop = self._running(patched())
        ended = asyncio.Event()
        tasks = list[asyncio.Task[Any]]()

        def start() -> None:
            tasks.append(portal_loop.create_task(work()))
            tasks[0].add_done_callback(end)

        def end(task: asyncio.Task[Any]) -> None:
            if not task.cancelled():
                task.exception()  # A cancelled caller does not ask for it.
            with suppress(RuntimeError):  # The caller's loop has ended.
                callers_loop.call_soon_threadsafe(ended.set)

        portal_loop.call_soon_threadsafe(start, context=contextvars.Context())
        try:
            await ended.wait()
        except asyncio.CancelledError:
            portal_loop.call_soon_threadsafe(lambda: tasks[0].cancel())
            raise
        return tasks[0].result()


class _Errand:
    """The task that works for a waiting thread. Every synchronous call has one, and `run_coroutine_threadsafe` costs much more."""

    def __init__(self, loop: asyncio.AbstractEventLoop, awaitable: Awaitable[Any], green: Green | None) -> None:
        self._loop, self._awaitable = loop, awaitable
        self._holder = f"greenlet-{greenlet_id():x}" if green else f"thread-{threading.get_native_id()}"
        self._handling = sys.exc_info()[1]
        self._task: asyncio.Task[Any] | None = None
        self._outcome: tuple[object, BaseException | None] | None = None

    def start(self, wake: Callable[[], object]) -> None:
        self._loop.call_soon_threadsafe(self._begin, wake)

    def _begin(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._end)  # It may be cancelled before its first step.

    async def _run(self) -> None:
        THREAD.set(self._holder)  # in the task's own context, so that tasks which the caller starts later do not inherit it
        if self._handling is not None:
            HANDLING.set(self._handling)
        try:
            self._outcome = await self._awaitable, None
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            self._outcome = None, error
        assert self._task
        self._task.remove_done_callback(self._end)  # That saves a turn of the event loop.
        self._end()

    def _end(self, *_: object) -> None:
        # Freeing a task runs a callback of asyncio. In the caller's thread, that could swallow the exception of a signal.
        self._task = None
        self._wake()

    def cancel(self) -> None:
        if self._task:
            self._task.cancel()

    def result(self) -> Any:
        if self._outcome is None:
            raise concurrent.futures.CancelledError
        value, error = self._outcome
        if isinstance(error, Exiting):
            raise error.args[0] from None
        if error is not None:
            raise error
        return value


def _start_loop() -> asyncio.AbstractEventLoop:
    """A new event loop that runs in a thread of its own."""
    loop = asyncio.new_event_loop()
    errors: list[RuntimeError] = []

    def run(wake: Callable[[], object]) -> None:
        loop.call_soon(wake)
        try:
            loop.run_forever()
        except RuntimeError as error:
            errors.append(error)
            wake()

    _wait(lambda wake: threading.Thread(target=run, args=[wake], name="trine", daemon=True).start())
    if errors:
        loop.close()
        # Up to Python 3.11, asyncio takes the loop of another interpreter's thread for that of this one.
        remedy = "if uWSGI mounts several applications that use Trine, give it --single-interpreter"
        raise RuntimeError(f"the client's event loop cannot start: {remedy}") from errors[0]
    return loop


def _wait(start: Callable[[Callable[[], object]], None]) -> None:
    """Blocks until another thread calls the function that `start` gets. A bare lock is the cheapest event."""
    running = threading.Lock()
    running.acquire()
    start(running.release)
    running.acquire()


async def _once(unstarted: list[Callable[[], Awaitable[Any]]]) -> Any:
    if not unstarted:
        return None
    work = unstarted.pop()
    return await work()


def can_block() -> bool:
    """Whether this thread may use `trine._client.sockets`. A socket of gevent or eventlet belongs to one thread."""
    return asyncio._get_running_loop() is None and not patched()


def _after_fork() -> None:
    """The thread that held the lock is not there in the child."""
    Portal.starting = threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)

PORTAL = Portal()


def bare(value: Any) -> Any:
    """The object of `trine` behind one of `trine.sync`, or several."""
    if isinstance(value, (list, tuple)):
        return [bare(part) for part in value]
    return getattr(value, "_it", value)
