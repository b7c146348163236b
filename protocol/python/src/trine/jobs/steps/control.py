"""Decides which branch of a job's function may take further steps, and how its attempt ends.

A job with steps is replayed from its start in each delivery, so it must take the same way each time. A *branch* is the function itself (the
root), or one argument of `Job.gather` or `Job.first`.

A branch *halts* at a step that has no outcome in this run. It then starts no further step, whatever the function catches. So an `except` or
`finally` block takes its steps only for an outcome that is stored, and that every replay will meet too. An interruption halts all branches.

`Suspended` unwinds a halted branch. Afterwards `Control.ending` turns the halts of the root into what the worker reports: a `Snooze` if it
only waits, and otherwise the error.

A step's failure is *handled*, and so final, once the function has caught it and begun another step. That step is a *compensation*.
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

from ..._leases.hold import HANDLING, THREAD, Exiting
from ...errors import Lost
from ..endings import Snooze
from .emitter import Emitted
from .history import Key, StepNotStored, StoredSteps
from .uncommitted import Uncommitted

# The inner branch that the current task or thread runs, with the control of its job.
BRANCH: contextvars.ContextVar[tuple[Control, Branch] | None] = contextvars.ContextVar("trine_branch", default=None)
# The branch that `Suspended` is unwinding in this task. A task that a `finally` block starts inherits it, so its steps are suspended too,
# and are not reported as late (see `StoredSteps.tell_late`).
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
    """The called job has not ended."""
    GIVING_UP = enum.auto()
    """The failure of a call is not final yet."""
    RETRY = enum.auto()
    """The step's function has failed, and has attempts left."""
    CANCELLED = enum.auto()
    """The function was cancelled. Only the end of the run tells a timeout of the program from its shutdown."""
    ERROR = enum.auto()
    """An error that is not stored."""


WAITS = (Why.WAIT, Why.ABANDONED, Why.CALL)


@dataclass
class Halt:
    """The step at which a branch has stopped."""

    why: Why
    key: Key
    left_ms: int = 0
    """The time until the step is due."""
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
    """The task or thread that has first got `Suspended` for a wait of this branch."""
    used: list[Key] = field(default_factory=list)
    """The steps that it has taken in this run."""
    age_ms: int = 0
    """How long before this run its last step has got its outcome."""
    outer: Branch | None = None
    """The branch that has made it; None for the root."""
    after: str = ""
    """The name of the step that it has reached last."""
    held: list[Emitted] = field(default_factory=list)
    """Its events that an earlier run may have sent. See `replay`."""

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
    """Whether the step had a limit of attempts. If not, the next delivery may run it again."""
    steps_before: int
    """How many steps the run had taken by then."""


class NextAttempt(NamedTuple):
    """What follows if the current attempt fails."""

    is_last: bool
    wait_ms: int | None


def _task_or_thread() -> object:
    """The task or thread that takes a step."""
    return THREAD.get() or weakly(asyncio.current_task())


def weakly(task: asyncio.Task[Any] | None) -> weakref.ref[asyncio.Task[Any]] | None:
    """A weak reference. A strong one would keep the task's frames alive, and a `with job` block that was never left would hold its job."""
    return weakref.ref(task) if task else None


def handled_exception() -> BaseException | None:
    """The exception whose `except` or `finally` block the program is in."""
    return HANDLING.get() or sys.exc_info()[1]


def is_suspension(error: BaseException) -> bool:
    """Whether this is `Suspended`, or a group of nothing else, as a `TaskGroup` raises it."""
    members = _members(error)
    return all(map(is_suspension, members)) if members else isinstance(error, Suspended)


def _members(error: BaseException) -> tuple[BaseException, ...]:
    members = getattr(error, "exceptions", ())
    return tuple(member for member in members if isinstance(member, BaseException)) if isinstance(members, tuple) else ()


def _chain(error: BaseException | None, seen: set[int], is_wrapped: bool = True) -> Iterator[tuple[BaseException, bool]]:
    """Yields an exception and those that it wraps, with True, and those during whose handling it was raised, with False."""
    if error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error, is_wrapped
        for inner in (error.__cause__, *_members(error)):
            yield from _chain(inner, seen, is_wrapped)
        yield from _chain(error.__context__, seen, False)


class Control:
    """The halts and failures of one run of a job's function."""

    def __init__(self, history: StoredSteps) -> None:
        self._history = history
        self._claim = history.claim
        self.root = Branch(weakly(self._claim.task))
        self.uncommitted = Uncommitted()
        # What has halted all branches: a snooze, the loss of the job, a step or an event that cannot be stored, or an exit.
        self.interruption: BaseException | None = None
        # The stored failures that steps have raised in this run, by the `id` of the exception.
        self.raised: dict[int, Raised] = {}
        self.steps_taken = 0
        # Describes the replayed values that are not of their annotated class, by the names of their types. The task gets them all the same.
        self.misfits: dict[str, str] = {}
        self._has_ended_with_error = False
        self._is_retry_pointless = False

    @property
    def branch(self) -> Branch:
        current = BRANCH.get()
        return current[1] if current and current[0] is self else self.root

    @property
    def is_interrupted(self) -> bool:
        return self.interruption is not None or self._claim.is_interrupted

    def interrupt(self, error: BaseException) -> None:
        self.interruption = self.interruption or error

    def halt(self, branch: Branch, halt: Halt) -> None:
        halt.uncommitted = self.uncommitted.step()
        branch.halts.append(halt)

    def halt_for(self, branch: Branch, key: Key, error: BaseException) -> None:
        """Notes an exception that leaves a step without being its outcome."""
        if isinstance(error, Suspended) or id(error) in self.raised or any(halt.error is error for halt in branch.halts):
            return
        if isinstance(error, asyncio.CancelledError):
            if not branch.halts:
                self.halt(branch, Halt(Why.ERROR, key, error=asyncio.TimeoutError(f"step '{key.name}' was cancelled")))
            return
        self.halt(branch, Halt(Why.ERROR, key, error=error))
        if isinstance(error, (Snooze, Lost, StepNotStored)) or not isinstance(error, Exception):
            self.interrupt(error)

    def suspend(self, branch: Branch) -> NoReturn:
        """Leaves a branch that has halted."""
        if branch.halts and branch.only_waits:
            branch.suspended_by = branch.suspended_by or _task_or_thread()
            UNWINDING.set(branch)
        self._history.is_suspended = bool(self.root.halts) and self.root.only_waits
        # Without a worker or a `with` block, the program reports a failure itself.
        is_reported_by_program = not self._claim.limits and not self.root.owner
        error = self.interruption or next((halt.error for halt in branch.halts if halt.error), None)
        if isinstance(error, Exception) and is_reported_by_program:
            raise error
        raise Suspended

    def check_unwinding(self) -> None:
        """Keeps an `except` or `finally` block from taking a step for an exception that a replay would not meet, by raising it again."""
        error = handled_exception()
        if isinstance(error, asyncio.CancelledError):
            # It may be that of another task, which this one has awaited. Python 3.10 cannot tell.
            if getattr(asyncio.current_task(), "cancelling", lambda: True)():
                raise error
        elif isinstance(error, Snooze):
            raise error
        elif isinstance(error, (KeyboardInterrupt, SystemExit)):
            self.interrupt(error)
            raise Exiting(error) if THREAD.get() else error
        elif isinstance(error, (AttributeError, TypeError)):
            for type_name, misfit in self.misfits.items():
                # The task has tripped over that value, which is no reason to undo its work.
                if f"'{type_name}'" in str(error):
                    raise TypeError(misfit) from error

    def check_not_halted(self, branch: Branch) -> None:
        """Suspends a branch that has halted. If it only waits, its other tasks may go on, because the wait may depend on them."""
        if self.is_interrupted:
            self.suspend(branch)
        if branch.halts:
            has_seen_suspension = branch.suspended_by == _task_or_thread() or UNWINDING.get() is branch
            if has_seen_suspension or not branch.only_waits:
                self.suspend(branch)

    def drop_tracebacks(self) -> None:
        """Lets go of the program's frames. The exceptions stay, because they decide how the attempt ends."""
        errors = [self.interruption]
        errors += [raised.error for raised in self.raised.values()]
        errors += [halt.error for halt in self.root.halts]
        for error in errors:
            for inner, _ in _chain(error, set()):
                inner.with_traceback(None)

    def _failures_behind(self, error: BaseException | None) -> Iterator[tuple[Raised, bool]]:
        """The failures that every replay will get, and that this exception wraps (True) or directly follows (False)."""
        for inner, is_wrapped in _chain(error, set()):
            raised = self.raised.get(id(inner))
            if not raised:
                continue
            # The failure of a call is not final in its first `except` block, and a replay of that block must see the same.
            if raised.key.kind == "Call" and (self._claim.expects_retry or not self._has_ended_with_error):
                continue
            is_cause = is_wrapped or raised.steps_before == self.steps_taken
            recurs_in_replay = raised.has_limit or self._history.is_handled(raised.key)
            if is_cause and recurs_in_replay:
                yield raised, is_wrapped

    def is_final(self, error: BaseException | None) -> bool:
        """Whether each replay would end with this exception too. After a handled failure, an earlier run has got further, so a retry may."""
        return any(is_wrapped or not self._history.is_handled(raised.key) for raised, is_wrapped in self._failures_behind(error))

    def next_attempt(self) -> NextAttempt | None:
        """If the steps decide it: whether a failure of this attempt is the last, and the wait until the next one."""
        waits = [halt.left_ms for halt in self.root.halts if halt.why is Why.RETRY]
        if waits:
            return NextAttempt(is_last=False, wait_ms=min(waits))
        # An `except` block gets the same answer in every run, because it may compensate only in the last attempt.
        is_handling_failure = not self._has_ended_with_error and not self.root.halts and any(self._failures_behind(handled_exception()))
        return NextAttempt(is_last=True, wait_ms=None) if self._is_retry_pointless or is_handling_failure else None

    def ending(self, error: BaseException | None, *, may_commit: bool = False) -> BaseException | None:
        """What the attempt ends with, if the function or its middleware has ended with `error`.

        may_commit: Middleware is still to run, which commits its transaction for a snooze.
        """
        if error and is_suspension(error):
            error = None
        if error and not isinstance(error, Exception):
            return error
        is_of_middleware = self._has_ended_with_error and error is not None
        if not is_of_middleware:
            error = self._ending_of_halts(error, may_commit)
        self._has_ended_with_error = error is not None
        self._is_retry_pointless = self.is_final(error)
        return error

    def _ending_of_halts(self, own: BaseException | None, may_commit: bool) -> BaseException | None:
        """An interruption comes first, then the error of a halt, then the function's `own` error, and last the snooze for a wait."""
        halts = self.root.halts
        if self._claim.is_interrupted:
            return own or asyncio.CancelledError()
        error = self.interruption or next((halt.error for halt in halts if halt.error), own)
        if halts and error is None:
            error = self._snooze()
        # Leaving the function rolls back an open transaction, and the replay would skip the step that has written in it.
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
        """The snooze for the root's waits, or the error that forbids one. The cluster ends it early when any of the steps is due."""
        waits = [halt.left_ms for halt in self.root.halts if halt.why is not Why.ABANDONED]
        if not waits:
            name = self.root.halts[0].key.name
            return RuntimeError(f"an earlier run has left step '{name}' for an error that has not come again: raise it inside a step")
        if self._history.may_ignore_late:
            # That request may arrive after its repetition, when the task has taken the wait again. The job would then sleep through the end
            # of the wait. So the next delivery takes the waits once more, and its new receipt fences the request off.
            return Snooze(0)
        return Snooze(min(waits) / 1000)
