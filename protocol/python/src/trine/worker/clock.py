"""The clock on which a worker makes its decisions: timeouts of tasks, grace periods, the turns of queues, and the waits around suspects.

All parts of one worker share a `Clock`. A test replaces it by one that it moves by hand, and so checks the real limits without waiting.

What another process measures too stays in real time: the leases of jobs (`trine._runtime.clock`), the journal, and the supervisor. So do the pauses
before a request is repeated, and the milliseconds in which acknowledgements wait for each other.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeVar

from .._runtime.within import within

A = TypeVar("A")


class Clock:
    """Real time, with the timers of the running event loop."""

    def now(self) -> float:
        """Seconds since an arbitrary start."""
        return time.monotonic()

    def call_later(self, seconds: float, callback: Callable[..., object], *args: object) -> asyncio.Handle:
        return asyncio.get_running_loop().call_later(seconds, callback, *args)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait(self, futures: Collection[asyncio.Future[Any]], *, timeout: float | None, return_when: str = asyncio.ALL_COMPLETED) -> None:
        """As `asyncio.wait`: the end of the time cancels nothing, and is no error."""
        await asyncio.wait(futures, timeout=timeout, return_when=return_when)

    async def within(self, awaitable: Awaitable[A], seconds: float | None) -> A:
        """The result, or `asyncio.TimeoutError` after that time."""
        return await within(awaitable, seconds, self.wait)
