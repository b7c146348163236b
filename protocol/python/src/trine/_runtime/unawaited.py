"""Refuses a send of the async client whose coroutine synchronous code throws away.

Calling an async method only makes a coroutine. So `task.send(7)` in a synchronous view sends nothing, and Python warns only once, on
standard error. A call outside an event loop is not wrong in itself, as `asyncio.run(task.send(7))` shows. The two differ in the caller's
next instruction, which in the first case discards the result.

Whatever is not recognized counts as awaited. That may miss a mistake, but does not refuse a send that would have run.
"""

from __future__ import annotations

import asyncio
import dis
import sys
from collections.abc import Callable
from types import FrameType, FunctionType, MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., object])

_DISCARD = dis.opmap["POP_TOP"]
_RETURN = dis.opmap["RETURN_VALUE"]
# From Python 3.11, these follow some instructions, and are not executed.
_CACHE = dis.opmap.get("CACHE")
# These call a function without a frame of their own. In `sends.extend(map(task.send, ids))`, only the result of `extend` is discarded.
_FRAMELESS_CALLERS = frozenset({"map", "starmap"})


class _CheckedMethod:
    """An async method that checks its synchronous callers. In an event loop, a lookup gives the plain method."""

    def __init__(self, function: Any) -> None:
        self.__wrapped__ = function
        self.__doc__ = function.__doc__

    def __get__(self, instance: object, kind: type | None = None) -> Any:
        function = self.__wrapped__
        if instance is None:
            return function
        if asyncio._get_running_loop():
            return MethodType(function, instance)
        frame = sys._getframe().f_back  # noqa: SLF001
        if frame is None or frame.f_globals.get("__name__") == "trine.sync":  # That module runs each coroutine, and need not pay for a check.
            return MethodType(function, instance)
        names = frame.f_code.co_names
        # Compiled code has no frame either, so the one that we see counts only if it names the method.
        is_caller_known = function.__name__ in names and _FRAMELESS_CALLERS.isdisjoint(names)
        return MethodType(self if is_caller_known else function, instance)

    def __call__(self, /, *args: object, **kwargs: object) -> Any:
        if not asyncio._get_running_loop() and _discards_result(sys._getframe().f_back):  # noqa: SLF001
            raise TypeError(
                f"nobody awaits this call of `{self.__qualname__}`, so nothing would be sent: "
                "in synchronous code use the client of `trine.sync.connect()`, or else await the call"
            )
        return self.__wrapped__(*args, **kwargs)

    # Frameworks and mocks inspect a function to learn whether its result has to be awaited, so this passes for the one that it wraps.

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return FunctionType

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)


def must_be_awaited(method: F) -> F:
    """Marks an async method that sends."""
    return cast("F", _CheckedMethod(method))


def _discards_result(frame: FrameType | None) -> bool:
    """Whether the result of the frame's current call is thrown away. If the frame returns it, as a lambda does, its own caller decides."""
    while frame:
        code = frame.f_code.co_code
        following = (code[index] for index in range(frame.f_lasti + 2, len(code), 2))
        operation = next((operation for operation in following if operation != _CACHE), None)
        if operation != _RETURN:
            return operation == _DISCARD
        frame = frame.f_back
        if frame and not _FRAMELESS_CALLERS.isdisjoint(frame.f_code.co_names):
            return False
    return False
