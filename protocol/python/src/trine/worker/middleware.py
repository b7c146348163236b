"""The middleware around one call of a task's function.

A middleware is a synchronous generator, because only that form fits both the thread of a synchronous function and the event loop of an
async one. The generators are driven here and not by `contextlib`: a forgotten `raise` must not acknowledge a job that has failed.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import suppress
from typing import Any

from .._leases.guards import begin_task
from ..app import Middleware
from ..jobs import Snooze


class Layers:
    def __init__(self, middleware: Sequence[Middleware], job: object, task: str) -> None:
        self._middleware = middleware
        self._job = job
        self._task = task
        self._entered: list[Generator[None, Any, None]] = []

    def enter(self) -> None:
        """Runs each middleware up to its `yield`. `leave` must follow, even after an exception."""
        for middleware in self._middleware:
            layer = middleware(self._job, self._task)
            try:
                next(layer)
            except StopIteration:
                raise RuntimeError(f"the middleware {_name(layer)} has returned before its `yield`, so the task has not run") from None
            self._entered.append(layer)
        # A middleware takes its lock for one run, so the task may wait under it.
        begin_task()

    def leave(self, value: object, error: BaseException | None) -> BaseException | None:
        """Runs the rest of each, the innermost first. Returns the exception that the attempt ends with."""
        while self._entered:
            layer = self._entered.pop()
            try:
                with suppress(StopIteration):
                    if error is None:
                        layer.send(value)
                    elif isinstance(error, Snooze):
                        # A job that is snoozed, even by a step, has not failed. So a middleware neither reports that nor rolls back.
                        layer.send(error)
                    else:
                        layer.throw(error)
                    # A generator that has ended raises `StopIteration`, so this one has not.
                    layer.close()
                    raise RuntimeError(f"the middleware {_name(layer)} has a second `yield`, and a task runs once in an attempt")
            except BaseException as raised:  # noqa: BLE001 - whatever a program raises
                # A generator turns the `StopIteration` of a task into a `RuntimeError`.
                is_same_error = isinstance(error, StopIteration) and raised.__cause__ is error
                if not is_same_error:
                    error = raised
        return error


def _name(layer: object) -> str:
    return str(getattr(layer, "__name__", layer))
