"""Lets calls fail at once while no node can be reached, for callers that would rather go on without the cluster than wait for it.

An outage begins when a call has used up its deadline and the last connection to every node has failed. So neither an election nor the
death of some nodes is one. It ends when a probe in the background reaches any node.

A caller that loses nothing by going on, such as a cached function, does not wait for a majority either. See `LeaderlessOutage`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .. import wire
from .._runtime.background import detached
from .._runtime.clock import lease_time
from ..errors import NotDone, Refused, TrineError, Unknown, Unreachable
from .connection import Connection, Failure
from .routes import Endpoint, Routes

A = TypeVar("A")

# The longest pause between two probes of a node.
PROBE_S = 0.25
# How long a probe waits for a node's status.
STATUS_S = 1.0
# If no probe has begun for so long, the process was frozen, and knows nothing about the cluster.
KNOWN_S = wire.HANDSHAKE_MS_MAX / 1000 + STATUS_S + 4 * PROBE_S


class Outage:
    """Belongs to the client of one event loop, so a forked process does not inherit it without its probes."""

    def __init__(self, routes: Routes) -> None:
        self._routes, self._why = routes, ""
        self._probes: list[asyncio.Task[None]] = []
        self._probed_at = 0.0
        # The nodes that may still work. Calls go on until the probes have ruled them out.
        self._in_doubt: set[Endpoint] = set()

    async def unless_down(self, work: Callable[[], Awaitable[A]]) -> A:
        if self._probes and not self._in_doubt and self._is_known():
            raise Unreachable(f"the cluster is down, and no node has served since: {self._why}")
        try:
            return await work()
        except (NotDone, Unknown) as error:
            nodes = {*self._routes.configured, *self._routes.members.values()}
            in_doubt = {node for node in nodes if not node.is_gone}
            if not self._probes and self._is_suspected(error, in_doubt):
                self._why, self._probed_at, self._in_doubt = error.message, lease_time(), in_doubt
                self._probes = [detached(self._probe(node)) for node in nodes]
            raise

    def _is_suspected(self, error: TrineError, in_doubt: set[Endpoint]) -> bool:
        return isinstance(error, Unreachable) and not in_doubt

    async def _works(self, connection: Connection) -> bool:
        return True

    def _is_known(self) -> bool:
        return lease_time() < self._probed_at + KNOWN_S

    async def _probe(self, node: Endpoint) -> None:
        while self._is_known():
            self._probed_at = lease_time()
            if await self._is_back(node):
                break
            self._in_doubt.discard(node)
            await asyncio.sleep(PROBE_S * random.uniform(0.5, 1))
        self.end()

    async def _is_back(self, node: Endpoint) -> bool:
        """A refusal is an answer too, and the next call will report it."""
        try:
            connection = await node.connection(wire.HANDSHAKE_MS_MAX / 1000)
        except TrineError as error:
            return not isinstance(error, Unreachable)
        return await self._works(connection)

    def end(self) -> None:
        while self._probes:
            self._probes.pop().cancel()


class LeaderlessOutage(Outage):
    """Also lasts while the nodes that answer have no leader in any group, as after the loss of a majority."""

    def _is_suspected(self, error: TrineError, in_doubt: set[Endpoint]) -> bool:
        return True

    async def _works(self, connection: Connection) -> bool:
        try:
            status = await connection.request(wire.RequestHeader(), wire.Status(), STATUS_S)
        except Failure as failure:
            return isinstance(failure.error, Refused)
        return not status.outside and any(group.ready for group in status.groups)
