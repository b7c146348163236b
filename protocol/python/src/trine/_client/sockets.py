"""Blocking sockets to the node of a `Connection`, on which a thread makes a request without the event loop.

They are opened only for a process that sends often, and end with their connection or after a pause. Each has one request at a time. A thread
takes one out of a list and puts it back. There is no lock, which a signal handler that sends, or an exception that it raises, would leave held.

`trine._client.direct` uses them for synchronous sends.
"""

from __future__ import annotations

import socket
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .. import wire
from .._runtime.clock import lease_time
from ..errors import DeadlineExceeded, OutcomeUnknown, TrineError, error_of
from .codec import HEAD, HEAD_BYTES, Malformed, pack, packer, unpack
from .connection import GRACE_S, OPEN, SILENCE_S, SILENCES_MAX, Failure, Request, answer_of, frame_of
from .tls import DOMAIN, Tls, judge

# For each node. Further threads go through the event loop, which writes their requests together.
SOCKETS_MAX = 4
# A socket is opened once it has been wanted so many times without a pause of `IDLE_S`.
REQUESTS_MIN = 20
# Nobody answers the node's pings on an idle socket, so it has to end before they begin. This is also the pause after a failure to connect.
IDLE_S = 10.0
# A larger request may not fit into the socket's buffer, and gains little here.
REQUEST_BYTES_MAX = 16_384
READ_BYTES = 4_096


class Unavailable(Exception):
    """The request was not sent, and has to go through the event loop."""


class Silent(Failure):
    """The node has answered neither the request nor a ping."""


class Peer(NamedTuple):
    """How to reach the node of a connection again."""

    address: str
    # The connection has resolved the name, which would block without a limit here.
    resolved: tuple[str, int]
    incarnation: int
    hello: wire.Hello
    tls: Tls | None


class Sockets:
    """The sockets of one connection. Any thread may call any method."""

    def __init__(self, peer: Peer) -> None:
        self._free = [_Socket(peer) for _ in range(SOCKETS_MAX)]
        self._is_closed = False

    def request(self, header: tuple[int, ...], request: Request[Any]) -> Any:
        """Returns the answer. Raises `Unavailable` or `Failure`."""
        try:
            taken = self._free.pop()
        except IndexError:
            raise Unavailable from None
        try:
            return taken.request(header, request)
        finally:
            self._free.append(taken)
            # `close` may have emptied the list during the request, and so has missed this socket.
            if self._is_closed:
                self.close()

    def close(self) -> None:
        """A socket that is in use is closed after its request."""
        self._is_closed = True
        for free in self._take_free():
            free.close()

    def close_idle(self) -> None:
        for free in reversed(list(self._take_free())):
            free.close_if_idle(lease_time())
            self._free.append(free)

    def _take_free(self) -> Iterator[_Socket]:
        with suppress(IndexError):
            while True:
                yield self._free.pop()


class _Socket:
    _pack: Callable[[object], bytes]

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self._socket: socket.socket | None = None
        self._received = b""
        self._times_wanted = self._request_id = 0
        self._used_at = self._retry_at = 0.0

    @property
    def descriptor(self) -> int:
        return self._socket.fileno() if self._socket else -1

    def request(self, header: tuple[int, ...], request: Request[Any]) -> Any:
        now = lease_time()
        self.close_if_idle(now)
        try:
            opened = self._socket or self._open(now)
            self._request_id += 1
            frame = frame_of(self._pack, self._request_id, header, request)
            if len(frame) > REQUEST_BYTES_MAX:
                self._pack = packer()  # It would keep its grown buffer.
                raise Unavailable
            self._used_at = now
            remaining_ms = header[0]
            kind, body = self._exchange(opened, frame, now + remaining_ms / 1000 + GRACE_S)
        except Unavailable:
            raise
        except BaseException:
            # An interruption may have left half a frame in either direction.
            self.close()
            raise
        answer = answer_of(request, kind, body, self._peer.address)
        if isinstance(answer, TrineError):
            raise Failure("answered", answer)
        return answer

    def close_if_idle(self, now: float) -> None:
        if now > self._used_at + IDLE_S:
            self.close()

    def close(self) -> None:
        opened, self._socket, self._received, self._times_wanted = self._socket, None, b"", 0
        if opened:
            opened.close()

    def _open(self, now: float) -> socket.socket:
        """Connects, or raises `Unavailable` if the process sends too seldom for that to pay, or the node cannot be reached."""
        self._times_wanted += 1
        self._used_at = now
        if self._times_wanted < REQUESTS_MIN or now < self._retry_at:
            raise Unavailable
        try:
            return self._connect()
        except (OSError, ValueError, TrineError) as error:
            _pass_on_interruption(error)
            self.close()
            self._retry_at = now + IDLE_S
            raise Unavailable from None

    def _connect(self) -> socket.socket:
        peer = self._peer
        self._pack = packer()
        self._socket = opened = socket.create_connection(peer.resolved, SILENCE_S)
        OPEN.add(self)
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if peer.tls:
            _, context, own = peer.tls.latest()
            self._socket = opened = secured = context.wrap_socket(opened, server_hostname=DOMAIN)
            judge(secured.getpeercert(), own)
        opened.sendall(pack(wire.HELLO, 0, 0, peer.hello))
        kind, _, body = self._next_frame(opened)
        # A load balancer may lead to another node, of which the client knows nothing.
        if kind != wire.WELCOME or wire.READERS[wire.Welcome](unpack(body)).incarnation != peer.incarnation:
            raise ConnectionRefusedError(peer.address)
        return opened

    def _exchange(self, opened: socket.socket, frame: bytes, until: float) -> tuple[int, bytes]:
        """The kind and the body of the answer. A silent node is found as soon as on a `Connection`."""
        address, silences = self._peer.address, 0
        try:
            opened.sendall(frame)
            while True:
                try:
                    kind, request_id, body = self._next_frame(opened)
                except TimeoutError as error:
                    _pass_on_interruption(error)
                    silences += 1
                    if silences > SILENCES_MAX:
                        raise Silent("cut off", OutcomeUnknown(f"the connection to {address} is lost: the node is silent")) from None
                    if lease_time() + SILENCE_S > until:
                        raise Failure("cut off", DeadlineExceeded(f"{address} did not answer in its time")) from None
                    opened.sendall(pack(wire.PING, 0))
                    continue
                if kind in (wire.RESPONSE, wire.ERROR) and request_id == self._request_id:
                    return kind, body
                if kind == wire.GOODBYE:
                    raise ConnectionError(str(error_of(wire.READERS[wire.Error](unpack(body)))))
                if kind == wire.PING:
                    opened.sendall(pack(wire.PONG, request_id))
                silences = 0
        except (OSError, Malformed) as error:
            _pass_on_interruption(error)
            raise Failure("cut off", OutcomeUnknown(f"the connection to {address} is lost: {error}")) from error

    def _next_frame(self, opened: socket.socket) -> tuple[int, int, bytes]:
        """Its kind, id and body."""
        while True:
            read = self._received
            if len(read) >= HEAD.size:
                length, kind, request_id, _ = HEAD.unpack_from(read)
                if not HEAD_BYTES <= length <= wire.FRAME_BYTES_MAX:
                    raise Malformed(f"a frame of {length} bytes")
                # The length does not count its own four bytes.
                if len(read) >= length + 4:
                    self._received = read[length + 4 :]
                    return kind, request_id, read[HEAD.size : length + 4]
            if not (part := opened.recv(READ_BYTES)):
                raise ConnectionError("the node closed it")
            self._received = read + part


def _pass_on_interruption(error: Exception) -> None:
    """Raises the error again if it comes from a signal handler of the program, such as that of a time limit.

    Such a handler may raise `TimeoutError` during `recv`. Only the innermost frame tells that from the timeout of the socket.
    """
    *_, (origin, _) = traceback.walk_tb(error.__traceback__)
    may_be_of_handler = isinstance(error, TimeoutError) or (isinstance(error, OSError) and error.errno is None)
    if may_be_of_handler and origin.f_globals.get("__name__") not in (__name__, "socket", "ssl"):
        raise error
