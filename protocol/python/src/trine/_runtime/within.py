"""`within`: the package's replacement for `asyncio.wait_for`.

`asyncio.wait_for` of Python 3.10 and 3.11 swallows a cancellation that comes when what it waits for has just ended. The code that a lost lock
has to stop would then go on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

A = TypeVar("A")


async def within(awaitable: Awaitable[A], seconds: float | None, wait: Callable[..., Awaitable[object]] = asyncio.wait) -> A:
    """The result, or `asyncio.TimeoutError` after that time. What is awaited has ended in any case.

    wait: Stands in for `asyncio.wait`, to measure the time on another clock.
    """
    inner: asyncio.Future[A] = asyncio.ensure_future(awaitable)
    try:
        await wait([inner], timeout=seconds)
    except asyncio.CancelledError:
        await _cancel(inner)
        if not inner.cancelled():
            inner.exception()  # Otherwise asyncio logs that it was never retrieved.
        raise
    if not inner.done():
        await _cancel(inner)
        if inner.cancelled():
            raise asyncio.TimeoutError
    return inner.result()


async def _cancel(inner: asyncio.Future[Any]) -> None:
    inner.cancel()
    await asyncio.wait([inner])
