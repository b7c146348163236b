"""Chooses the node for a request.

- A cache request goes to the first endpoint, because a node's cache is fast for the keys that it has seen. If that node fails a request, it is
  avoided until its status says that it is ready. While all are avoided, as during an election, they take turns.
- A queue or lock request goes to the leader of its group, if known, and otherwise to the node that worked last: any node forwards it.

The client learns the leaders from a node's status, and from the hints of `NotLeader`. Neither leads to a node that is gone.

The program's endpoints say which cluster is meant. The addresses in a status only save a hop, and may lead elsewhere from this machine: behind
a forwarded port, `127.0.0.1:4101` is a node of the client's own. So the node that gave the status is reached as before, and every other one has
to show the incarnation that the status lists. While none of the program's endpoints answers, another node stands in, and a cache request follows
its node to a new address.

An endpoint with a host name stays at one of its addresses for as long as that answers. The name's other addresses are further endpoints.

A node that takes no part in the cluster, as after the loss of its disk, counts as down once the client has met a node that does.

Such a node is an *outsider*. An *incarnation* is the random id of a node's data directory. A *fill lease* is the right to compute a missing
cache value, and ends with its connection. The group `None` stands for a request that belongs to no single known group.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from typing import NamedTuple

from .. import wire
from .._runtime.background import detached
from ..errors import Refused, TrineError, Unreachable, WrongCluster
from .connection import Connection, Failure, host_and_port
from .permits import Permits

BACKOFF_S_MIN, BACKOFF_S_MAX = 0.01, 1.0
# A failover takes a second or two, and a long wait would add to it. So the waits stay short for about 5 s of an outage.
FAILOVER_WAIT_S_MAX, FAILOVER_WAITS = 0.1, 64
# How long leaders at an address are ignored after a failure. Perhaps only nodes can reach that address.
AVOID_S = 30.0
# How long a connection is kept at least, so that a cluster without a leader does not get a new one with each request.
KEPT_S = 1.0
# Time between two polls of the status of a node that is avoided.
RETURN_S = 1.0
# The longest wait for another node to show that it is alive.
DOUBT_S = 1.0


class Backoff:
    """Waits that double up to a maximum. A random part of up to half is left out, so that clients do not retry in step."""

    def __init__(self) -> None:
        self._step = BACKOFF_S_MIN
        self._outage_waits = 0

    def next(self) -> float:
        wait = self._step * random.uniform(0.5, 1)
        self._step = min(2 * self._step, BACKOFF_S_MAX)
        return wait

    def next_in_outage(self) -> float:
        """The wait for a node or a leader to come back."""
        self._outage_waits += 1
        if self._outage_waits <= FAILOVER_WAITS:
            self._step = min(self._step, FAILOVER_WAIT_S_MAX)
        return self.next()


class _Failed(NamedTuple):
    """The last failure of an endpoint. Until `retry_at`, callers get its error without a new attempt to connect."""

    at: float
    retry_at: float
    error: TrineError


class Endpoint:
    """The address of a node and the connection to it, which is opened on demand and reopened after a loss.

    It is *gone* while no connection comes about, *avoided* by cache requests from any failure until a probe finds it ready, and *in doubt*
    while a probe checks it because of another node's refusal.
    """

    def __init__(self, address: str, opening: Callable[[str, float], Awaitable[Connection]]) -> None:
        host_and_port(address)  # Raises `ValueError` for a malformed address.
        self.address = address
        self._open = opening
        self.latest: Connection | None = None
        self._connecting = Permits()
        self._backoff = Backoff()
        self._failed: _Failed | None = None
        self._opened_at = 0.0
        self._retired: list[Connection] = []
        self._probing: asyncio.Task[None] | None = None
        self._probed_at = 0.0
        self.is_in_doubt = False
        self.avoided_at = 0.0
        """When it last failed, or 0 if its status has said since that it is ready."""

    @property
    def is_avoided(self) -> bool:
        return self.avoided_at > 0

    def avoid(self) -> None:
        now = time.monotonic()
        if not self.is_avoided:
            self._probed_at = now
        self.avoided_at = now

    @property
    def is_gone(self) -> bool:
        """Whether the last attempt to connect failed, or the node has fallen silent since."""
        return self._failed is not None

    @property
    def failed_recently(self) -> bool:
        return self._failed is not None and time.monotonic() < self._failed.at + AVOID_S

    async def connection(self, within_s: float) -> Connection:
        """The connection, opened if necessary. After a failure its error is repeated for a moment, so that callers go on elsewhere."""
        if self.latest and self.latest.is_usable:
            return self.latest
        until = time.monotonic() + within_s
        if not await self._connecting.acquire(within_s):
            raise Unreachable(f"no connection to {self.address}: no answer")
        try:
            if self.latest and self.latest.is_usable:  # The caller before this one has connected.
                return self.latest
            return await self._connect(until - time.monotonic())
        finally:
            self._connecting.release()

    async def _connect(self, within_s: float) -> Connection:
        if self.latest and not self.latest.lost:
            self.retire(at_once=True)
        # The error is copied, because a traceback would keep the caller's frames alive, and with them the client.
        if self._failed and time.monotonic() < self._failed.retry_at:
            raise copy(self._failed.error)
        try:
            self.latest = await self._open(self.address, within_s)
        except TrineError as error:
            now = time.monotonic()
            self._failed = _Failed(now, now + self._backoff.next_in_outage(), copy(error))
            self.avoid()
            raise
        self._failed, self._backoff, self._opened_at = None, Backoff(), time.monotonic()
        return self.latest

    def fell_silent(self, error: TrineError) -> None:
        """Counts a silent node as gone. The next request would wait as long on another connection to it."""
        now = time.monotonic()
        self._failed = _Failed(now, now, copy(error))
        self.avoid()
        self.retire(at_once=True)

    def try_again(self) -> None:
        """Finds out in the background whether a node that is avoided is ready again."""
        if self.is_avoided and time.monotonic() >= self._probed_at + RETURN_S and (self._probing is None or self._probing.done()):
            self._probed_at = time.monotonic()
            self._probing = detached(self._probe())

    def doubt(self) -> asyncio.Task[None]:
        """Keeps cache requests away until the node has answered, or is found gone."""
        if self._probing is None or self._probing.done():
            self._probing = detached(self._probe())
        self.is_in_doubt = True
        self._probing.add_done_callback(self._end_doubt)
        return self._probing

    def _end_doubt(self, _: object) -> None:
        self.is_in_doubt = False

    async def _probe(self) -> None:
        within_s = wire.HANDSHAKE_MS_MAX / 1000
        with suppress(TrineError, Failure):
            connection = await self.connection(within_s)
            status = await connection.request(wire.RequestHeader(), wire.Status(), within_s)
            if not status.outside and all(group.ready for group in status.groups):
                self.avoided_at = 0.0

    def retire(self, at_once: bool = False) -> None:
        """Lets the next request open a new connection, which a load balancer may give to another node. Requests in flight keep the old one."""
        if self.latest and (at_once or time.monotonic() >= self._opened_at + KEPT_S):
            self._retired.append(self.latest)
            self._close_when_idle(self.latest)
            self.latest = None

    def _close_when_idle(self, connection: Connection) -> None:
        if connection.lost or ((connection.is_idle or connection.is_abandoned) and not connection.holds_fill):
            self._retired.remove(connection)
            connection.close()
        else:
            asyncio.get_running_loop().call_later(KEPT_S, self._close_when_idle, connection)

    async def leave(self, within_s: float) -> None:
        """Ends the connection if nobody waits for its answers any more, so that the node gives nothing to those who have gone.
        A fill lease keeps it open. What the node still gives then goes back.
        """
        if self.latest and self.latest.is_abandoned and not self.latest.holds_fill:
            await self.close(within_s)

    def end_fill(self, key: str, token: int) -> None:
        for connection in filter(None, (self.latest, *self._retired)):
            connection.fills.pop((key, token), None)

    async def close(self, within_s: float) -> None:
        if probing := self._probing:
            self._probing = None
            probing.cancel()
            await asyncio.wait([probing])
        connection, self.latest = self.latest, None
        if not within_s:
            for retired in self._retired:
                retired.close()
        if connection:
            await connection.drain(within_s)


async def _refuse_outsider(connection: Connection, address: str, within_s: float) -> None:
    """Turns down a node that takes no part, which would hold each request until its deadline."""
    try:
        status = connection.first_status or await connection.request(wire.RequestHeader(), wire.Status(), within_s)
    except Failure:
        return
    if status.outside:
        raise Unreachable(f"{address}: {status.outside}")


class Routes:
    """The endpoints of one client, and which of them leads each group."""

    def __init__(self, addresses: list[str], opening: Callable[[str, float], Awaitable[Connection]]) -> None:
        self._opening = opening
        self.configured = [Endpoint(address, self.open) for address in addresses]
        """The program's endpoints, followed by the other addresses of their names."""
        # Only what the program has given, as endpoints and as addresses.
        self._given_endpoints = tuple(self.configured)
        self._given = frozenset(addresses)
        self._all = {endpoint.address: endpoint for endpoint in self.configured}
        # By address and kind; see `for_waits`.
        self._waits: dict[tuple[str, str], Endpoint] = {}

        # Where queue and lock requests go.
        self.leaders: dict[int | None, Endpoint] = {}
        self.successors: dict[int | None, Endpoint] = {}
        """Leaders of a higher term than those in `leaders`, which still forward requests. See `trine._client.handover`."""
        # The highest Raft term that a status has shown for each group's leader.
        self._terms: dict[int, int] = {}
        # The endpoint for groups without a known leader, as an index into `configured` that wraps around.
        self._preferred = 0
        # The member that is preferred while all configured endpoints are gone.
        self._stand_in: Endpoint | None = None
        self._stand_in_turns = 0

        # What statuses and handshakes have shown about the nodes.
        self._status_asked_at = 0.0
        # The nodes of the newest status, by their names and by their advertised addresses, and the way to each.
        self.members: dict[str, Endpoint] = {}
        self._advertised: dict[str, Endpoint] = {}
        # By address, the node that has to answer there.
        self._expected: dict[str, wire.NodeAddresses] = {}
        # By address, the name of the node that was there last.
        self._nodes: dict[str, str] = {}
        # The addresses where another cluster has answered.
        self._foreign: set[str] = set()
        # The incarnations that a node which takes part has listed. 0 stands for one that is not known.
        self._listed: set[int] = set()
        # The addresses where a node that takes no part has answered.
        self._had_outsider: set[str] = set()

    async def open(self, address: str, within_s: float) -> Connection:
        """A new connection. Only the program's endpoints can refuse the client for good: another address may lead to another program."""
        is_given = address in self._given
        until = time.monotonic() + within_s
        self._foreign.discard(address)
        try:
            connection = await self._opening(address, within_s)
        except WrongCluster as error:
            # A client never changes its cluster: the program would go on with grants and versions that the new one does not know.
            self._foreign.add(address)
            error_class = WrongCluster if self._foreign.issuperset(self._given) else Unreachable
            raise error_class(
                f"{address} leads to another cluster than this client began with ({error.message}). "
                "If the cluster was restored or recovered, restart the program or connect a new client"
            ) from error
        except Refused as error:
            if is_given:
                raise
            raise Unreachable(error.message) from error
        welcome = connection.welcome.result()
        expected = self._expected.get(address)
        if expected and expected.incarnation not in (0, welcome.incarnation):
            connection.close()
            raise Unreachable(f"from this machine, {address} does not lead to {expected.node} of this cluster")
        # A node that has lost its disk answers at its old address with an incarnation that is not listed. Its status is checked only once
        # `_listed` shows that some other node takes part. If a listed incarnation is unknown (0), it may be this one.
        is_configured = self._all.get(address) in self.configured
        may_be_outsider = address in self._had_outsider or self._listed.isdisjoint((0, welcome.incarnation))
        if is_configured and self._listed and may_be_outsider:
            try:
                await _refuse_outsider(connection, address, until - time.monotonic())
            except BaseException:
                connection.close()
                raise
        self._nodes[address] = welcome.node
        connection.on_silence = lambda error: self.fell_silent(self.endpoint(address), error)
        return connection

    def expand_names(self, others: Callable[[str], list[str]]) -> None:
        """Replaces the endpoints that earlier lookups have brought. The list changes in place, for `Client.start` is going through it."""
        found = dict.fromkeys(other for given in self._given_endpoints for other in others(given.address) if other not in self._given)
        self.configured[len(self._given_endpoints) :] = map(self.endpoint, found)

    def share(self, endpoint: Endpoint, within_s: float) -> float:
        """The time for connecting to an endpoint. It may swallow packets, and has to leave time for the others."""
        has_others = endpoint.address not in self._given or any(other is not endpoint and not other.is_gone for other in self.configured)
        return within_s / 2 if has_others else within_s

    def try_again(self) -> None:
        for endpoint in self.configured:
            endpoint.try_again()

    def fell_silent(self, endpoint: Endpoint, error: TrineError) -> None:
        """One wait for a silent node is enough, for all groups and all connections."""
        endpoint.fell_silent(error)
        self._retire_waits(endpoint, at_once=True)
        for group in (None, *self.leaders):
            self.forget(group, endpoint)

    def leave_outsider(self, endpoint: Endpoint) -> None:
        """Lets go of the connections to a node that takes no part."""
        self._had_outsider.add(endpoint.address)
        endpoint.retire(at_once=True)
        self._retire_waits(endpoint, at_once=True)

    def moved(self, endpoint: Endpoint) -> Endpoint | None:
        """Where the node of an endpoint that is gone is listed now, if that is elsewhere."""
        if not endpoint.is_gone:
            return None
        listed = self.members.get(self._nodes.get(endpoint.address, ""))
        return None if listed is endpoint else listed

    def for_cache(self, chosen: Endpoint) -> Endpoint:
        """The chosen endpoint or, while that is gone, the new address of its node."""
        moved = self.moved(chosen)
        return moved if moved and not moved.is_gone else chosen

    async def check_others(self, refusing: Endpoint, within_s: float) -> None:
        """A healthy node refuses too if its leader has frozen, and a write that went on to that leader would end as unknown. So the other
        nodes have to answer before they get a cache request. Waits for the first of them.
        """
        if refusing.is_avoided:
            return
        refusing.avoid()
        if probes := [other.doubt() for other in self.configured if not other.is_avoided]:
            await asyncio.wait(probes, timeout=min(within_s / 2, DOUBT_S), return_when=asyncio.FIRST_COMPLETED)

    def serving(self, chosen: Endpoint) -> Endpoint:
        """The chosen node or, while that is avoided, the one whose last failure is longest ago."""
        if not chosen.is_avoided:
            return chosen
        self.try_again()
        named = [node for node in (self.for_cache(chosen), *self.configured) if not node.is_gone]
        nodes = named or [node for node in self.members.values() if not node.is_gone] or self.configured
        return min(nodes, key=lambda node: (node.is_in_doubt, node.avoided_at))

    def retire(self, endpoint: Endpoint) -> None:
        """The node behind an endpoint cannot serve. If that is no node's own address, a load balancer may have another node."""
        if self._advertised and endpoint.address in self._given and endpoint.address not in self._advertised:
            endpoint.retire()
            self._retire_waits(endpoint)

    def endpoint(self, address: str) -> Endpoint:
        if address not in self._all:
            self._all[address] = Endpoint(address, self.open)
        return self._all[address]

    def for_waits(self, endpoint: Endpoint, kind: str = "") -> Endpoint:
        """The same node over another connection, for requests that wait. Ending it is the only way to take them back.

        The waits for `"jobs"` and for `"keys"` have one each: they may be many, and must not keep the connection of a dequeue open.
        """
        if (endpoint.address, kind) not in self._waits:
            self._waits[endpoint.address, kind] = Endpoint(endpoint.address, self.open)
        return self._waits[endpoint.address, kind]

    def _retire_waits(self, endpoint: Endpoint, *, at_once: bool = False) -> None:
        for kind in ("", "jobs", "keys"):
            self.for_waits(endpoint, kind).retire(at_once=at_once)

    def end_fill(self, key: str, token: int) -> None:
        """A fill lease is used, and keeps its connection open no longer."""
        for endpoint in self._waits.values():
            endpoint.end_fill(key, token)

    def endpoints(self) -> list[Endpoint]:
        """All, those for waits first: what they still bring is given back over the others."""
        return [*self._waits.values(), *self._all.values()]

    @property
    def preferred(self) -> Endpoint:
        configured = self.configured[self._preferred_index()]
        return self._stand_in if self._stand_in and configured.is_gone else configured

    def _preferred_index(self) -> int:
        """Moves the preference past the endpoints that are gone, unless all are."""
        count = len(self.configured)
        indexes = ((self._preferred + step) % count for step in range(count))
        self._preferred = next((index for index in indexes if not self.configured[index].is_gone), self._preferred % count)
        return self._preferred

    def leader(self, group: int | None) -> Endpoint | None:
        """The known leader, unless a request for another group has found it gone."""
        while (leader := self.leaders.get(group)) and leader.failed_recently:
            self.forget(group, leader)
        return leader

    def leader_or_preferred(self, group: int | None) -> Endpoint:
        return self.leader(group) or self.preferred

    def forget(self, group: int | None, failed: Endpoint) -> None:
        """An endpoint failed for a group: it counts as its leader no longer, nor as the preferred one."""
        if self.successors.get(group) is failed:
            del self.successors[group]
        if group is not None and self.leaders.get(group) is failed:
            del self.leaders[group]
            if group in self.successors:
                self.leaders[group] = self.successors.pop(group)
        if self.configured[self._preferred % len(self.configured)] is failed:
            self._preferred += 1
        if self._stand_in is failed:
            self._stand_in = None  # the program's endpoints get their turn again
        elif self._stand_in is None and failed in self.configured and all(endpoint.is_gone for endpoint in self.configured):
            hopeful = [member for member in self.members.values() if member not in self.configured and not member.failed_recently]
            self._stand_in_turns += 1
            self._stand_in = hopeful[self._stand_in_turns % len(hopeful)] if hopeful else None

    def learn(self, group: int, address: str) -> None:
        with suppress(ValueError):  # The hint may be no address.
            self.leaders[group] = self._advertised.get(address) or self.endpoint(address)
            self.successors.pop(group, None)

    def learn_all(self, status: wire.NodeStatus, asked: Endpoint) -> None:
        """Notes the nodes in the status that `asked` gave, and each leader that is of a higher term or of a group without a known one."""
        if not status.outside:
            self._listed = {listed.incarnation for listed in status.nodes}
        self.members, self._advertised = {}, {}
        for listed in status.nodes:
            self._nodes.setdefault(listed.client, listed.node)
            if listed.client not in self._given:
                self._expected[listed.client] = listed
            way = asked if listed.node == status.node else self.endpoint(listed.client)
            self.members[listed.node] = self._advertised[listed.client] = way
        for group in status.groups:
            leader = self.members.get(group.leader or "")
            known_term = self._terms.get(group.group, 0)
            if not leader or leader.failed_recently or group.term < known_term:
                continue
            self._terms[group.group] = group.term
            # A leader that is in use stays, and a newer one becomes its successor.
            in_use = self.leaders.setdefault(group.group, leader)
            if in_use is leader:
                self.successors.pop(group.group, None)
            elif group.term > known_term:
                self.successors[group.group] = leader

    def wants_refresh(self, group: int | None) -> bool:
        """Whether to ask a node for the leaders now: this group's is unknown, and nobody has asked for a second."""
        return group is not None and group not in self.leaders and self.may_refresh()

    def may_refresh(self) -> bool:
        """Whether nobody has asked for a status for a second. If so, the caller does."""
        now = time.monotonic()
        if now < self._status_asked_at + 1:
            return False
        self._status_asked_at = now
        return True

    def next_node(self, endpoint: Endpoint) -> Endpoint:
        """The next of all nodes that is not gone, whether or not the program has named it."""
        nodes = list(dict.fromkeys((*self.configured, *self.members.values())))
        at = nodes.index(endpoint) + 1 if endpoint in nodes else 0
        return next((other for other in nodes[at:] + nodes[:at] if not other.is_gone), endpoint)
