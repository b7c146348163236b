"""Starts work that outlives the call that has caused it."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, TypeVar

A = TypeVar("A")


def detached(work: Coroutine[Any, Any, A]) -> asyncio.Task[A]:
    """A task without the caller's context variables. These may refer to the client, which then would never count as dropped."""
    return Context().run(asyncio.get_running_loop().create_task, work)
