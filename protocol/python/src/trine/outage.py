"""Lets calls fail at once while no node can be reached, for callers that would rather go on without the cluster than wait for it.

An outage begins when a call has used up its deadline and the last connection to every node has failed. So neither an election nor the
death of some nodes is one. It ends when a probe in the background reaches any node.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import TypeVar

from . import wire
from .background import detached
from .clock import lease_time
from .errors import TrineError, Unreachable
from .routes import Endpoint, Routes

A = TypeVar("A")

# The longest pause between two probes of a node.
PROBE_S = 0.25
# If no probe has begun for so long, the process was frozen, and knows nothing about the cluster.
KNOWN_S = wire.HANDSHAKE_MS_MAX / 1000 + 4 * PROBE_S


class Outage:
    """Belongs to the client of one event loop, so a forked process does not inherit it without its probes."""

    def __init__(self, routes: Routes) -> None:
        self._routes, self._why = routes, ""
        self._probes: list[asyncio.Task[None]] = []
        self._probed_at = 0.0

    async def unless_down(self, work: Callable[[], Awaitable[A]]) -> A:
        if self._probes and self._is_known():
            raise Unreachable(f"the cluster is down, and no node has answered since: {self._why}")
        try:
            return await work()
        except Unreachable as error:
            nodes = {*self._routes.configured, *self._routes.members.values()}
            if not self._probes and all(node.is_gone for node in nodes):
                self._why, self._probed_at = error.message, lease_time()
                self._probes = [detached(self._probe(node)) for node in nodes]
            raise

    def _is_known(self) -> bool:
        return lease_time() < self._probed_at + KNOWN_S

    async def _probe(self, node: Endpoint) -> None:
        while self._is_known():
            self._probed_at = lease_time()
            if await _answers(node):
                break
            await asyncio.sleep(PROBE_S * random.uniform(0.5, 1))
        self.end()

    def end(self) -> None:
        while self._probes:
            self._probes.pop().cancel()


async def _answers(node: Endpoint) -> bool:
    """A refusal is an answer too, and the next call will report it."""
    try:
        await node.connection(wire.HANDSHAKE_MS_MAX / 1000)
    except TrineError as error:
        return not isinstance(error, Unreachable)
    return True
