"""Stops the writes of code whose lock or job is lost.

A cancellation reaches a body only at an `await` that waits, and by then a write is on its way. It never reaches a thread. So each `with` of
a lock or job leaves a guard in its context, and `Caller.call` asks the guards before each write.

The guards also tell which locks a task holds, because it may not wait under one. A lock from `acquire()` has no block, and the call may
run in another context, as under `asyncio.wait_for`. So such a lock is recorded in the guard of the job or branch, which both contexts share.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import Protocol

_GUARDS: ContextVar[tuple[Guard, ...]] = ContextVar("trine_guards", default=())


class Acquired(Protocol):
    """A lock from `acquire()`. A released one counts as lost."""

    @property
    def name(self) -> str: ...

    @property
    def is_lost(self) -> bool: ...


class Guard:
    """Guards the writes of the current context, and of the tasks that it starts, until `end`."""

    lock = ""
    """The name of the lock whose block it guards. It is empty if the code of a job or of a branch begins here."""
    is_branch = False
    """Whether a branch of `gather` or `first` begins here, for which the locks of the code around it count too."""
    acquired: tuple[Acquired, ...] = ()
    """The locks that this job or branch has taken without a block."""

    def __init__(self, check: Callable[[], None]) -> None:
        self.check: Callable[[], None] | None = check
        active = [guard for guard in _GUARDS.get() if guard.check]
        _GUARDS.set((*active, self))

    def end(self) -> None:
        self.check = None
        self.acquired = ()


def before_write() -> None:
    """Raises `Lost` if the caller is in the body of a lock or job that may be another's by now."""
    for guard in _GUARDS.get():
        if check := guard.check:
            check()


def begin_task() -> None:
    """Tells `lock_of_task` that the locks which are held so far are not the task's own."""
    Guard(lambda: None)


def begin_branch() -> Guard:
    """Keeps the locks that a branch acquires apart from those of the branches beside it, until the guard ends."""
    guard = Guard(lambda: None)
    guard.is_branch = True
    return guard


def note_acquired(lock: Acquired) -> None:
    """Records a lock without a block in the caller's job or branch, if it is in one."""
    for guard in reversed(_GUARDS.get()):
        if guard.check and not guard.lock:
            guard.acquired = (*_still_held(guard), lock)
            return


def _still_held(guard: Guard) -> list[Acquired]:
    return [lock for lock in guard.acquired if not lock.is_lost]


def lock_of_task() -> str | None:
    """A lock that the caller holds, and that it has taken since the code of its job began."""
    innermost = None
    for guard in reversed(_GUARDS.get()):
        if not guard.check:
            continue
        names = [guard.lock] if guard.lock else [lock.name for lock in _still_held(guard)]
        if names and innermost is None:
            innermost = names[-1]
        is_start_of_job = not guard.lock and not guard.is_branch
        if is_start_of_job:
            return innermost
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
