"""The client behind every queue, lock and cache object: its connections, its sessions, and what it knows of the leaders.

- `Caller` is the interface through which those objects send commands.
- `Client` implements it for one event loop. It makes a `Call` of each command (`trine._client.call`), which asks `Routes` for a node.
- `PerLoop` is what `trine.connect` makes. It passes each command to the `Client` of the running loop, and creates that at first use.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, TypeVar

from .. import wire
from .._cache.ledger import Ledger
from .._cache.write_back import Substitutes
from .._leases.guards import before_write, unguarded
from .._runtime.background import detached, may_work_when_idle
from .._runtime.clock import lease_time
from .._runtime.loops import ClientsByLoop, hang_up_when_thread_ends
from .._runtime.portal import PORTAL
from ..errors import Refused, SessionExpired, TrineError, Unknown, Unreachable
from ..near.link import Link, Linker
from ..placement import Ring
from . import direct
from .call import WAIT_S_MAX, Call, Waited
from .connection import Connection, Failure, Request, hello_of
from .handover import Handover
from .levels import check_node
from .names import Names
from .order import QueueOrder
from .outage import LeaderlessOutage, Outage
from .permits import Permits
from .probes import IS_PROBING, probing
from .routes import Backoff, Endpoint, Routes
from .session import OFFERED_TIMEOUT_MS, Offer, Session
from .sockets import Peer, Sockets, Unavailable
from .specs import SPECS
from .tls import Tls

if TYPE_CHECKING:
    from .._cache.ephemeral import EphemeralKey
    from ..locks import Grant

A = TypeVar("A")

FOREVER_S = 10 * 365 * 86_400.0
# Time between two polls of the list of nodes, by which even an idle client follows nodes that move one after the other.
FOLLOW_S = 5.0
# How often the client connects to a load balancer in search of a node that takes part in the cluster.
BALANCER_ATTEMPTS_MAX = 8


STAND_INS: dict[tuple[str, ...], tuple[int, str]] = {}
"""For endpoints that are all gone: their cluster's id, and a node that has answered since. New event loops and forked processes start there."""


class Settings(NamedTuple):
    """How a client behaves."""

    endpoints: list[str]
    name: str
    credentials: bytes = b""
    deadline_s: float = wire.DEADLINE_MS_DEFAULT / 1000
    session_timeout_s: float = 60.0
    cache_any: bool = False
    tls: Tls | None = None
    near_bytes: int = 0


class Caller(ABC):
    """The part of a client that the everyday objects need."""

    endpoints: Sequence[str] = ()
    has_several_endpoints = False
    can_block = False
    """Whether a call in a thread without an event loop blocks until it has its answer."""

    def __init__(self, name: str, deadline_s: float) -> None:
        self.name, self.deadline_s = name, deadline_s
        self.refused: dict[tuple[str, str], tuple[float, TrineError]] = {}
        """The commands that the cluster has forbidden lately, each with the time until which that holds. See `trine.jobs.forbidden`."""
        self.unreleased: dict[tuple[str, str], list[Grant]] = {}
        """The grants that the cluster may still have, by holder and lock. See `trine.locks`."""
        self.ephemeral_keys: dict[str, EphemeralKey] = {}
        """The ephemeral keys that this client holds now. See `trine._cache.ephemeral`."""
        self.ledger = Ledger()
        """What this client knows of large values. See `trine._cache.large`."""
        self._background: set[asyncio.Task[Any]] = set()

    def call(
        self, request: Request[A], wait_s: float = 0, late: Callable[[A], None] | None = None, anywhere: bool = False
    ) -> Coroutine[Any, Any, A]:
        """Sends any command, but no write for the body of a lost lock or job. `wait_s` adds to the deadline, as for a request that waits.

        Raises the error of the node; `Unreachable` if no node could be reached; `OutcomeUnknown` or `DeadlineExceeded` if it may have been
        executed. `late` gets an answer that comes after the caller was cancelled. With `anywhere`, a cache request goes where a queue's would.
        """
        if SPECS[type(request)].writes:
            before_write()
        return self._send(request, wait_s, late, anywhere)

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Tidies up in the background, also for the body of a lost lock or job. `close` waits for that for a moment."""
        with unguarded():
            task = asyncio.get_running_loop().create_task(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    async def settle(self) -> None:
        """Waits a limited time for the work of `spawn` in this event loop, such as giving back what a cancelled call has received."""
        until = time.monotonic() + WAIT_S_MAX + 1
        loop = asyncio.get_running_loop()
        while time.monotonic() < until:
            own = [task for task in list(self._background) if task.get_loop() is loop]
            if not own:
                return
            await asyncio.wait(own, timeout=until - time.monotonic())

    async def unless_down(self, work: Callable[[], Awaitable[A]], *, or_leaderless: bool = False) -> A:
        """Makes the calls of `work`, or raises `Unreachable` at once if earlier ones have found no node. See `trine._client.outage`.

        or_leaderless: Also raises it if they have found only nodes without a leader.
        """
        return await work()

    @abstractmethod
    def _send(self, request: Request[A], wait_s: float, late: Callable[[A], None] | None, anywhere: bool) -> Coroutine[Any, Any, A]: ...

    @abstractmethod
    async def link(self) -> Link | None: ...

    @abstractmethod
    async def wait(self, request: Request[Any], slice_s: float, total_s: float | None) -> Waited: ...

    @abstractmethod
    async def survey(self, queue: str) -> wire.Surveyed:
        """The statuses of the nodes, gathered by the one that serves this queue. Any other may be cut off, and reach none."""

    @abstractmethod
    async def groups(self) -> int: ...

    @abstractmethod
    async def close(self) -> None: ...


class Client(Caller):
    """A client of a cluster, for one event loop. Its tasks and connections keep it alive, so it refers to the program's object only weakly."""

    holds_leases = False
    """Whether it has ever asked for a lock or a message, so that any of its connections may carry renewals."""

    def __init__(self, settings: Settings, owner: PerLoop | None = None) -> None:
        super().__init__(settings.name, settings.deadline_s)
        self.owner = weakref.ref(owner) if owner else None
        self.process = os.getpid()
        self._is_dropped = False
        self._names = Names(settings.endpoints)
        self._connections: weakref.WeakSet[Connection] = weakref.WeakSet()
        self.settings = settings
        self.endpoints = settings.endpoints
        self.has_several_endpoints = len(settings.endpoints) > 1
        self.ring: Ring | None = None
        self.cluster_id = self._groups = 0
        self.routes = Routes(settings.endpoints, self._open)
        self.cache = self.routes.configured[0]
        self.substitutes = Substitutes()
        self._outage = Outage(self.routes)
        self._leaderless_outage = LeaderlessOutage(self.routes)
        self._linker = Linker(self.routes, settings.deadline_s, settings.near_bytes)
        self._following: asyncio.TimerHandle | None = None
        self._starting = asyncio.Lock()
        # By group, and by whether the session is that of the acquires that wait.
        self.sessions: dict[tuple[int, bool], Session] = {}
        # All sessions that are kept alive, including those that have left `sessions` and take no new commands.
        self._kept: weakref.WeakSet[Session] = weakref.WeakSet()
        # By queue, the sends that are under way. See `trine._client.order`.
        self.lines: dict[str, QueueOrder] = {}
        self.handovers: dict[int | None, Handover] = {}
        self.cancels: dict[tuple[int | None, str], asyncio.Future[None]] = {}
        """The newest acquire that is being taken back, by group and holder."""
        # With the keys of `sessions`: lets one call open a session while the others wait for it.
        self._opening: dict[tuple[int, bool], Permits] = {}
        # The groups that have had a command for their ordinary session, and those that have had such a session.
        self._had_command: set[int] = set()
        self._had_session: set[int] = set()
        # Unlike the work of `spawn`, these do not hold up `close`.
        self._connecting: list[asyncio.Task[None]] = []
        self._sweeping: asyncio.Task[None] | None = None

    @property
    def roams(self) -> bool:
        """Whether cache requests fail over."""
        return self.settings.cache_any or len(self.routes.configured) > 1

    # Connections.

    async def _open(self, address: str, within_s: float) -> Connection:
        # After the first welcome, the hello names the cluster: an address may have passed to a node of another one.
        within_s = min(within_s, wire.HANDSHAKE_MS_MAX / 1000)
        settings = self.settings
        opening = partial(Connection.open, address, hello_of(self.name, self.cluster_id, settings.credentials), settings.tls)
        connection = await self._names.connect(address, opening, within_s)
        self._connections.add(connection)
        hang_up_when_thread_ends(self)
        # `drop` has closed all connections while this one was being opened, so nobody else would close it.
        if self._is_dropped:
            connection.close()
        self.routes.expand_names(self._names.others)
        welcome = connection.welcome.result()
        if not self._groups:
            self.cluster_id, self._groups = welcome.cluster_id, welcome.groups
        if connection.resolved and not connection.lost:
            hello = hello_of(self.name, self.cluster_id, settings.credentials)
            connection.sockets = Sockets(Peer(address, connection.resolved, welcome.incarnation, hello, settings.tls))
        return connection

    async def start(self) -> Ring:
        """Connects to the first endpoint whose node takes part, or else to the first that accepts the client, and learns who leads."""
        if self.ring:
            return self.ring
        # The wait for `_starting` needs no timeout: whoever has it has an earlier deadline.
        until = time.monotonic() + self.deadline_s
        backoff = Backoff()
        async with self._starting:
            while self.ring is None:
                errors = await self._meet_any(until)
                if not errors:
                    # Calls wait for the ring, so none goes to a node that takes no part while the search goes on.
                    self.ring = Ring(self._groups)
                    break
                refused = next((error for error in errors if isinstance(error, Refused)), None)
                wait_s = backoff.next_in_outage()
                if refused or time.monotonic() + wait_s >= until:
                    messages = dict.fromkeys(error.message for error in errors)
                    decisive = refused or errors[0]
                    raise type(decisive)("; ".join(messages), 0, decisive.reason) from errors[0]
                await asyncio.sleep(wait_s)
        assert self.ring
        return self.ring

    async def _meet_any(self, until: float) -> list[TrineError]:
        """Tries each endpoint once. Returns their errors if none has accepted the client, and otherwise nothing."""
        if await self._meet_stand_in(until):
            return []
        errors = []
        # The nodes that answer, but take no part in the cluster, for example after the loss of their disk.
        outsiders = []
        for endpoint in self.routes.configured:
            try:
                status = await self._meet(endpoint, until)
                if not (status and status.outside):
                    return []
                outsiders.append((status, endpoint))
            except TrineError as error:
                errors.append(error)
            self.routes.forget(None, endpoint)
        if not outsiders:
            return errors
        self.routes.learn_all(*outsiders[0])
        return []

    async def _meet_stand_in(self, until: float) -> bool:
        """Tries the node at which another client of this process has found the cluster, after all of the same endpoints were gone."""
        if not (known := STAND_INS.get(tuple(self.endpoints))):
            return False
        # The node refuses the hello if the address has passed to another cluster.
        self.cluster_id, address = known
        with suppress(TrineError):
            status = await self._learn(self.routes.endpoint(address), until)
            if status and not status.outside:
                return True
        self.cluster_id = self._groups = 0
        STAND_INS.pop(tuple(self.endpoints), None)
        return False

    async def groups(self) -> int:
        return (await self.start()).groups

    async def link(self) -> Link | None:
        """The connection for the client-side cache, unless it cannot be opened now."""
        await self.start()
        return await self._linker.link() if may_work_when_idle() else None

    async def _meet(self, endpoint: Endpoint, until: float) -> wire.NodeStatus | None:
        """Asks at an endpoint for the status. If its node takes no part and has another address, a load balancer may have a better node."""
        status = await self._learn(endpoint, until)
        for _ in range(1, BALANCER_ATTEMPTS_MAX):
            if not (status and status.outside) or any(listed.client == endpoint.address for listed in status.nodes):
                break
            try:
                status = await self._learn(endpoint, until)
            except TrineError:
                break
        return status

    async def _learn(self, endpoint: Endpoint, until: float) -> wire.NodeStatus | None:
        """Returns the node's status, if it gives one. Without the leaders, requests take one more hop: any node forwards them."""
        earlier = endpoint.latest
        connection = await endpoint.connection(self.routes.share(endpoint, until - time.monotonic()))
        status = None if connection is earlier else connection.first_status
        within_s = self.routes.share(endpoint, until - time.monotonic())
        try:
            status = status or await connection.request(wire.RequestHeader(), wire.Status(), within_s)
        except Failure:
            return None
        check_node(status)
        if status.outside:
            self.routes.leave_outsider(endpoint)
        else:
            self.routes.learn_all(status, endpoint)
            if endpoint in self.routes.configured:
                STAND_INS.pop(tuple(self.endpoints), None)
            elif all(configured.is_gone for configured in self.routes.configured):
                STAND_INS[tuple(self.endpoints)] = self.cluster_id, endpoint.address
        if self._following is None and may_work_when_idle():
            self._follow_later()
        return status

    def _follow_later(self) -> None:
        # The timer must not keep a client alive that the program has dropped.
        weak_follow = weakref.WeakMethod(self._follow)

        def follow_if_alive() -> None:
            if follow := weak_follow():
                follow()

        self._following = asyncio.get_running_loop().call_later(FOLLOW_S, follow_if_alive, context=Context())

    def _follow(self) -> None:
        self.refresh_members()
        for endpoint in self.routes.endpoints():
            if endpoint.latest and endpoint.latest.sockets:
                endpoint.latest.sockets.close_idle()
        self._sweep_if_due()
        self._follow_later()

    def _sweep_if_due(self) -> None:
        """Deletes what large values have left behind. See `trine._cache.large`."""
        caller = self.owner() if self.owner else self
        is_sweeping = self._sweeping and not self._sweeping.done()
        if caller and not is_sweeping and (sweep := caller.ledger.take_due_sweep()):
            self._sweeping = detached(sweep(caller))

    def refresh_members(self) -> None:
        """Asks in the background where the nodes are and which are back, at most once a second."""
        self.routes.try_again()
        if len(self.routes.members) > 1 and self.routes.may_refresh():
            self.spawn(self._ask_for_leaders())

    def refresh(self, group: int | None) -> None:
        """Asks for the leaders in the background if that of the group is unknown."""
        if self.routes.wants_refresh(group):
            self.routes.try_again()
            self.spawn(self._ask_for_leaders())

    async def _ask_for_leaders(self) -> None:
        """Goes from node to node until one answers that takes part."""
        routes = self.routes
        until = time.monotonic() + self.deadline_s
        for _ in range(len(routes.configured) + 2 * len(routes.members)):
            endpoint = routes.preferred
            if time.monotonic() >= until:
                break
            with suppress(TrineError):
                status = await self._learn(endpoint, until)
                if status and not status.outside:
                    break
            routes.forget(None, endpoint)
        for successor in set(routes.successors.values()):
            with suppress(TrineError):
                await successor.connection(self.deadline_s)

    def follow_successor(self, group: int | None) -> None:
        """Changes to the group's new leader, now or after the enqueues that are on their way through the old one."""
        if not self._try_successor(group):
            self.handovers.setdefault(group, Handover()).begin(lambda: self._try_successor(group), self.deadline_s)

    def _try_successor(self, group: int | None) -> bool:
        """Changes to the group's new leader if that is connected. Returns False if only enqueues in flight prevent the change."""
        routes = self.routes
        successor = self.routes.successors.get(group)
        # Enqueues must not wait for a connection that may never come about.
        if not (self.ring and successor and successor.latest) or successor.latest.lost:
            return True
        # An enqueue in a line cannot be overtaken, because later ones wait behind it.
        if any(line.in_flight and self.ring.group("queue", queue) == group for queue, line in self.lines.items()):
            return False
        routes.leaders[group] = routes.successors.pop(group)
        return True

    # Sessions.

    def route_first_command(self, group: int) -> None:
        """Lets a node that is connected forward the group's commands until its leader is connected too, if that node has offered a session."""
        if group in self._had_command:
            return
        self._had_command.add(group)
        routes = self.routes
        leader = routes.leader(group)
        connected = routes.preferred
        if not leader or leader.latest or group in routes.successors:
            return
        if connected.latest and self._offer(group, connected.latest):
            routes.leaders[group], routes.successors[group] = connected, leader
            self._connecting.append(detached(self._connect_to_leader(group, leader)))

    async def _connect_to_leader(self, group: int, leader: Endpoint) -> None:
        try:
            await leader.connection(self.deadline_s)
        except TrineError:
            if self.routes.successors.get(group) is leader:
                # The group has no known leader now, so its commands stay with the preferred node.
                del self.routes.successors[group], self.routes.leaders[group]

    def _offer(self, group: int, connection: Connection) -> Offer | None:
        """The session that the node's welcome has offered, if it is wanted. Only a group's first session comes from an offer. So none is
        taken twice, and a refused one is not followed by another.
        """
        is_wanted = group not in self._had_session and self.settings.session_timeout_s * 1000 == OFFERED_TIMEOUT_MS
        return connection.offer(group) if is_wanted else None

    async def session(self, group: int, waits: bool, connection: Connection, within_s: float) -> Session:
        """The session for a group's commands, opened if necessary. Acquires that may wait have one of their own."""
        opening = self._opening.setdefault((group, waits), Permits())
        until = time.monotonic() + within_s
        if not await opening.acquire(within_s):
            raise Failure("not sent", Unreachable(f"no session could be opened in group {group} in time"))
        try:
            session = self.sessions.get((group, waits))
            if session is None or session.is_overdue(lease_time()):
                if not waits and (offer := self._offer(group, connection)):
                    session = Session(offer.session, lease_time(), OFFERED_TIMEOUT_MS, offer.opens)
                else:
                    session = await self._open_session(group, connection, until - time.monotonic())
                if not waits:
                    self._had_session.add(group)
                self.sessions[group, waits] = session
                self._kept.add(session)
                session.keeping = detached(self._keep_alive(session, group, waits))
            return session
        finally:
            opening.release()

    async def _open_session(self, group: int, connection: Connection, within_s: float) -> Session:
        sent = lease_time()
        request = wire.OpenSession(group, round(self.settings.session_timeout_s * 1000))
        try:
            opened = await connection.request(wire.RequestHeader(), request, within_s)
        except Failure as failure:
            if failure.how == "answered" and not isinstance(failure.error, Unknown):
                raise
            # Perhaps a session was opened after all. It is harmless, because no command uses it.
            raise Failure("not sent", Unreachable(f"no session in group {group}: {failure.error}")) from failure
        return Session(opened.session, sent, opened.timeout_ms)

    def leave(self, group: int, waits: bool, session: Session, *, ended: bool) -> None:
        """Takes no new commands into a session that has expired or whose window is full."""
        if self.sessions.get((group, waits)) is session:
            del self.sessions[group, waits]
        if ended:
            session.end()

    async def _keep_alive(self, session: Session, group: int, waits: bool) -> None:
        """Sends a sign of life three times per timeout, if there is nothing else to send. A session that was replaced lapses after its last use."""
        pause = session.timeout_ms / 3000
        while not session.ended:
            wait = session.alive + pause - lease_time()
            if wait > 0:
                await asyncio.sleep(wait)
                continue
            is_current = self.sessions.get((group, waits)) is session
            if not (session.is_needed or (is_current and may_work_when_idle())):
                self.leave(group, waits, session, ended=True)
                return
            endpoint = self.routes.leader_or_preferred(group)
            sequence = session.take()
            sent = lease_time()
            try:
                connection = await endpoint.connection(pause)
                await connection.request(session.header(sequence, round(pause * 1000)), wire.KeepAlive(group), pause)
                session.renew(sent)
            except (Failure, TrineError) as failure:
                if isinstance(failure, Failure) and isinstance(failure.error, SessionExpired):
                    self.leave(group, waits, session, ended=True)
                    return
                self.routes.forget(group, endpoint)
                await asyncio.sleep(min(pause, 0.1))
            finally:
                session.free(sequence)

    # Calls.

    def _send(self, request: Request[A], wait_s: float, late: Callable[[A], None] | None, anywhere: bool) -> Coroutine[Any, Any, A]:
        if self.substitutes.writes and isinstance(request, (wire.WriteBack, wire.WriteBackAll)):
            return self._write_back(request, self.deadline_s + wait_s)
        return Call(self, request, late).run(self.deadline_s + wait_s, anywhere)

    async def unless_down(self, work: Callable[[], Awaitable[A]], *, or_leaderless: bool = False) -> A:
        outage = self._leaderless_outage if or_leaderless else self._outage
        return await outage.unless_down(work)

    async def _write_back(self, request: Request[Any], within_s: float) -> Any:
        async def ask(node: Endpoint) -> Any:
            return await Call(self, request, at=node).run(within_s, anywhere=False)

        if isinstance(request, wire.WriteBackAll):
            return await self.substitutes.write_back_all(self.cache, ask, request.group)
        return await self.substitutes.write_back(self.cache, ask)

    async def wait(self, request: Request[Any], slice_s: float, total_s: float | None) -> Waited:
        """Repeats a command that may wait for long, in slices and under the same sequence, until it is answered."""
        return await Call(self, request).run_waiting(slice_s, total_s or FOREVER_S)

    async def survey(self, queue: str) -> wire.Surveyed:
        call = Call(self, wire.Survey())
        call.group = (self.ring or await self.start()).group("queue", queue)
        surveyed: wire.Surveyed = await call.run(self.deadline_s, anywhere=False)
        return surveyed

    async def close(self) -> None:
        """Gives back what has arrived unasked, and ends all connections."""
        self._stop_following()
        # The next request of a sweep would make a new client.
        if self._sweeping and self._sweeping.cancel():
            await asyncio.gather(self._sweeping, return_exceptions=True)
        await self.settle()
        self._stop_tasks()
        await asyncio.gather(*self._connecting, return_exceptions=True)
        await self._linker.close()
        for endpoint in self.routes.endpoints():
            await endpoint.close(0)

    def drop(self) -> None:
        """As `close`, for a client that the program can no longer reach. It starts no task, because the event loop may be about to end."""
        self._stop_following()
        if busy := next((task for task in self._background if not task.done()), None):
            busy.add_done_callback(lambda _: self.drop())
            return
        self._is_dropped = True
        self._stop_tasks()
        for connection in list(self._connections):
            connection.close()

    def hang_up(self) -> None:
        """Ends the connections from outside the event loop, unless that is running. See `trine._runtime.loops`."""
        # In a forked child all other threads end, and their sockets are still those of the parent.
        if self.process != os.getpid():
            return
        unattended = [connection for connection in list(self._connections) if connection.is_unattended]
        if unattended:
            self._linker.drop_copies()
        for connection in unattended:
            connection.hang_up()

    def _stop_following(self) -> None:
        if self._following:
            self._following.cancel()
            self._following = None

    def _stop_tasks(self) -> None:
        self._outage.end()
        self._leaderless_outage.end()
        self._stop_following()
        if self._sweeping:
            self._sweeping.cancel()
        for task in (*self._background, *self._connecting):
            task.cancel()
        for session in list(self._kept):
            session.end()
        self.sessions.clear()


class PerLoop(Caller):
    """A client for each event loop, which connects when it is first used. So programs can make objects before there is a loop.

    Every queue, job and lock refers to this object, and so does each call and each renewal. When it is collected, its clients close.
    """

    can_block = True
    detour: ClassVar[Callable[[PerLoop], Client] | None] = None
    """Supplies the client in place of `_clients`. `trine.fixture` sets it, to lead all calls to the node of a test."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings.name, settings.deadline_s)
        self.settings = settings
        self.endpoints = settings.endpoints
        self.has_several_endpoints = len(settings.endpoints) > 1
        self._clients = ClientsByLoop()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # At the exit, the names of this module may be gone. And an interruption may have cut `__init__` short.
        if is_finalizing() or not hasattr(self, "_clients"):
            return
        # The finalizer of an object that is collected together with this one may still make a call, which then gets a new client.
        clients, self._clients = self._clients, ClientsByLoop()
        for loop, client in clients.items():
            if client.process == os.getpid():  # A forked child leaves its parent's connections alone.
                with suppress(RuntimeError):  # The loop has just been closed.
                    loop.call_soon_threadsafe(clients.remove, loop)
                    loop.call_soon_threadsafe(client.drop)

    def _current(self) -> Client:
        if PerLoop.detour:
            return PerLoop.detour(self)
        loop = asyncio.get_running_loop()
        client = self._clients.get(loop)
        if client is None:
            client = Client(self.settings, self)
            self._clients.add(loop, client)
        return client

    def _send(self, request: Request[A], wait_s: float, late: Callable[[A], None] | None, anywhere: bool) -> Coroutine[Any, Any, A]:
        if asyncio._get_running_loop() is None:
            return self._send_blocking(request, wait_s, late, anywhere)
        return self._current()._send(request, wait_s, late, anywhere)  # noqa: SLF001 - `call` has checked the guards

    async def _send_blocking(self, request: Request[Any], wait_s: float, late: Callable[[Any], None] | None, anywhere: bool) -> Any:
        is_probing = IS_PROBING.get()
        try:
            if not wait_s and not is_probing:
                return direct.send(self.of_portal(), request)
        except Unavailable:
            pass

        async def in_loop() -> Any:
            with probing(is_probing):
                return await self._current().call(request, wait_s, late, anywhere)

        return PORTAL.wait(in_loop())

    def of_portal(self) -> Client:
        """The client that serves the threads of this process. Raises `Unavailable` if there is none yet."""
        loop = PORTAL.loop
        client = loop and self._clients.get(loop)
        if not client or PerLoop.detour:
            raise Unavailable
        return client

    async def unless_down(self, work: Callable[[], Awaitable[A]], *, or_leaderless: bool = False) -> A:
        return await self._current().unless_down(work, or_leaderless=or_leaderless)

    async def link(self) -> Link | None:
        return await self._current().link()

    async def wait(self, request: Request[Any], slice_s: float, total_s: float | None) -> Waited:
        return await self._current().wait(request, slice_s, total_s)

    async def survey(self, queue: str) -> wire.Surveyed:
        return await self._current().survey(queue)

    async def groups(self) -> int:
        return await self._current().groups()

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        self._current().spawn(work)

    async def settle(self) -> None:
        await self._current().settle()

    async def close(self) -> None:
        loop = asyncio.get_running_loop()
        if PerLoop.detour:
            await self._current().close()
        if client := self._clients.get(loop):
            try:
                await client.settle()  # Work in the background would otherwise make a new client.
            finally:
                self._clients.remove(loop)
            await client.close()
