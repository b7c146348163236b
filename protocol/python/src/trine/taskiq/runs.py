"""Starts a task of taskiq only while the worker owns its message, and cancels it when its lease ends.

taskiq takes a cancellation for the task's failure: it would store that as the result, and let a middleware send a retry. So a
middleware learns of the failure first and raises the cancellation again.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

from taskiq import AsyncTaskiqDecoratedTask, TaskiqMessage, TaskiqMiddleware, TaskiqResult

from .._deliveries.holder import Held
from .intake import Intake

log = logging.getLogger("trine.taskiq")

# An acknowledgement so soon after the start is taken for that of `when_received`, which precedes the task.
EARLY_S = 0.1

CURRENT: ContextVar[Run | None] = ContextVar("trine_taskiq_run", default=None)


class Run:
    """One delivery of a task, from the moment at which taskiq gets it."""

    def __init__(self, intake: Intake, held: Held, message: TaskiqMessage, *, is_async: bool) -> None:
        self._intake, self._held = intake, held
        self._name = f"{message.task_name}[{message.task_id}]"
        self._is_async = is_async
        self._task: asyncio.Task[Any] | None = None
        self._started_at = 0.0
        self.has_ended = self.is_cancelled = self._has_thread = False

    def start(self) -> None:
        if not self._held.may_start:
            self._intake.settle(self._held, "give back")
            raise asyncio.CancelledError
        self._task, self._started_at = asyncio.current_task(), time.monotonic()
        assert self._task
        self._task.add_done_callback(self._release)
        self._held.on_end = self._note_end_of_lease

    def enter_thread(self) -> None:
        if not self._has_thread and self._held.has_ended and not self._held.outcome:
            self.is_cancelled = True
            raise asyncio.CancelledError
        self._has_thread = True

    def _release(self, _: object) -> None:
        """Does nothing if the message is acknowledged. A cancelled task may even have gone on to its end."""
        if self.is_cancelled:
            self._intake.settle(self._held, "give back")
        else:
            self._intake.drop(self._held)

    def _note_end_of_lease(self) -> None:
        """Runs in the client's thread."""
        consequence = "It is cancelled here" if self._is_async else "It is synchronous, and goes on if it has started"
        if self._task and not self.has_ended:
            log.warning("task %s was removed from its queue, or may go to another worker. %s", self._name, consequence)
            if self._is_async:
                with suppress(RuntimeError):  # The worker's loop has ended.
                    self._task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._task and not self.has_ended and not self._held.outcome:
            self.is_cancelled = True
            self._task.cancel()

    async def acknowledge(self) -> None:
        if self.has_ended or time.monotonic() > self._started_at + EARLY_S:
            await self._intake.acknowledge(self._held)
        elif not await self._intake.acknowledge_early(self._held):
            log.warning("task %s was removed from its queue, or has gone to another worker. It ends here", self._name)
            self.is_cancelled = True
            raise asyncio.CancelledError


class _Guarded:
    """A synchronous function, which may wait long for a thread after taskiq has started its task."""

    def __init__(self, function: Callable[..., Any]) -> None:
        functools.update_wrapper(self, function)
        self._function = function

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if run := CURRENT.get():
            run.enter_thread()
        return self._function(*args, **kwargs)

    def __reduce__(self) -> Any:
        """A pool of processes gets the function itself."""
        return functools.partial, (self._function,)


class Arrivals(TaskiqMiddleware):
    """Finds the run of a message. It is the first middleware, because others may reorder messages or change their ids."""

    def __init__(self, intake: Intake) -> None:
        super().__init__()
        self._intake = intake
        # The runs that have not started, with the ids of their tasks. An id may be there twice, since a retry keeps it.
        self._expected: WeakKeyDictionary[Run, str] = WeakKeyDictionary()

    def expect(self, held: Held, message: TaskiqMessage, task: AsyncTaskiqDecoratedTask[Any, Any]) -> Run:
        is_async = inspect.iscoroutinefunction(task.original_func)
        if not is_async and not isinstance(task.original_func, _Guarded):
            task.original_func = _Guarded(task.original_func)
        run = Run(self._intake, held, message, is_async=is_async)
        self._expected[run] = message.task_id
        return run

    def pre_execute(self, message: TaskiqMessage) -> TaskiqMessage:
        run = next((run for run, task_id in self._expected.items() if task_id == message.task_id), None)
        if run:
            del self._expected[run]
        CURRENT.set(run)
        return message


class Ownership(TaskiqMiddleware):
    """The last middleware: taskiq calls it right before a task, and first after it."""

    def pre_execute(self, message: TaskiqMessage) -> TaskiqMessage:
        if run := CURRENT.get():
            run.start()
        return message

    def on_error(self, message: TaskiqMessage, result: TaskiqResult[Any], exception: BaseException) -> None:
        if run := CURRENT.get():
            run.has_ended = True
            if run.is_cancelled:
                raise asyncio.CancelledError

    def post_execute(self, message: TaskiqMessage, result: TaskiqResult[Any]) -> None:
        if run := CURRENT.get():
            run.has_ended = True
