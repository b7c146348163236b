"""The clusters for the tests of behaviour: the nodes of TRINE_ADDRESSES, and a node for one test, from the binary of TRINE."""

from __future__ import annotations

import asyncio
import os
import time
import unittest
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import trine
import trine.fixture

ADDRESSES = os.environ.get("TRINE_ADDRESSES", "")
# Set if those nodes have Redis as main memory. It names the program that a test starts for nodes of its own.
REDIS_SERVER = os.environ.get("TRINE_TEST_REDIS", "")
needs_nodes = unittest.skipUnless(ADDRESSES, "TRINE_ADDRESSES is not set: HOST:PORT of the nodes to test with, with commas")
BINARY = os.environ.get("TRINE", "")
needs_binary = unittest.skipUnless(BINARY, "TRINE is not set: the binary to test with")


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


@contextmanager
def intercepted(t: trine.Trine, *commands: type, side_effect: Any = None) -> Iterator[mock.Mock]:
    """Calls a mock with each request of these commands. The node gets the request, unless `side_effect` raises or gives an answer."""
    hook, call = mock.Mock(return_value=mock.DEFAULT, side_effect=side_effect), t.caller.call

    async def intercept(request: Any, *args: Any, **kwargs: Any) -> Any:
        if isinstance(request, commands) and (answer := hook(request)) is not hook.return_value:
            return answer
        return await call(request, *args, **kwargs)

    with mock.patch.object(t.caller, "call", intercept):
        yield hook


def new_tag() -> str:
    return f"{{py-{uuid.uuid4().hex[:12]}}}"


def own_node(test: unittest.TestCase) -> trine.fixture.Node:
    """Starts an empty node, which all clients use until the end of the test."""
    if not BINARY:
        test.skipTest("TRINE is not set: the binary to test with")
    node = trine.fixture.Node(BINARY)
    test.addCleanup(node.close)
    return node


@needs_nodes
class OnNodes(unittest.IsolatedAsyncioTestCase):
    """`self.t` is a client of the cluster that all tests share, and `self.tag` a name that no other test has."""

    t: trine.Trine
    lease_s = 2.0
    """A lease that can be renewed in time, and that a test can outlast."""

    def new(self) -> trine.Trine:
        """Another client of the same cluster."""
        other = trine.connect(ADDRESSES)
        self.addAsyncCleanup(other.close)
        return other

    async def has_waiter(self, name: str) -> bool:
        """Whether a request waits at the cluster, for the queue or the lock with this name."""
        shown = await self.t.call(trine.wire.ShowQueue(name))
        pages = [await self.t.call(trine.wire.ListLocks(group, name, "")) for group in range(await self.t.caller.groups())]
        return shown.line.waiting > 0 or any(lock.waiters for page in pages for lock in page.locks)

    async def asyncSetUp(self) -> None:
        self.tag = new_tag()
        self.t = trine.connect(ADDRESSES)

    async def asyncTearDown(self) -> None:
        await self.t.close()


class OnOwnNode(unittest.IsolatedAsyncioTestCase):
    """For a test that needs an empty cluster, or moves its clock with `self.node.advance`."""

    def setUp(self) -> None:
        self.node = own_node(self)
        self.t = trine.connect()
        self.addAsyncCleanup(self.t.close)
