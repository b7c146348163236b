"""What the cache backends for Django and for cachelib have in common."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from .._client.client import Caller
from .._leases.guards import unguarded
from .._runtime.portal import PORTAL

A = TypeVar("A")

# The content type with which a write declares that its value is evicted last.
EVICT_LAST = "application/x-trine-evict-last"


def wait_for(caller: Caller, work: Callable[[], Awaitable[A]]) -> A:
    """Waits as `trine.sync` does. But code that uses a framework's cache knows nothing of jobs and locks, so their loss stops no write. It
    also expects a dead cache to fail fast, because each cached view would otherwise wait for the deadline.
    """

    async def run() -> A:
        with unguarded():
            return await caller.unless_down(work)

    result: A = PORTAL.wait(run())
    return result
