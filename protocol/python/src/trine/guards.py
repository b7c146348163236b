"""Stops the writes of code whose lock or job is lost.

A cancellation reaches a body only at an `await` that waits, and by then a write is on its way. It never reaches a thread. So each `with` of
a lock or job leaves a guard in its context, and each write asks the guards first.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

_GUARDS: ContextVar[tuple[Guard, ...]] = ContextVar("trine_guards", default=())


class Guard:
    """Guards the writes of the current context, and of the tasks that it starts, until `end`."""

    def __init__(self, check: Callable[[], None]) -> None:
        self.check: Callable[[], None] | None = check
        _GUARDS.set((*[guard for guard in _GUARDS.get() if guard.check], self))

    def end(self) -> None:
        self.check = None


def before_write() -> None:
    """Raises `Lost` if the caller is in the body of a lock or job that may be another's by now."""
    for guard in _GUARDS.get():
        if check := guard.check:
            check()
