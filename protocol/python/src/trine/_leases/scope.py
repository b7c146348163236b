"""Makes sure that a `with` block gives up its lock or job, even if an exception keeps its `__exit__` from running.

The event loop renews a lock in the background. If the block's exit were skipped, the lock would stay held for as long as the process lives.
A `Scope` is one use of a block, and `Scoped` is the base class of the objects that have such blocks.

A signal handler may raise between any two bytecodes: after `__enter__` has its lock, or before the first line of `__exit__`. No `finally`
covers those. But a `with` statement looks up `__exit__` before it enters, keeps it on the interpreter's stack, and drops it however it
ends. A traceback does not keep that stack. So each statement gets an `__exit__` of its own, and the event loop watches a weak reference to it:

    entry --> `own` --> body --> exit returns --> closed
      '--------'---------'--------'-- fails, or the statement is gone --> abandoned: the event loop undoes what is left

The loop polls, because the callback of a weak reference would run in the program's thread, where the next signal could interrupt it.

`acquire()` and a plain call of `__enter__` are undone only if they raise. Nothing tells whether the program still relies on their lock.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from functools import partial
from types import TracebackType
from typing import Any, Generic, TypeVar, cast

from .guards import Guard
from .hold import THREAD
from .statements import STACK_ENTRIES, begins_with, lifetime_of_stack

A = TypeVar("A")
F = TypeVar("F", bound=Callable[..., object])

# The longest time for which an abandoned scope goes unnoticed. A short lease is checked more often.
CHECK_S = 1.0
# Passes a scope from the lookup of `__exit__` to `__enter__`.
_last_lookup = threading.local()


class Scope:
    """The time in which the program relies on something. Only the event loop calls its methods, except for `abandon`."""

    holder: object = None
    """The task or thread that has entered it."""
    leave: Callable[[BaseException | None], Awaitable[bool | None]] | None = None
    """The ordinary end of a block. It gets the exception of the body, and returns whether to swallow it."""
    lasts: Callable[[], object] | None = None
    """Returns something false once the statement is gone."""
    drop_frames: Callable[[], None] | None = None
    """Lets go of the program's frames, which would keep an exit stack alive after it has lost its exit."""
    is_closed = is_in_stack = _has_failed = False
    _work: Any = None
    _guard: Guard | None = None
    _undo: Callable[[], object] | None = None
    _loop: asyncio.AbstractEventLoop | None = None
    _watch: _Watch | None = None

    @property
    def is_abandoned(self) -> bool:
        """Whether no code is left that would close it. An entry or exit that is under way ends first."""
        lasts = self.lasts  # It is read once, because the event loop may clear it while a guard asks from another thread.
        is_statement_gone = lasts is not None and not lasts()
        if not (self._has_failed or is_statement_gone):
            return False
        return self._work is None or inspect.getcoroutinestate(self._work) in (inspect.CORO_CREATED, inspect.CORO_CLOSED)

    async def run(self, work: Coroutine[Any, Any, A]) -> A:
        """Awaits an entry or an exit, and abandons the scope if that fails."""
        self._work = work
        try:
            return await work
        except BaseException:
            self._has_failed = True
            work.close()  # The exception may be from this frame, and not from the work.
            raise
        finally:
            if self._has_failed:
                self.abandon()

    def own(self, undo: Callable[[], object], lease_s: float = math.inf) -> None:
        """Sets what to undo if the scope is abandoned, and has it watched.

        Call this inside `run`, before any renewal starts. `undo` may meet an entry or exit that has stopped anywhere.
        """
        self._loop, self._undo = asyncio.get_running_loop(), undo
        if self.lasts:
            every_s = min(CHECK_S, lease_s / 3)
            self._watch = _WATCHES.get((id(self._loop), every_s)) or _Watch(self._loop, every_s)
            self._watch.scopes.add(self)

    def guard(self, check: Callable[[], None]) -> Guard:
        """A guard that does not outlast the scope, even if nobody ends it."""
        self._guard = Guard(lambda: None if self.is_abandoned else check())
        return self._guard

    def close(self) -> None:
        """Nothing is left to undo."""
        self.is_closed = True
        self._undo = self.leave = self.lasts = self.drop_frames = None
        if self._guard:
            self._guard.end()
        if self._watch:
            self._watch.scopes.discard(self)
            self._watch = None

    def abandon(self) -> None:
        """Undoes it, unless it is closed. Any thread may call this."""
        self._has_failed = True
        if self._loop is None or self.is_closed:
            return
        if asyncio._get_running_loop() is self._loop:
            self._check()
        else:
            with suppress(RuntimeError):  # The loop has ended.
                self._loop.call_soon_threadsafe(self._check)

    def _check(self) -> None:
        if self._undo and self.is_abandoned:
            self._has_failed = True
            self._undo()
            self.close()


class _Watch:
    """Checks the open scopes of an event loop while there are any. A timer for each would slow short blocks down."""

    def __init__(self, loop: asyncio.AbstractEventLoop, every_s: float) -> None:
        self._loop, self._every_s = loop, every_s
        self.scopes: set[Scope] = set()
        loop.call_later(every_s, self._poll, context=Context())
        _WATCHES[id(loop), every_s] = self

    def _poll(self) -> None:
        if not self.scopes:
            _WATCHES.pop((id(self._loop), self._every_s), None)
            return
        self._loop.call_later(self._every_s, self._poll)
        for scope in list(self.scopes):
            if scope.drop_frames:
                scope.drop_frames()
            if scope.is_abandoned:
                scope.abandon()


# A watch lives by its timer, so it ends with a loop that is closed or dropped. The key has only the id of the loop, which it would keep alive.
_WATCHES: weakref.WeakValueDictionary[tuple[int, float], _Watch] = weakref.WeakValueDictionary()


class _WatchedExit:
    """A descriptor in place of `__exit__`. A lookup by a `with` statement or an `ExitStack` gets an exit that is bound to a new scope."""

    def __init__(self, method: Any) -> None:
        self._method = method

    def __call__(self, *args: object) -> Any:
        """Mocks and instrumentation take a method from the dictionary of its class."""
        return self._method(*args)

    def __get__(self, manager: object, kind: type | None = None) -> Any:
        # The frame that looks the exit up. There is none if C code does so at the bottom of its thread's stack.
        frame = sys._getframe().f_back  # noqa: SLF001
        scope = Scope()
        if frame and manager is not None and begins_with(frame):
            # Unlike a function of Python, a `partial` has no frame through which a traceback could keep it alive.
            end = partial(self._method, manager, _scope=scope)
            scope.lasts = weakref.ref(end)
        elif frame and manager is None and frame.f_code in STACK_ENTRIES:
            # `ExitStack.enter_context(self, cm)` looks the exit up on the class.
            end = partial(self._method, _scope=scope)
            manager = frame.f_locals["cm"]
            scope.lasts = lifetime_of_stack(frame.f_locals["self"], frame)
            scope.is_in_stack = True
        else:
            return self._method.__get__(manager, kind)
        _last_lookup.entry = ((id(manager), id(frame), frame.f_code), scope)
        return end


def watched(method: F) -> F:
    """Marks an `__exit__` or `__aexit__`. A `with` statement passes it the `_scope` that its entry has got from `scope_of`."""
    return cast("F", _WatchedExit(method))


def scope_of(manager: object) -> Scope:
    """For an `__enter__` or `__aenter__`: the scope that its statement has made when it looked up the exit, or else an unwatched one.

    If a wrapper around the entry awaits something, another task may begin a `with` of its own in between. Taking that task's scope would
    release our lock when its block ends. So the lookup counts only if it was for this manager, in one of the calling frames.
    """
    entry: tuple[object, Scope] | None = vars(_last_lookup).pop("entry", None)
    if entry is None:
        return Scope()
    looked_up_by, scope = entry
    frame = sys._getframe(1).f_back  # noqa: SLF001
    while frame:
        if looked_up_by == (id(manager), id(frame), frame.f_code) and not scope.is_abandoned:
            return scope
        frame = frame.f_back
    return Scope()


class Scoped(Generic[A]):
    """The base of all that has an `async with`. Several tasks may be inside one object."""

    async def _begin(self, scope: Scope) -> A:
        """Takes what the body needs, calls `scope.own`, and sets `scope.leave`."""
        raise NotImplementedError

    @property
    def _scopes(self) -> list[Scope]:
        """Those that are entered. The list is made late, because most jobs have no block."""
        scopes: list[Scope] = vars(self).setdefault("_entered", [])
        return scopes

    async def _enter(self, scope: Scope) -> A:
        value = await scope.run(self._begin(scope))
        scope.holder, scopes = _holder(), self._scopes
        for other in scopes[:]:
            if other.is_closed:
                with suppress(ValueError):  # The event loop of another thread has removed it.
                    scopes.remove(other)
        scopes.append(scope)
        return value

    async def _exit(self, scope: Scope | None, error: BaseException | None) -> bool | None:
        # A thread was interrupted while it passed its exit to the event loop, and the watch has undone the scope before that exit runs.
        # Going on could close the block of another thread.
        if scope and scope.is_closed and scope.is_abandoned:
            return None
        scopes = self._scopes
        if scope is None or scope not in scopes:
            # The newest one of this task, or else the newest of all: an exit stack may be closed by another task.
            entered = [other for other in scopes if not other.is_abandoned]
            if not entered:
                return None
            own = [other for other in entered if other.holder == _holder()]
            scope = (own or entered)[-1]
        scopes.remove(scope)
        return await scope.run(_leave(scope, error))

    @watched
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, _scope: Scope | None = None
    ) -> bool | None:
        return await self._exit(_scope, error)


def _holder() -> object:
    return THREAD.get() or id(asyncio.current_task())


async def _leave(scope: Scope, error: BaseException | None) -> bool | None:
    scope.drop_frames = None  # The exit reports the traceback.
    swallows = await scope.leave(error) if scope.leave else None
    scope.close()
    return swallows
