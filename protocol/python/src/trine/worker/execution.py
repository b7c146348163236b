"""One call of a task's function, from its start to a verdict.

The value that the function returns decides, and not its declaration: an awaitable is awaited, also if it comes from a thread, and a
generator is refused. The function and the worker race for the verdict, from different threads. The first verdict stands, so a function
that swallows its cancellation and returns is not done.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import functools
import inspect
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import FrameType
from typing import Any

from ..clock import lease_time
from ..hold import Duration
from ..jobs import Snooze, StepNotStored
from ..jobs.claim import Claim
from ..jobs.job import put_off
from ..jobs.reasons import reason_of
from .databases import close_broken_connections, close_old_connections
from .journal import Journal, State
from .middleware import Layers
from .reports import DONE, Verdict, not_stored
from .threads import Threads, interrupt

CURRENT: contextvars.ContextVar[Execution | None] = contextvars.ContextVar("trine_execution", default=None)
LOOK_S = 0.02


class Execution:
    def __init__(
        self, claim: Claim, call: Callable[[], object], keep: Callable[[object], tuple[object, Duration]] | None, journal: Journal, slot: int, layers: Layers | None
    ) -> None:
        """keep: Makes the result to store, with its time, of what the function returns."""
        self._call, self._keep, self._journal, self._slot, self._layers = call, keep, journal, slot, layers
        self._claim, self._process = claim, os.getpid()
        # `setdefault` is atomic, and cannot be left locked by an interruption.
        self._first: dict[str, Any] = {}
        self._thread: threading.Thread | None = None
        self._task: asyncio.Task[None] | None = None
        self._context = contextvars.copy_context()
        self.helpers: set[concurrent.futures.Future[Any]] = set()
        """The work that an async function has passed to threads, and that its cancellation does not end."""
        self.verdict: asyncio.Future[Verdict] = asyncio.get_running_loop().create_future()
        self.is_interrupted = False

    def start(self, threads: Threads | None) -> None:
        if threads:
            threads.start(self._in_thread)
        else:
            self._in_loop(None)

    def interrupt(self, verdict: Verdict) -> bool:
        """Stops the function, unless it has ended already."""
        if not self._decide(verdict):
            return False
        self.is_interrupted = True
        if self._task:
            self._task.cancel()
        elif self._first.setdefault("thread", "interrupted") == "interrupted" and self._thread:
            interrupt(self._thread)
        self._announce()
        return True

    @property
    def is_in_thread(self) -> bool:
        return self._task is None

    @property
    def is_running(self) -> bool:
        """After `interrupt`: whether some code of the function goes on."""
        if self._task:
            return not self._task.done() or bool(self.helpers)
        return self._first["thread"] == "interrupted" and self._thread is not None and self._thread.is_alive()

    async def ends_within(self, seconds: float) -> bool:
        # The end of a thread has no event that a loop could wait for.
        until = time.monotonic() + seconds
        await asyncio.sleep(0)
        while self.is_running and time.monotonic() < until:
            await asyncio.sleep(LOOK_S)
        return not self.is_running

    def frames(self) -> Iterator[tuple[FrameType, int]]:
        """Where the function is now, the innermost frame first."""
        found: list[FrameType] = []
        if self._task:
            awaited: Any = self._task.get_coro()
            while frame := getattr(awaited, "cr_frame", None):
                found.insert(0, frame)
                awaited = awaited.cr_await
        elif self._thread and (frame := sys._current_frames().get(self._thread.ident or 0)):
            found = [frame for frame, _ in traceback.walk_stack(frame) if frame.f_code.co_filename != threading.__file__]
        return ((frame, frame.f_lineno) for frame in found)

    def _in_thread(self) -> Callable[[], None] | None:
        self._thread = threading.current_thread()
        value, error = None, None
        if "thread" not in self._first:
            try:
                self._journal.begin(self._slot, lease_time())
                close_old_connections()
                if self._layers:
                    self._context.run(self._layers.enter)
                value = self._context.run(self._call)
            except BaseException as raised:  # noqa: BLE001 - whatever a task raises
                error = raised
        self._end_if_forked(error)
        if self._layers and not _is_pending(value):
            error = self._context.run(self._layers.leave, value, put_off(self._claim, error))
        close_old_connections()
        if self._first.setdefault("thread", "ended") != "ended":
            return None
        if _is_pending(value):
            return functools.partial(self._in_loop, value)
        self._conclude(value, error)
        return self._announce

    def _in_loop(self, pending: object) -> None:
        if not self.is_interrupted:
            self._task = self._context.run(asyncio.create_task, self._await(pending))
            self._task.add_done_callback(self._task_ended)

    async def _await(self, value: Any) -> None:
        error, began_here = None, value is None
        CURRENT.set(self)
        self._claim.task = self._task
        try:
            if began_here:
                self._journal.begin(self._slot, lease_time())
                if self._layers:
                    self._layers.enter()
                value = self._call()
            while _is_pending(value):
                value = await (asyncio.wrap_future(value) if isinstance(value, concurrent.futures.Future) else value)
        except BaseException as raised:  # noqa: BLE001 - `SystemExit` would end the event loop
            error = raised
        self._end_if_forked(error)
        self._claim.task = None  # The task refers to this object, and so to the claim.
        if self._claim.running_steps:
            with suppress(asyncio.CancelledError):
                await self._claim.store_steps(error)
        if self._layers:
            error = put_off(self._claim, error)
            # A context variable can be reset only in the context that has set it, of which this task has a copy.
            error = self._layers.leave(value, error) if began_here else self._context.run(self._layers.leave, value, error)
        if isinstance(error, Exception):
            with suppress(asyncio.CancelledError):  # The job ends now in any case.
                await close_broken_connections()
        self._conclude(value, error)
        self._announce()

    def _task_ended(self, _: asyncio.Task[None]) -> None:
        if not self.verdict.done():  # Another task has cancelled this one before its first step.
            self._conclude(None, asyncio.CancelledError())
            self._announce()

    def _end_if_forked(self, error: BaseException | None) -> None:
        """A child of `os.fork` that leaves the function must not go on as the worker."""
        if os.getpid() != self._process:
            code = error.code if isinstance(error, SystemExit) else error and 1
            os._exit(code if isinstance(code, int) else int(code is not None))

    def _conclude(self, value: object, error: BaseException | None) -> None:
        error = put_off(self._claim, error)
        if isinstance(error, Snooze):
            self._decide(Verdict(State.UNFINISHED, snooze=error))
        elif error is not None:
            self._decide(Verdict(State.REJECTED if isinstance(error, StepNotStored) else State.FAILED, reason_of(error), error))
        elif value is not None and (inspect.isgenerator(value) or inspect.isasyncgen(value)):
            self._decide(Verdict(State.REJECTED, "TypeError: the task returns a generator, whose body has not run; a task has no `yield`"))
        elif self._keep is None:
            self._decide(DONE)
        else:
            try:
                verdict = Verdict(State.DONE, result=self._keep(value))
            except BaseException as refused:  # noqa: BLE001 - the conversion runs code of the program
                verdict = not_stored(refused)
            self._decide(verdict)

    def _decide(self, verdict: Verdict) -> bool:
        if self._first.setdefault("verdict", verdict) is not verdict:
            return False
        if self.verdict.cancelled():  # Some task has cancelled all others. The journal keeps this job among the suspects.
            return True
        # A result is only in this process: after its death the job has to run again.
        self._journal.mark(self._slot, State.UNFINISHED if verdict.result else verdict.state, verdict.reason)
        return True

    def _announce(self) -> None:
        if not self.verdict.done():
            self.verdict.set_result(self._first["verdict"])


def _is_pending(value: object) -> bool:
    return value is not None and (inspect.isawaitable(value) or isinstance(value, concurrent.futures.Future))


class Helpers(concurrent.futures.ThreadPoolExecutor):
    """The executor of `asyncio.to_thread`, which notes the job that each thread works for."""

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> concurrent.futures.Future[Any]:
        future = super().submit(fn, *args, **kwargs)
        # The lookup of a host name is no work of the job, and may hang in each attempt.
        if (execution := CURRENT.get()) and getattr(fn, "__name__", "") != "getaddrinfo":
            execution.helpers.add(future)
            future.add_done_callback(execution.helpers.discard)
        return future
