"""Tries a request on a blocking socket to its leader, in the caller's own thread.

The way through the client's thread and event loop nearly doubles the CPU time that a process needs to store a result. The shortcut has no
retries, sessions or failover. So it takes only requests that are safe to repeat, and after any failure the caller goes the usual way.
"""

from __future__ import annotations

import functools
import os
import socket
import threading
import time
from typing import Any

from .. import wire
from ..client import PerLoop
from ..codec import HEAD, HEAD_BYTES, pack
from ..connection import Request, host_and_port
from ..errors import TrineError
from ..green import patched
from ..placement import Ring
from ..portal import PORTAL
from ..requests import group_of
from ..tls import DOMAIN, judge
from .process import caller_of
from .url import Url

ANSWER_S = 1.0
# How long the leaders are taken for granted. A node that no longer leads forwards the request.
LEADERS_S = 10.0
# A process that sends fewer requests in that time opens no further connections.
REQUESTS_MIN = 20


class Shortcut:
    def __init__(self, caller: PerLoop) -> None:
        self._caller = caller
        self._in_use = threading.Lock()
        self._ring: Ring | None = None
        self._sockets: dict[int | None, socket.socket] = {}
        self._until = 0.0
        self._requests = self._cluster_id = 0

    def attempt(self, request: Request[Any]) -> bool:
        """Returns True if the request has succeeded. Otherwise it may or may not have been executed."""
        if not self._in_use.acquire(blocking=False):
            return False
        try:
            return self._attempt(request)
        except (OSError, ValueError, TrineError):
            self.close()
            return False
        except BaseException:
            # After an interruption, such as a time limit, the next request would read the answer to this one.
            self.close()
            raise
        finally:
            self._in_use.release()

    def close(self) -> None:
        for connection in self._sockets.values():
            connection.close()
        self._sockets.clear()

    def _attempt(self, request: Request[Any]) -> bool:
        if time.monotonic() > self._until:
            self.close()
            self._until, self._requests = time.monotonic() + LEADERS_S, 0
        self._requests += 1
        # A socket of gevent or eventlet belongs to one thread.
        if self._requests == REQUESTS_MIN and not patched():
            self._open()
        connection = self._ring and self._sockets.get(group_of(self._ring, request))
        if not connection:
            return False
        header = wire.RequestHeader(round(ANSWER_S * 1000))
        connection.sendall(pack(wire.REQUEST, self._requests, wire.COMMANDS[type(request)].code, (header, request)))
        kind = _next_kind(connection)
        if kind not in (wire.RESPONSE, wire.ERROR):
            self.close()
        return kind == wire.RESPONSE

    def _open(self) -> None:
        leaders: list[str | None] = PORTAL.wait(self._leaders())
        for group, leader in enumerate(leaders):
            if leader:
                self._sockets[group] = self._sockets.get(leaders.index(leader)) or self._connect(leader)

    async def _leaders(self) -> list[str | None]:
        """For each group, the address at which the client is connected to its leader."""
        client = self._caller._current()  # noqa: SLF001 - only the client of this event loop has routes
        self._ring, self._cluster_id = client.ring, client.cluster_id
        leaders = [client.routes.leader_or_preferred(group) for group in range(client.ring.groups if client.ring else 0)]
        return [endpoint.address if endpoint.latest and not endpoint.latest.lost else None for endpoint in leaders]

    def _connect(self, address: str) -> socket.socket:
        settings = self._caller.settings
        connection = socket.create_connection(host_and_port(address), ANSWER_S)
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if settings.tls:
                _, context, own = settings.tls.latest()
                connection = secured = context.wrap_socket(connection, server_hostname=DOMAIN)
                judge(secured.getpeercert(), own)
            connection.sendall(pack(wire.HELLO, 0, 0, wire.Hello("TRNE", 1, 1, "Client", settings.name, 0, self._cluster_id, settings.credentials)))
            if _next_kind(connection) != wire.WELCOME:
                raise ConnectionRefusedError(address)
        except BaseException:
            connection.close()
            raise
        return connection


def _next_kind(connection: socket.socket) -> int:
    """Reads one frame. No second one can be due, so anything after it is an error."""
    frame = b""
    while part := connection.recv(4096):
        frame += part
        if len(frame) >= HEAD.size:
            length, kind, _, _ = HEAD.unpack_from(frame)
            missing = HEAD.size + length - HEAD_BYTES - len(frame)
            if missing == 0:
                return int(kind)
            if not 0 < missing <= wire.FRAME_BYTES_MAX:
                break
    raise ConnectionError("the node has closed the connection, or has sent something else")


@functools.cache
def _shortcut_of(url: Url, pid: int) -> Shortcut:
    caller = caller_of(url)
    assert isinstance(caller, PerLoop)
    return Shortcut(caller)


def shortcut_of(url: Url) -> Shortcut:
    """A forked process gets its own."""
    return _shortcut_of(url, os.getpid())
