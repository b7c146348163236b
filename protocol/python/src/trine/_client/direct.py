"""Makes the first attempt of a synchronous send in the caller's own thread.

The way to the event loop and back costs more than all the rest of a send. So the thread takes a sequence of the client's session, and writes
the request to one of `trine._client.sockets`. If that attempt fails, a `Call` in the event loop goes on with the same sequence. So the rules for
repeating a command and for choosing its node are in one place, and the command is executed at most once.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from .._runtime.clock import lease_time
from .._runtime.portal import PORTAL
from .call import Call
from .connection import Connection, Failure, Request
from .requests import group_of
from .routes import Endpoint
from .session import Session
from .sockets import REQUEST_BYTES_MAX, Silent, Sockets, Unavailable
from .specs import SPECS

if TYPE_CHECKING:
    from .client import Client


@dataclass(slots=True)
class Way:
    """The node that a request goes to, with the event loop's connection and the blocking sockets to it."""

    group: int
    endpoint: Endpoint
    connection: Connection
    sockets: Sockets

    def request(self, header: tuple[int, ...], request: Request[Any]) -> Any:
        """Returns the answer. Raises `Unavailable` or `Failure`."""
        try:
            return self.sockets.request(header, request)
        except Silent:
            PORTAL.soon(self.connection.fall_silent)
            raise


def way_of(client: Client, request: Request[Any]) -> Way:
    """Raises `Unavailable` if the event loop has to connect, to change the leader, or to keep an order."""
    # `lines` has the sends that are under way in the event loop. If they wait for room in a queue, this one must not overtake them. If they
    # come from many threads, it is cheaper to write them together.
    if client.lines:
        raise Unavailable
    routes = client.routes
    group = group_of(client.ring, request) if client.ring else None
    is_changing_leader = group in routes.successors
    if group is None or is_changing_leader:
        raise Unavailable
    # A signal may have interrupted the thread's last send, whose request is still on its way over the event loop's connection. A send over
    # another socket could overtake it.
    if time.monotonic() < PORTAL.interrupted_at + client.deadline_s:
        raise Unavailable
    # It does not matter how long the event loop's connection has been silent, because each socket has its own limit on silence.
    endpoint = routes.leaders.get(group) or routes.preferred
    connection = endpoint.latest
    if connection is None or connection.sockets is None:
        raise Unavailable
    return Way(group, endpoint, connection, connection.sockets)


def send(client: Client, request: Request[Any]) -> Any:
    """Returns the answer, or raises the error of the call. After `Unavailable`, nothing was sent."""
    # A send with a cache write has no session, and goes to the chosen node.
    if not SPECS[type(request)].sends_to or getattr(request, "write", None):
        raise Unavailable
    # A socket refuses a large message too, but only after it has copied that into a frame.
    message = getattr(request, "enqueue", request)
    if len(getattr(message, "body", b"")) > REQUEST_BYTES_MAX:
        raise Unavailable
    way = way_of(client, request)
    for_lock_waits = False  # Acquires that wait have a separate session in each group.
    session = client.sessions.get((way.group, for_lock_waits))
    now = lease_time()
    if session is None or session.is_overdue(now) or not session.has_room():
        raise Unavailable
    is_freed = False
    try:
        sequence = session.take()
        try:
            return _attempt(client, way, session, sequence, request, now)
        finally:
            session.finish(sequence)
            if session.waiters:
                PORTAL.soon(session.wake)
            is_freed = True
    finally:
        if not is_freed:
            # An exception such as KeyboardInterrupt has hit the taking or freeing of the sequence. One that is never freed would in time
            # block all commands of the session, so the session is given up.
            PORTAL.soon(lambda: client.leave(way.group, for_lock_waits, session, ended=True))


def _attempt(client: Client, way: Way, session: Session, sequence: int, request: Request[Any], sent: float) -> Any:
    try:
        answer = way.request(session.header(sequence, round(client.deadline_s * 1000)), request)
    except Failure as failure:
        call = Call(client, request)
        call.session, call.sequence, call.failed = session, sequence, (way.endpoint, failure)
    else:
        session.renew(sent)
        return answer
    return PORTAL.wait(call.run(max(sent + client.deadline_s - lease_time(), 0), anywhere=False))
