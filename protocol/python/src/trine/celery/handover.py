"""Lets a process of the pool return a task's result with its answer, so that the main process can store several in one request.

The task then ends before its result is stored. Nobody may be able to tell, so this is only for a quick success after which nothing else
happens: no hook or signal handler runs, and no other task follows it. `rounds` keeps the acknowledgement, the event and the slot
back meanwhile.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NamedTuple

from celery import signals  # type: ignore[import-untyped]
from celery.app.trace import task_has_custom  # type: ignore[import-untyped]

# A larger result costs more in the pool's pipe than it saves.
BYTES_MAX = 8192


class ResultWrite(NamedTuple):
    """A task's state. `only_if` is the condition under which it replaces nothing that has to stay, or None if that takes a read."""

    key: str
    value: bytes
    only_if: Any


@dataclass
class Outbox:
    task_id: str
    closes_at: float
    is_open: bool = False
    """True while Celery stores the task's final result."""
    write: ResultWrite | None = None


OUTBOX: ContextVar[Outbox | None] = ContextVar("trine_outbox", default=None)


def trace_and_hand_over(trace: Callable[..., Any], within_s: float, name: str, task_id: str, *args: Any) -> Any:
    """Runs a task in the pool. Returns Celery's answer, followed by the fields of a `ResultWrite` if the result is still to be stored."""
    outbox = Outbox(task_id, time.monotonic() + within_s)
    before = OUTBOX.set(outbox)
    try:
        answer = trace(name, task_id, *args)
    finally:
        OUTBOX.reset(before)
    return (*answer, *outbox.write) if outbox.write else answer


def is_unobserved(task: Any, request: Any) -> bool:
    """Whether nothing that follows the task's success could read its result, or tell somebody else to."""
    if request.chord or request.chain or request.callbacks or _has_hooks(task) or signals.task_success.receivers:
        return False
    # Celery's support of Django only closes database connections there.
    handlers = signals.task_postrun._live_receivers(task)  # noqa: SLF001 - the public list has weak references
    return all(getattr(handler, "__module__", "") == "celery.fixups.django" for handler in handlers)


@functools.lru_cache(maxsize=1024)
def _has_hooks(task: Any) -> bool:
    return bool(task_has_custom(task, "on_success") or task_has_custom(task, "after_return"))
