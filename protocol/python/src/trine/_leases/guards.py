"""Stops the writes of code whose lock or job is lost.

A cancellation reaches a body only at an `await` that waits, and by then a write is on its way. It never reaches a thread. So each `with` of
a lock or job leaves a guard in its context, and `Caller.call` asks the guards before each write.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextvars import ContextVar

_GUARDS: ContextVar[tuple[Guard, ...]] = ContextVar("trine_guards", default=())


class Guard:
    """Guards the writes of the current context, and of the tasks that it starts, until `end`."""

    lock = ""
    """The name of the lock whose block it guards. It is empty if the code of a job begins here."""

    def __init__(self, check: Callable[[], None]) -> None:
        self.check: Callable[[], None] | None = check
        active = [guard for guard in _GUARDS.get() if guard.check]
        _GUARDS.set((*active, self))

    def end(self) -> None:
        self.check = None


def before_write() -> None:
    """Raises `Lost` if the caller is in the body of a lock or job that may be another's by now."""
    for guard in _GUARDS.get():
        if check := guard.check:
            check()


def begin_task() -> None:
    """Tells `lock_of_task` that the locks which are held so far are not the task's own."""
    Guard(lambda: None)


def lock_of_task() -> str | None:
    """A lock whose block the caller is in, and that it has entered since the code of its job began."""
    innermost = None
    for guard in reversed(_GUARDS.get()):
        if not guard.check:
            continue
        if not guard.lock:
            return innermost
        innermost = innermost or guard.lock
    return None


class unguarded:
    """Surrounds writes that are right whoever holds a lock or job by now, and the start of tasks that make them.

    Every job passes through it, and a class costs a fraction of `contextmanager`.
    """

    def __enter__(self) -> None:
        self._before = _GUARDS.set(())

    def __exit__(self, *_: object) -> None:
        _GUARDS.reset(self._before)


if hasattr(os, "register_at_fork"):
    # Nobody renews the child's copy of a lock or job, so it would soon look lost.
    os.register_at_fork(after_in_child=lambda: _GUARDS.set(()))
