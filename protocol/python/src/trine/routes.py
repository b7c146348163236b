"""Chooses the node for a request.

- A cache request goes to the node that the program chose, as each node serves its own cache. It goes to another one only if the program
  allows it.
- A queue or lock request goes to the leader of its group, if known, and otherwise to the node that worked last: any node forwards it.

The client learns the leaders from a node's status, and from the hints of `NotLeader`.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

from . import wire
from .connection import Connection, host_and_port
from .errors import TrineError
from .placement import Ring

BACKOFF_S_MIN, BACKOFF_S_MAX = 0.01, 1.0
# How long leaders at an address are ignored after a failure. Perhaps only nodes can reach that address.
AVOID_S = 30.0


class Backoff:
    """Waits that double up to a maximum. A random part of up to half is left out, so that clients do not retry in step."""

    def __init__(self) -> None:
        self._step = BACKOFF_S_MIN

    def next(self) -> float:
        wait = self._step * random.uniform(0.5, 1)
        self._step = min(2 * self._step, BACKOFF_S_MAX)
        return wait


class Endpoint:
    """The address of a node and the connection to it, which is opened on demand and reopened after a loss."""

    def __init__(self, address: str, opening: Callable[[str, float], Awaitable[Connection]]) -> None:
        host_and_port(address)
        self.address = address
        self._open = opening
        self.latest: Connection | None = None
        self._connecting = asyncio.Lock()
        self._backoff = Backoff()
        self._failed: tuple[float, float, TrineError] | None = None

    @property
    def failed_recently(self) -> bool:
        return self._failed is not None and time.monotonic() < self._failed[0] + AVOID_S

    async def connection(self, within_s: float) -> Connection:
        """The connection, opened if necessary. After a failure its error is repeated for a moment, so that callers go on elsewhere."""
        if self.latest and not self.latest.lost:
            return self.latest
        async with self._connecting:
            if self.latest and not self.latest.lost:
                return self.latest
            if self._failed and time.monotonic() < self._failed[1]:
                raise self._failed[2].with_traceback(None)
            try:
                self.latest = await self._open(self.address, within_s)
            except TrineError as error:
                now = time.monotonic()
                self._failed = (now, now + self._backoff.next(), error)
                raise
            self._failed, self._backoff = None, Backoff()
            return self.latest

    async def leave(self, within_s: float) -> None:
        """Ends the connection if nobody waits for its answers any more, so that the node gives nothing to those who have gone."""
        if self.latest and self.latest.is_abandoned:
            await self.close(within_s)

    async def close(self, within_s: float) -> None:
        connection, self.latest = self.latest, None
        if connection:
            await connection.drain(within_s)


class Routes:
    def __init__(self, addresses: list[str], opening: Callable[[str, float], Awaitable[Connection]]) -> None:
        self._open = opening
        self.configured = [Endpoint(address, opening) for address in addresses]
        self._all = {endpoint.address: endpoint for endpoint in self.configured}
        self._waits: dict[str, Endpoint] = {}
        self.leaders: dict[int | None, Endpoint] = {}
        self._preferred = 0
        self._asked = 0.0

    def endpoint(self, address: str) -> Endpoint:
        if address not in self._all:
            self._all[address] = Endpoint(address, self._open)
        return self._all[address]

    def for_waits(self, endpoint: Endpoint) -> Endpoint:
        """The same node over another connection, for requests that wait. Ending it is the only way to take them back."""
        if endpoint.address not in self._waits:
            self._waits[endpoint.address] = Endpoint(endpoint.address, self._open)
        return self._waits[endpoint.address]

    def endpoints(self) -> list[Endpoint]:
        """All, those for waits first: what they still bring is given back over the others."""
        return [*self._waits.values(), *self._all.values()]

    @property
    def preferred(self) -> Endpoint:
        return self.configured[self._preferred % len(self.configured)]

    def leader_or_preferred(self, group: int | None) -> Endpoint:
        return self.preferred if group is None else self.leaders.get(group, self.preferred)

    def forget(self, group: int | None, failed: Endpoint) -> None:
        """An endpoint failed for a group: it counts as its leader no longer, nor as the preferred one."""
        if group is not None and self.leaders.get(group) is failed:
            del self.leaders[group]
        if self.preferred is failed:
            self._preferred += 1

    def learn(self, group: int, address: str) -> None:
        try:
            self.leaders[group] = self.endpoint(address)
        except ValueError:
            pass  # the hint is no address

    def learn_all(self, status: wire.NodeStatus) -> None:
        """Notes the leaders of all groups without a known one."""
        addresses = {node.node: node.client for node in status.nodes}
        for group in status.groups:
            address = addresses.get(group.leader or "")
            if address and group.group not in self.leaders and not self.endpoint(address).failed_recently:
                self.leaders[group.group] = self.endpoint(address)

    def wants_refresh(self, group: int | None) -> bool:
        """Whether to ask a node for the leaders now: this group's is unknown, and nobody has asked for a second."""
        now = time.monotonic()
        if group is None or group in self.leaders or now < self._asked + 1:
            return False
        self._asked = now
        return True

    def after(self, endpoint: Endpoint) -> Endpoint:
        """The next of the configured endpoints."""
        at = self.configured.index(endpoint) if endpoint in self.configured else -1
        return self.configured[(at + 1) % len(self.configured)]


def _place(message: Any) -> tuple[str, int] | None:
    """Where the name or number is that a command's group follows from."""
    if message in (wire.Credit, wire.Unsubscribe, wire.BackupRead, wire.HandOff, wire.Transact, wire.Reshape):
        return None
    for field, kind in (("queue", "queue"), ("lock", "lock"), ("resource", "lock"), ("key", "key"), ("group", "group")):
        if field in message._fields:
            return kind, message._fields.index(field)
    return None


PLACES = {message: _place(message) for message in wire.COMMANDS}


def steps_of(request: wire.HandOff | wire.Transact) -> Iterator[Any]:
    """The parts of a request that name something."""
    for field in ("if_delivery", "ack", "enqueue", "lock", "fence", "write"):
        if step := getattr(request, field, None):
            yield from step.values() if isinstance(step, Mapping) else [step]


def group_of(ring: Ring, request: Any) -> int | None:
    """The group of a request; None if it concerns one node or several groups."""
    place = PLACES[type(request)]
    if place is None:
        if isinstance(request, (wire.HandOff, wire.Transact)):
            first = next(steps_of(request), None)
            return ring.group("queue", first.queue) if isinstance(first, wire.QueueReceipt) else group_of(ring, first) if first else None
        return 0 if isinstance(request, wire.Reshape) else None
    kind, name = place[0], request[place[1]]
    if kind == "group":
        return name if name < ring.groups else None
    return ring.group(kind, name)
