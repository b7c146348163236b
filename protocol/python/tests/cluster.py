"""The clusters for the tests of behaviour: the cluster in memory, and the nodes of TRINE_ADDRESSES."""

from __future__ import annotations

import asyncio
import os
import time
import unittest
import uuid
from collections.abc import Awaitable, Callable

import trine
import trine.testing

ADDRESSES = os.environ.get("TRINE_ADDRESSES", "")
# Set if those nodes have Redis as main memory. It names the program that a test starts for nodes of its own.
REDIS_SERVER = os.environ.get("TRINE_TEST_REDIS", "")
needs_nodes = unittest.skipUnless(ADDRESSES, "TRINE_ADDRESSES is not set: HOST:PORT of the nodes to test with, with commas")


async def taken(queue: trine.Queue, visibility: float | None = None) -> trine.Job:
    job = await queue.get(wait=30, visibility=visibility)
    assert job, f"no job in {queue.name}"
    return job


async def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end, "it did not happen within 30 s"
        await asyncio.sleep(0.002)


async def eventually(ask: Callable[[], Awaitable[object]]) -> None:
    """Asks a cluster until its answer is true, for a state that it does not announce."""
    end = time.monotonic() + 30
    while not await ask():
        assert time.monotonic() < end, "it did not happen within 30 s"
        await asyncio.sleep(0.01)


class OnMemory(unittest.IsolatedAsyncioTestCase):
    """`self.t` is the cluster, `self.tag` a name that no other test has."""

    t: trine.Trine
    lease_s = 0.3
    """A lease that can be renewed in time, and that a test can outlast."""

    def new(self) -> trine.Trine:
        """Another client of the same cluster."""
        return self.t

    async def has_waiter(self, name: str) -> bool:
        """Whether a request waits at the cluster, for the queue or the lock with this name."""
        assert isinstance(self.t, trine.testing.Testing)
        return bool(self.t.memory._changed)  # Each test has a cluster of its own.

    async def asyncSetUp(self) -> None:
        self.tag = f"{{py-{uuid.uuid4().hex[:12]}}}"
        self.t = trine.testing.connect()

    async def asyncTearDown(self) -> None:
        await self.t.close()


class OnNodes(OnMemory):
    lease_s = 2.0

    def new(self) -> trine.Trine:
        other = trine.connect(ADDRESSES)
        self.addAsyncCleanup(other.close)
        return other

    async def has_waiter(self, name: str) -> bool:
        shown = await self.t.call(trine.wire.ShowQueue(name))
        pages = [await self.t.call(trine.wire.ListLocks(group, name, "")) for group in range(await self.t.caller.groups())]
        return shown.line.waiting > 0 or any(lock.waiters for page in pages for lock in page.locks)

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.t = trine.connect(ADDRESSES)
