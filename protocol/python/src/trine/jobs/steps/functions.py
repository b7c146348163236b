"""`Step`, the options of `Job.step`, and what a step reads from its function's signature: the result's type and the idempotency key."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import NamedTuple

from ...values import Calls, Kind
from ...values.hints import ANY

KEY_PARAMETER = "idempotency_key"


@dataclass(frozen=True)
class Step:
    """A step's name with options, as in `job.step(Step("ship", attempts=3), ship, order)`.

    name: The name of the step.
    attempts: How often its function may fail before the task gets the exception; by default the job's `max_deliveries`.
    key_as: The keyword argument that gets the idempotency key, for a function that takes `**kwargs` or has another name for it.
    """

    name: str
    _: KW_ONLY
    attempts: int | None = None
    key_as: str = ""

    def __post_init__(self) -> None:
        if self.attempts is not None and (type(self.attempts) is not int or not 0 < self.attempts < 2**32):
            raise ValueError(f"`attempts` is a whole number from 1, or None for as many as the job has, not {self.attempts!r:.100}")
        if not isinstance(self.key_as, str):
            raise TypeError(f"`key_as` is the name of a keyword argument, such as '{KEY_PARAMETER}', not {self.key_as!r:.100}")


class Signature(NamedTuple):
    result: Kind
    key_as: str
    """The parameter for the idempotency key; empty for none."""


def signature_of_step(function: Callable[..., object]) -> Signature:
    if not callable(function):
        raise TypeError(f"a step takes a function and its arguments, as in job.step('charge', charge, order), not {function!r:.100}")
    # The cache must keep no closure or object alive.
    is_global = inspect.isfunction(function) and "<" not in function.__qualname__
    return _cached(function) if is_global else _inspect(function)


def _inspect(function: Callable[..., object]) -> Signature:
    try:
        calls = Calls(function)
    except ValueError:  # Some built-in functions have no signature.
        return Signature(ANY, "")
    takes_key = KEY_PARAMETER in calls.kinds and not _has_own_key(function)
    return Signature(calls.result, KEY_PARAMETER if takes_key else "")


_cached = functools.lru_cache(maxsize=1024)(_inspect)


def _has_own_key(function: Callable[..., object]) -> bool:
    return isinstance(function, functools.partial) and (KEY_PARAMETER in function.keywords or _has_own_key(function.func))
