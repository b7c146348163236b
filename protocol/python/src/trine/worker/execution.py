"""One call of a task's function, from its start to a verdict.

What counts is the value that the function returns, and not how it is declared: an awaitable is awaited, even if it comes from a thread,
and a generator is refused. The function and the worker race for the verdict, from different threads. The first verdict stands, so a
function that swallows its cancellation and returns is not done.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import functools
import inspect
import itertools
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import FrameType
from typing import Any

from .._leases.guards import Guard
from .._leases.hold import Duration
from .._runtime.clock import lease_time
from .._runtime.portal import Portal
from ..jobs import Reject, Snooze, StepNotStored
from ..jobs.claim import Claim
from ..jobs.reasons import reason_of
from .attempt_log import AttemptLog
from .clock import Clock
from .databases import close_broken_connections, close_old_connections, request_health_checks
from .journal import Journal, State
from .middleware import Layers
from .reports import DONE, Declined, Verdict, after_outage, not_stored
from .threads import Threads

# The helpers of the current execution: the work that its function has passed to threads. Storing the execution itself would form a cycle
# with the context of its task, and only the garbage collector could free a job.
_HELPERS: contextvars.ContextVar[set[concurrent.futures.Future[Any]] | None] = contextvars.ContextVar("trine_helpers", default=None)
# How often the worker checks whether an interrupted function has ended.
END_POLL_S = 0.02

PackResult = Callable[[object], tuple[object, Duration | None] | None]
"""Turns the return value of a function into the result to store, and says how long to keep it. None if there is nothing to store."""


class Execution:
    def __init__(
        self,
        claim: Claim,
        call: Callable[[], object],
        pack_result: PackResult | None,
        journal: Journal,
        journal_slot: int,
        layers: Layers | None,
        threads: Threads,
    ) -> None:
        self._claim = claim
        self._call = call
        self._pack_result = pack_result
        self._journal = journal
        self._journal_slot = journal_slot
        self._layers = layers
        self._threads = threads
        self._pid = os.getpid()
        # The winners of two races between the event loop and the function's thread: "verdict" is the first verdict, and "thread" says
        # whether the thread has "ended" or was "interrupted" first. `setdefault` is atomic, and unlike a lock, it cannot be left locked
        # by an interruption.
        self._first: dict[str, Any] = {}
        self._thread: threading.Thread | None = None
        self._task: asyncio.Task[None] | None = None
        self._context = contextvars.copy_context()
        # The guard is only in the copied context, so it applies to the function and not to the report.
        self.guard = self._context.run(Guard, claim.check_unless_settled)
        # The work that an async function has passed to threads, and that its cancellation does not end.
        self._helpers: set[concurrent.futures.Future[Any]] = set()
        self._loop = asyncio.get_running_loop()
        self.verdict: asyncio.Future[Verdict] = self._loop.create_future()
        self.is_interrupted = False

    def log_to(self, attempt_log: AttemptLog) -> None:
        """Call it before `start`."""
        self._context.run(attempt_log.begin)

    def start(self, *, is_async: bool) -> None:
        """Calls the function in the event loop, or in a thread."""
        if is_async:
            self._start_in_loop(None)
        else:
            self._threads.start(self._run_in_thread)

    def interrupt(self, verdict: Verdict) -> bool:
        """Stops the function. Returns False if it has a verdict already."""
        is_first = self._decide(verdict)
        if not is_first:
            return False
        self.is_interrupted = True
        self._claim.is_interrupted = True
        if self._task:
            self._task.cancel()
        else:
            # The function may return just now, and its thread take the next job, which the interruption would then hit. So both sides claim
            # "thread": if the thread is first it is left alone, and if this is first the thread takes no further job.
            winner = self._first.setdefault("thread", "interrupted")
            if winner == "interrupted" and self._thread:
                self._threads.interrupt(self._thread)
        self._publish_verdict()
        return True

    @property
    def is_in_thread(self) -> bool:
        return self._task is None

    @property
    def is_running(self) -> bool:
        """After `interrupt`: whether some code of the function goes on."""
        if self._task:
            return not self._task.done() or bool(self._helpers)
        return self._first["thread"] == "interrupted" and self._thread is not None and self._threads.is_working(self._thread)

    async def ends_within(self, seconds: float, clock: Clock) -> bool:
        # This polls, because the end of a thread has no event that a loop could wait for.
        until = clock.now() + seconds
        await asyncio.sleep(0)
        while self.is_running and clock.now() < until:
            await asyncio.sleep(END_POLL_S)
        return not self.is_running

    def frames(self) -> Iterator[tuple[FrameType, int]]:
        """Where the function is now, as frames with their line numbers. The innermost comes first."""
        frames: list[FrameType] = []
        if self._task:
            frames = _frames_of_task(self._task)
        elif self._thread:
            frames = _frames_of_thread(self._thread)
        return ((frame, frame.f_lineno) for frame in frames)

    def _run_in_thread(self) -> Callable[[], None] | None:
        """Returns what the event loop has to do next, or None if the thread was interrupted."""
        self._thread = threading.current_thread()
        value = None
        error = None
        was_interrupted = "thread" in self._first
        if not was_interrupted:
            try:
                self._journal.begin(self._journal_slot, lease_time())
                close_old_connections()
                if self._layers:
                    self._context.run(self._layers.enter)
                value = self._context.run(self._call)
            except BaseException as raised:  # noqa: BLE001 - whatever a task raises
                error = raised
        self._exit_if_forked(error)
        # For an awaitable, the middleware ends in the event loop, once the value is there.
        if self._layers and not _is_pending(value):
            error = self._context.run(self._layers.leave, value, self._claim.ending(error, may_commit=True))
        close_old_connections()
        # The verdict goes into the journal, from which the supervisor could acknowledge the job without its last events.
        if self._claim.has_emitted and not self.is_interrupted and not _is_pending(value):
            Portal(self._loop).wait(self._claim.try_to_flush_events())

        winner = self._first.setdefault("thread", "ended")
        if winner != "ended":
            return None
        if _is_pending(value):
            return functools.partial(self._start_in_loop, value)
        self._conclude(value, error)
        return self._publish_verdict

    def _start_in_loop(self, pending: object) -> None:
        if not self.is_interrupted:
            self._task = self._context.run(self._loop.create_task, self._run_in_loop(pending))
            self._task.add_done_callback(self._on_task_done)

    async def _run_in_loop(self, value: Any) -> None:
        """value: The awaitable that the function has returned in a thread, or None to call the function here."""
        error = None
        is_called_here = value is None
        _HELPERS.set(self._helpers)
        self._claim.task = self._task
        try:
            if self._threads.is_loop_away:
                await self._threads.bring_loop_back()
            request_health_checks()
            if is_called_here:
                self._journal.begin(self._journal_slot, lease_time())
                if self._layers:
                    self._layers.enter()
                value = self._call()
            while _is_pending(value):
                if isinstance(value, concurrent.futures.Future):
                    value = await asyncio.wrap_future(value)
                else:
                    value = await value
        except BaseException as raised:  # noqa: BLE001 - `SystemExit` would end the event loop
            error = raised
        self._exit_if_forked(error)
        self._claim.task = None  # This breaks a cycle: the context of the task has the guard, which refers to the claim.

        if steps := self._claim.steps:
            with suppress(asyncio.CancelledError):
                await steps.finish(error)
        if self._layers:
            error = self._claim.ending(error, may_commit=True)
            if is_called_here:
                error = self._layers.leave(value, error)
            else:
                # A context variable can be reset only in the context that has set it, and this task has a copy of that.
                error = self._context.run(self._layers.leave, value, error)
        if isinstance(error, Exception):
            with suppress(asyncio.CancelledError):  # The job ends now in any case.
                await close_broken_connections()
        if steps and not self.is_interrupted:
            try:
                await self._claim.try_to_flush_events()
            except asyncio.CancelledError as cancelled:
                error = error or cancelled
        self._conclude(value, error)
        self._publish_verdict()
        if self._task:  # The callback has nothing left to do, and the event loop need not schedule it.
            self._task.remove_done_callback(self._on_task_done)

    def _on_task_done(self, _: asyncio.Task[None]) -> None:
        if not self.verdict.done():  # Another task has cancelled this one before its first step.
            self._conclude(None, asyncio.CancelledError())
            self._publish_verdict()

    def _exit_if_forked(self, error: BaseException | None) -> None:
        """A child of `os.fork` that leaves the function must not go on as the worker."""
        if os.getpid() != self._pid:
            os._exit(_exit_code(error))

    def _conclude(self, value: object, error: BaseException | None) -> None:
        """Turns what the function has returned or raised into the verdict."""
        error = self._claim.ending(error)
        if isinstance(error, Snooze):
            verdict = Verdict(State.UNFINISHED, snooze=error)
        elif isinstance(error, Declined):
            verdict = Verdict(State.DECLINED, str(error), error)
        elif isinstance(error, (Reject, StepNotStored)):
            verdict = Verdict(State.REJECTED, reason_of(error), error)
        elif error is not None and self._claim.is_known_outage(error):
            verdict = after_outage(reason_of(error))
        elif error is not None:
            verdict = Verdict(State.FAILED, reason_of(error), error)
        elif value is not None and (inspect.isgenerator(value) or inspect.isasyncgen(value)):
            verdict = Verdict(State.REJECTED, "TypeError: the task returns a generator, whose body has not run; a task has no `yield`")
        elif self._pack_result is None:
            verdict = DONE
        else:
            try:
                result = self._pack_result(value)
                verdict = Verdict(State.DONE, result=result) if result else DONE
            except BaseException as refused:  # noqa: BLE001 - the conversion runs code of the program
                verdict = not_stored(refused)
        self._decide(verdict)

    def _decide(self, verdict: Verdict) -> bool:
        """Records the verdict if it is the first one, and returns whether it is. Any thread may call this."""
        first = self._first.setdefault("verdict", verdict)
        if first is not verdict:
            return False
        if self.verdict.cancelled():  # Some task has cancelled all others. The journal keeps this job among the suspects.
            return True
        # A result exists only in this process. If the process dies, the job has to run again.
        state = State.BYSTANDER if verdict.result else verdict.state
        self._journal.mark(self._journal_slot, state, verdict.reason)
        return True

    def _publish_verdict(self) -> None:
        """Wakes the attempt. Only the event loop may call this."""
        if not self.verdict.done():
            self.verdict.set_result(self._first["verdict"])


def _is_pending(value: object) -> bool:
    return value is not None and (inspect.isawaitable(value) or isinstance(value, concurrent.futures.Future))


def _exit_code(error: BaseException | None) -> int:
    """The code with which Python would exit after this exception."""
    if error is None:
        return 0
    if not isinstance(error, SystemExit):
        return 1
    if isinstance(error.code, int):
        return error.code
    return 0 if error.code is None else 1


def _frames_of_task(task: asyncio.Task[None]) -> list[FrameType]:
    """Follows the chain of coroutines that await each other."""
    frames: list[FrameType] = []
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        frames.insert(0, frame)
        awaited = awaited.cr_await
    return frames


def _frames_of_thread(thread: threading.Thread) -> list[FrameType]:
    innermost = sys._current_frames().get(thread.ident or 0)
    if innermost is None:
        return []
    frames = (frame for frame, _ in traceback.walk_stack(innermost) if frame.f_code.co_filename != threading.__file__)
    # The frames beyond this module have started the thread or the worker.
    return list(itertools.takewhile(lambda frame: frame.f_code.co_filename != __file__, frames))


class Helpers(concurrent.futures.ThreadPoolExecutor):
    """The executor of `asyncio.to_thread`. It records the job that each thread works for."""

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> concurrent.futures.Future[Any]:
        future = super().submit(fn, *args, **kwargs)
        helpers = _HELPERS.get()
        # The lookup of a host name is no work of the job, and may hang in each attempt.
        if helpers is not None and getattr(fn, "__name__", "") != "getaddrinfo":
            helpers.add(future)
            future.add_done_callback(helpers.discard)
        return future
