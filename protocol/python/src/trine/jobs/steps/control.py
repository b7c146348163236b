"""Which branch of a job's function may go on, and how its attempt ends.

A branch *halts* at a step that has no outcome in this run. It then starts no further step, whatever the function catches. So an `except` or
`finally` block takes its steps only for an outcome that is stored, and that every replay will meet too. An interruption halts all branches.
"""

from __future__ import annotations

import asyncio
import contextvars
import enum
import sys
import weakref
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple, NoReturn

from ...errors import Lost
from ...hold import HANDLING, THREAD, Exiting
from ..endings import Snooze
from .history import History, Key, StepNotStored
from .uncommitted import Uncommitted

BRANCH: contextvars.ContextVar[tuple[Control, Branch] | None] = contextvars.ContextVar("trine_branch", default=None)
# The branch whose suspension this task knows of. A task that a `finally` block starts inherits it, and so is not late.
UNWINDING: contextvars.ContextVar[Branch | None] = contextvars.ContextVar("trine_unwinding", default=None)


class Suspended(BaseException):
    """Ends the run of a job that waits for a step, or for the retry of one. Let it pass: `except Exception` does."""


class Why(enum.Enum):
    """Why a branch halts."""

    WAIT = enum.auto()
    """A sleep, or the wait for a signal."""
    ABANDONED = enum.auto()
    """The same in a replay, where the job has gone on without this branch."""
    CALL = enum.auto()
    GIVING_UP = enum.auto()
    """The failure of a call is not final yet."""
    RETRY = enum.auto()
    CANCELLED = enum.auto()
    """The function was cancelled. Only the end of the run tells a timeout of the program from its shutdown."""
    ERROR = enum.auto()
    """An error that is not stored."""


WAITS = (Why.WAIT, Why.ABANDONED, Why.CALL)


@dataclass
class Halt:
    why: Why
    key: Key
    left_ms: int = 0
    error: BaseException | None = None
    attempts: int = 0
    """The attempts of a cancelled function; 0 for as many as the job has."""
    uncommitted: str = ""
    """A step whose writes were in an open transaction at that time."""


@dataclass(eq=False)
class Branch:
    """One flow of a job's function. Only `gather` and `first` make further ones."""

    owner: weakref.ref[asyncio.Task[Any]] | None
    """The only task that may wait; None for any."""
    failures: list[Key] = field(default_factory=list)
    """The failures that it has got, which have to be final before its next step begins."""
    abandoned: list[tuple[Key, int]] = field(default_factory=list)
    """The waits that it has left behind, each with the number of the name's use. The cluster has to know them by then too."""
    halts: list[Halt] = field(default_factory=list)
    suspended_by: object = None
    used: list[Key] = field(default_factory=list)
    age_ms: int = 0
    """How long before this run its last step has got its outcome."""

    @property
    def task(self) -> asyncio.Task[Any] | None:
        return self.owner() if self.owner else None

    @property
    def only_waits(self) -> bool:
        return all(halt.why in WAITS for halt in self.halts)

    def is_other_task(self) -> bool:
        return self.owner is not None and self.task is not asyncio.current_task() and not THREAD.get()


class Raised(NamedTuple):
    """The stored failure of a function or a call, which the task has got."""

    error: BaseException
    key: Key
    has_limit: bool
    steps_before: int


def flow() -> object:
    """The task or thread that takes a step."""
    return THREAD.get() or weakly(asyncio.current_task())


def weakly(task: asyncio.Task[Any] | None) -> weakref.ref[asyncio.Task[Any]] | None:
    """The traceback of a task would keep a stack alive that has lost its exit, and so the job would stay held."""
    return weakref.ref(task) if task else None


def handled_exception() -> BaseException | None:
    """The exception whose `except` or `finally` block the program is in."""
    return HANDLING.get() or sys.exc_info()[1]


def is_suspension(error: BaseException) -> bool:
    """A group of tasks raises a group of exceptions."""
    members = _members(error)
    return all(map(is_suspension, members)) if members else isinstance(error, Suspended)


def _members(error: BaseException) -> tuple[BaseException, ...]:
    members = getattr(error, "exceptions", ())
    return tuple(member for member in members if isinstance(member, BaseException)) if isinstance(members, tuple) else ()


def _chain(error: BaseException | None, seen: set[int], is_wrapped: bool = True) -> Iterator[tuple[BaseException, bool]]:
    """An exception, those that it wraps, and those during whose handling it was raised."""
    if error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error, is_wrapped
        for inner in (error.__cause__, *_members(error)):
            yield from _chain(inner, seen, is_wrapped)
        yield from _chain(error.__context__, seen, False)


class Control:
    def __init__(self, history: History) -> None:
        self._history = history
        self._claim = history.claim
        self.root = Branch(weakly(self._claim.task))
        self.uncommitted = Uncommitted()
        self.interruption: BaseException | None = None
        # By the id of the exception.
        self.raised: dict[int, Raised] = {}
        self.steps_taken = 0
        # Below feature level 5: the failures that the task has got in its last attempt.
        self.unstored: dict[str, BaseException] = {}
        # Describes the replayed values that are not of their annotated class, by the names of their types. The task gets them all the same.
        self.misfits: dict[str, str] = {}
        self._has_ending = False
        self._is_hopeless = False

    @property
    def branch(self) -> Branch:
        current = BRANCH.get()
        return current[1] if current and current[0] is self else self.root

    @property
    def is_interrupted(self) -> bool:
        return self.interruption is not None or self._claim.is_interrupted

    def halt(self, branch: Branch, halt: Halt) -> None:
        halt.uncommitted = self.uncommitted.step()
        branch.halts.append(halt)

    def halt_for(self, branch: Branch, key: Key, error: BaseException) -> None:
        """Notes an exception that leaves a step without being its outcome."""
        if isinstance(error, Suspended) or id(error) in self.raised or any(halt.error is error for halt in branch.halts):
            return
        if isinstance(error, asyncio.CancelledError):
            if not branch.halts:
                self.halt(branch, Halt(Why.ERROR, key, error=asyncio.TimeoutError(f"step '{key[1]}' was cancelled")))
            return
        self.halt(branch, Halt(Why.ERROR, key, error=error))
        if isinstance(error, (Snooze, Lost, StepNotStored)) or not isinstance(error, Exception):
            self.interruption = self.interruption or error

    def suspend(self, branch: Branch) -> NoReturn:
        """Leaves a branch that has halted."""
        if branch.halts and branch.only_waits:
            branch.suspended_by = branch.suspended_by or flow()
            UNWINDING.set(branch)
        self._history.is_suspended = bool(self.root.halts) and self.root.only_waits
        # Without a worker or a `with` block, the program reports a failure itself.
        is_reported_by_program = not self._claim.limits and not self.root.owner
        error = self.interruption or next((halt.error for halt in branch.halts if halt.error), None)
        raise error if isinstance(error, Exception) and is_reported_by_program else Suspended

    def check_unwinding(self) -> None:
        """Lets an interruption pass through the `finally` block that takes a step."""
        error = handled_exception()
        if isinstance(error, asyncio.CancelledError):
            # It may be that of another task, which this one has awaited. Python 3.10 cannot tell.
            if getattr(asyncio.current_task(), "cancelling", lambda: True)():
                raise error
        elif isinstance(error, Snooze):
            raise error
        elif isinstance(error, (KeyboardInterrupt, SystemExit)):
            self.interruption = self.interruption or error
            raise Exiting(error) if THREAD.get() else error
        elif isinstance(error, (AttributeError, TypeError)):
            for type_name, misfit in self.misfits.items():
                # The task has tripped over that value, which is no reason to undo its work.
                if f"'{type_name}'" in str(error):
                    raise TypeError(misfit) from error

    def check_not_halted(self, branch: Branch) -> None:
        """The other tasks of a branch that only waits may go on, because the wait may depend on them."""
        if self.is_interrupted:
            self.suspend(branch)
        if branch.halts and (not branch.only_waits or branch.suspended_by == flow() or UNWINDING.get() is branch):
            self.suspend(branch)

    def drop_tracebacks(self) -> None:
        """Lets go of the program's frames. The exceptions stay, because they decide how the attempt ends."""
        errors = [self.interruption, *self.unstored.values()]
        errors += [raised.error for raised in self.raised.values()]
        errors += [halt.error for halt in self.root.halts]
        for error in errors:
            for inner, _ in _chain(error, set()):
                inner.with_traceback(None)

    def _failures_behind(self, error: BaseException | None) -> Iterator[tuple[Raised, bool]]:
        """The failures that every replay will get, and that this exception wraps (True) or directly follows (False)."""
        for inner, is_wrapped in _chain(error, set()):
            raised = self.raised.get(id(inner))
            # The failure of a call is not final in its first `except` block, and a replay of that block must see the same.
            if raised and raised.key[0] == "Call" and (self._claim.expects_retry or not self._has_ending):
                continue
            follows = raised and (is_wrapped or raised.steps_before == self.steps_taken)
            if raised and follows and (raised.has_limit or self._history.is_handled(raised.key)):
                yield raised, is_wrapped

    def is_final(self, error: BaseException | None) -> bool:
        """Whether each replay would end with this exception too. After a handled failure, an earlier run has got further, so a retry may."""
        return any(is_wrapped or not self._history.is_handled(raised.key) for raised, is_wrapped in self._failures_behind(error))

    def next_attempt(self) -> tuple[bool, int | None] | None:
        """If the steps decide it: whether a failure of this attempt is the last, and the wait until the next one."""
        waits = [halt.left_ms for halt in self.root.halts if halt.why is Why.RETRY]
        if waits:
            return False, min(waits)
        # An `except` block gets the same answer in every run, because it may compensate only in the last attempt.
        is_handling_failure = not self._has_ending and not self.root.halts and any(self._failures_behind(handled_exception()))
        return (True, None) if self._is_hopeless or is_handling_failure else None

    def ending(self, error: BaseException | None, *, may_commit: bool = False) -> BaseException | None:
        """What the attempt ends with, if the function or its middleware has ended with `error`.

        may_commit: Middleware is still to run, which commits its transaction for a snooze.
        """
        if error and is_suspension(error):
            error = None
        if error and not isinstance(error, Exception):
            return error
        is_of_middleware = self._has_ending and error is not None
        if not is_of_middleware:
            error = self._ending_of_halts(error, may_commit)
        self._has_ending = error is not None
        self._is_hopeless = self.is_final(error)
        return error

    def _ending_of_halts(self, own: BaseException | None, may_commit: bool) -> BaseException | None:
        halts = self.root.halts
        if self._claim.is_interrupted:
            return own or asyncio.CancelledError()
        error = self.interruption or next((halt.error for halt in halts if halt.error), own)
        if halts and error is None:
            error = self._snooze()
        written = next((halt.uncommitted for halt in halts if halt.uncommitted), "")
        if not written or isinstance(error, (Lost, StepNotStored)) or not isinstance(error, Exception):
            return error
        if may_commit and isinstance(error, Snooze) and self.uncommitted.step():
            return error
        return StepNotStored(
            f"step '{written}' counts as done, but its writes were in an open transaction when the job had to wait: "
            "commit inside the step, and rename it to run it again"
        )

    def _snooze(self) -> Exception:
        """The cluster ends the snooze when any of the steps is due."""
        for name, failure in self.unstored.items():
            refusal = RuntimeError(f"step '{name}' would run again after the wait: catch its exception inside the step")
            refusal.__cause__ = failure
            return refusal
        waits = [halt.left_ms for halt in self.root.halts if halt.why is not Why.ABANDONED]
        if not waits:
            name = self.root.halts[0].key[1]
            return RuntimeError(f"an earlier run has left step '{name}' for an error that has not come again: raise it inside a step")
        return Snooze(min(waits) / 1000)
