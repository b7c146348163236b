"""One connection to a node. It matches answers to requests by their ids, answers pings, and notices when the node is gone.

Any number of requests are in flight at once, up to the node's limit. Frames that are made in one turn of the event loop are written together,
but a request that is alone is written at once. One timer serves the deadlines of all requests.

Sends and cache writes have a lower limit, so that they leave room for the other requests. See `trine._client.send_window`.

An idle connection pings its node. So a long silence means that the process was frozen or the path is broken. A gateway may then have forgotten
the connection, and a request on it would end with an unknown outcome. Such a connection is stale, and gets no new requests.

A node drops the connection of a frozen host sooner than that. So after a shorter silence, a write that cannot be repeated waits for a ping.
"""

from __future__ import annotations

import asyncio
import math
import socket
import ssl
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from copy import copy
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypeVar, cast

from .. import wire
from .._runtime.background import may_work_when_idle
from .._runtime.clock import lease_time
from .._runtime.within import within
from ..errors import (
    REASONS,
    BadFrame,
    DeadlineExceeded,
    Internal,
    OutcomeUnknown,
    ShuttingDown,
    TooLarge,
    TooManyInFlight,
    TrineError,
    Unauthenticated,
    Unreachable,
    error_of,
)
from .codec import HEAD, HEAD_BYTES, Malformed, integer, listed, optional, pack, packer, struct, unpack
from .permits import Permits
from .requests import level_of
from .send_window import SendWindow, cost_of
from .session import OFFER_S, Offer
from .tls import DOMAIN, Tls, judge

if TYPE_CHECKING:
    from .sockets import Sockets

A = TypeVar("A")
A_co = TypeVar("A_co", covariant=True)

# With an answer due, this much silence is followed by a ping, and three times as much ends the connection.
SILENCE_S = 0.4
SILENCES_MAX = 3
# Without an answer due, the silence that is followed by a ping, and the silence that makes a connection stale.
PING_S, STALE_S = 5.0, 10.0
# The silence after which the node begins its TCP keepalive, and how long a write then waits for a pong before it takes a new connection.
DOUBT_S, PONG_S = 2.0, SILENCE_S
# The id of that ping. The pong of another one may be from before the silence.
CONFIRMING = 1
# After this much silence, the end of the connection may be waiting in the socket. asyncio needs so many turns to report it.
QUIET_S, TURNS_TO_READ = 0.1, 4
# How much longer than the request's deadline to wait for its answer.
GRACE_S = 0.5
# Longest wait for a node that is to end its side of TLS, too.
CLOSE_S = 0.5
# The size of one read. Without a buffer of ours, asyncio allocates 256 KiB for each.
READ_BYTES = 65_536


class HasDescriptor(Protocol):
    @property
    def descriptor(self) -> int: ...


OPEN: weakref.WeakSet[HasDescriptor] = weakref.WeakSet()
"""The connections of this process, which a worker keeps from the children of its tasks."""

_IS_CORKED = ContextVar("trine_corked", default=False)


@contextmanager
def corked() -> Iterator[None]:
    """Lets even a request that is alone wait for the end of this turn of the event loop. Requests that arrive together share a sync."""
    before = _IS_CORKED.set(True)
    try:
        yield
    finally:
        _IS_CORKED.reset(before)


class Request(Protocol[A_co]):
    """A message of `trine.wire` that is a command."""

    def answer(self, raw: object) -> A_co: ...


class SocketAddress(NamedTuple):
    """An address that needs no lookup, as `socket.connect` takes it."""

    family: int
    address: tuple[Any, ...]

    def __str__(self) -> str:
        host, port = self.address[:2]
        return f"[{host}]:{port}" if self.family == socket.AF_INET6 else f"{host}:{port}"


class Failure(Exception):
    """An attempt that failed, and what is known about it: it was not sent, the node answered, or the answer was cut off."""

    def __init__(self, how: Literal["not sent", "answered", "cut off"], error: TrineError) -> None:
        super().__init__(how, error)
        self.how, self.error = how, error


@dataclass(slots=True)
class _Pending:
    """A request that waits for its answer. `late` gets the answer if the caller has been cancelled."""

    request: Request[Any]
    answer: asyncio.Future[Any]
    late: Callable[[Any], None] | None
    until: float
    size_bytes: int
    """Its part of the window; 0 unless it is a send or a cache write."""


class _Extras(NamedTuple):
    """What follows the fields of `wire.Welcome`."""

    offers: tuple[Offer, ...] = ()
    status: wire.NodeStatus | None = None


_read_extras = struct(_Extras, listed(struct(Offer, integer, integer, integer)), optional(wire.READERS[wire.NodeStatus]))


def host_and_port(address: str) -> tuple[str, int]:
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdigit() or not host:
        raise ValueError(f"an address is HOST:PORT, not {address!r}")
    return host.strip("[]"), int(port)


def hello_of(name: str, cluster_id: int, credentials: bytes) -> wire.Hello:
    return wire.Hello("TRNE", 1, 1, "Client", name, 0, cluster_id, credentials)


def frame_of(pack_body: Callable[[object], bytes], request_id: int, header: tuple[int, ...], request: Request[Any]) -> bytes:
    level = level_of(request)
    body = pack_body((level, header, request) if level else (header, request))
    return HEAD.pack(HEAD_BYTES + len(body), wire.REQUEST, request_id, wire.COMMANDS[type(request)].code) + body


def _error_in(raw: Any) -> TrineError:
    """The error of a frame. If its hint is `stored`, its reason follows as a further field."""
    fields = wire.READERS[wire.Error](raw)
    error = error_of(fields)
    if len(raw) > len(fields) and isinstance(reason := raw[len(fields)], str) and reason in REASONS:
        error.reason = reason
    return error


def answer_of(request: Request[A], kind: int, body: bytes, address: str) -> A | TrineError:
    try:
        raw = unpack(body)
        return request.answer(raw) if kind == wire.RESPONSE else _error_in(raw)
    except Malformed as error:
        return Internal(f"{address} answered with a malformed body: {error}")


class Connection(asyncio.BufferedProtocol):
    """Made by `open`."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.lost: TrineError | None = None
        self.welcome: asyncio.Future[wire.Welcome] = asyncio.get_running_loop().create_future()
        self.first_status: wire.NodeStatus | None = None
        """The node's status at the time of its welcome, if that had one."""
        self._offers: dict[int, Offer] = {}
        self._offers_until = lease_time() + OFFER_S
        self.resolved: tuple[str, int] | None = None
        self.sockets: Sockets | None = None
        self.ended = asyncio.Event()
        # Both are called before any later frame is handled.
        self.on_push: Callable[[int, bytes], None] | None = None
        self.on_end: Callable[[], None] | None = None
        self.on_silence: Callable[[TrineError], None] | None = None
        self._loop = asyncio.get_running_loop()
        self._socket: socket.socket | None = None
        self._transport: asyncio.Transport | None = None
        self._pending: dict[int, _Pending] = {}
        # The fill leases that this connection has brought, by key and token, and the end of each.
        self.fills: dict[tuple[str, int], float] = {}
        self._next_id = 1
        self._pack = packer()
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._partial_frame = bytearray()
        self._partial_frame_bytes = 0
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._deadline_at = math.inf
        self._frame_bytes_max = wire.HANDSHAKE_BYTES_MAX
        self._unsent: list[bytes] = []
        # A permit for each request that the node allows in flight.
        self._room = Permits()
        self._window = SendWindow(wire.IN_FLIGHT_MAX)
        # Whether the socket takes no more for now. Requests are written all the same, because the window bounds what is ahead of them.
        self._is_clogged = False
        self._silence_timer: asyncio.TimerHandle | None = None
        self._silences = 0
        self._heard_at = lease_time()
        self.is_in_doubt = False
        """Whether there has been a long silence since the last `confirm`."""
        # Writes share one ping, because a node takes several in a row as a sign that it was silent.
        self._pong: asyncio.Future[None] | None = None
        self._pinging: asyncio.TimerHandle | None = None
        self._is_half_closed = False
        self._closed = asyncio.Event()

    @classmethod
    async def open(cls, address: str, hello: wire.Hello, tls: Tls | None, at: SocketAddress, within_s: float) -> Connection:
        """Says hello. Raises `Unreachable`, or the error of a node that rejects the client or that the client rejects."""
        connection = cls(address)
        until = time.monotonic() + within_s
        try:
            welcome = await within(connection._greet(at, tls, hello), within_s)
        except (OSError, ValueError, asyncio.TimeoutError) as error:
            connection.close()
            raise Unreachable(f"no connection to {address}: {str(error) or 'no answer'}") from error
        except BadFrame as error:
            connection.close()
            # A node tells a client that it is late without TLS. In place of a TLS handshake, that cannot be read.
            if time.monotonic() >= until:
                raise Unreachable(f"no connection to {address}: the handshake took too long") from error
            raise
        except Unauthenticated as error:
            connection.close()
            if tls or error.reason != "needs_tls":
                raise
            raise Unauthenticated(f"{error.message} (tls_dir of `connect`, or TRINE_TLS_DIR)", hint=error.hint) from error
        except BaseException:
            connection.close()
            raise
        connection._frame_bytes_max = welcome.limits.frame_bytes_max
        connection._room = Permits(welcome.limits.in_flight_max)
        connection._window = SendWindow(welcome.limits.in_flight_max)
        if may_work_when_idle():
            connection._ping_if_idle()
        return connection

    async def _greet(self, at: SocketAddress, tls: Tls | None, hello: wire.Hello) -> wire.Welcome:
        await self._connect(at, tls)
        self._send(pack(wire.HELLO, 0, 0, hello))
        return await self.welcome

    async def _dial(self, at: SocketAddress) -> socket.socket:
        opened = socket.socket(at.family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            opened.setblocking(False)
            await self._loop.sock_connect(opened, at.address)
        except BaseException:
            opened.close()
            raise
        self._socket = opened
        return opened

    async def _connect(self, at: SocketAddress, tls: Tls | None) -> None:
        if tls is None:
            await self._loop.create_connection(lambda: self, sock=await self._dial(at))
            return
        _, context, own = tls.latest()
        try:
            transport, _ = await self._loop.create_connection(lambda: self, sock=await self._dial(at), ssl=context, server_hostname=DOMAIN)
            judge(transport.get_extra_info("peercert"), own)
        except ssl.SSLCertVerificationError as error:
            raise Unauthenticated(f"{self.address}: {tls.explain(error)}") from error
        except ssl.SSLError as error:
            raise BadFrame(f"{self.address}: no TLS is spoken there, or another one: {error}") from error
        except Unauthenticated as error:
            self._write(pack(wire.GOODBYE, 0, 0, wire.Error(error.code, error.message)))
            self._flush()
            raise Unauthenticated(f"{self.address}: {error.message}") from error

    def offer(self, group: int) -> Offer | None:
        """The session that the welcome has offered in a group, unless that is too long ago."""
        return self._offers.get(group) if not self.lost and lease_time() < self._offers_until else None

    @property
    def is_usable(self) -> bool:
        """Whether it is neither lost nor stale."""
        return not self.lost and lease_time() < self._heard_at + STALE_S

    @property
    def is_quiet(self) -> bool:
        return lease_time() > self._heard_at + QUIET_S

    async def confirm(self, within_s: float) -> None:
        """Finds out whether the node still has this connection. If not, it is no longer usable."""
        if not self.is_usable:
            return
        if not (self.is_in_doubt or lease_time() >= self._heard_at + DOUBT_S):
            for _ in range(TURNS_TO_READ):
                await asyncio.sleep(0)
            return
        if self._pong is None:
            self._pong = self._loop.create_future()
            self._write(pack(wire.PING, CONFIRMING))
        pong = self._pong
        await asyncio.wait([pong], timeout=min(PONG_S, within_s))
        # On a new connection, enqueues could overtake those in flight. With these, `_check_silence` decides.
        if self._pending and not pong.done():
            await asyncio.wait([pong], timeout=within_s - PONG_S)
        if pong.done():
            self.is_in_doubt = False
        elif not self._pending:
            self._heard_at = -math.inf

    def _end_confirming(self) -> None:
        if self._pong:
            self._pong.set_result(None)
            self._pong = None

    def expect_renewals(self) -> None:
        """Keeps the first sends of each burst so few that a node reads a renewal behind them."""
        self._window.expect_renewals()

    async def request(
        self, header: tuple[int, ...], request: Request[A], within_s: float, late: Callable[[A], None] | None = None, send_by: float | None = None
    ) -> A:
        """Sends a request and returns its answer. Raises `Failure`.

        late: Gets the answer if the caller is cancelled meanwhile.
        send_by: The deadline of a send or a cache write, until which it waits for room in the window. Its time then counts from there on.
        """
        sent_at = time.monotonic()
        until = sent_at + within_s
        window = self._window
        frame = frame_of(self._pack, self._next_id, header, request)
        frame_bytes = len(frame)
        if frame_bytes > self._frame_bytes_max:
            self._pack = packer()  # it would keep its grown buffer
            raise Failure("not sent", TooLarge(f"{wire.COMMANDS[type(request)].name} has {frame_bytes} bytes, {self._frame_bytes_max} are allowed"))
        size_bytes = 0 if send_by is None else cost_of(request, frame_bytes)
        is_admitted = window.try_take(size_bytes, sent_at) if size_bytes else not window.held.tokens
        if not (is_admitted and self._room.try_acquire()):
            frame = b""  # Thousands may wait, and should not keep a copy of their payloads.
            await self._wait_for_room(request, size_bytes, send_by or until, is_admitted=is_admitted)
            sent_at = time.monotonic()
        answer: asyncio.Future[A] | None = None
        try:
            if self.lost:
                raise Failure("not sent", Unreachable(self.lost.message))
            if not frame:
                if send_by is not None:
                    remaining_ms = self._remaining_ms(send_by)
                    header, until = (remaining_ms, *header[1:]), time.monotonic() + remaining_ms / 1000 + GRACE_S
                frame = frame_of(self._pack, self._next_id, header, request)
            request_id, self._next_id = self._next_id, self._next_id + 1
            if self._pending or self._unsent or _IS_CORKED.get():
                self._write(frame)
            else:
                self._send(frame)
            answer = self._loop.create_future()
            self._pending[request_id] = _Pending(request, answer, late, until, size_bytes)
            self._silence_timer = self._silence_timer or self._loop.call_later(SILENCE_S, self._check_silence, context=Context())
            if until < self._deadline_at:
                self._set_timer(until)
            try:
                return await answer
            except asyncio.CancelledError:
                # The answer has arrived, and the caller was cancelled before it ran again. `_answer` has seen no cancellation, so without
                # this nobody would give back the jobs in that answer.
                if late and answer.done() and not answer.cancelled() and not answer.exception():
                    late(answer.result())
                raise
            finally:
                # A request that was given up is still to be answered: `late` may want to know, and the node to be told.
                if not answer.cancelled():
                    self._pending.pop(request_id, None)
        finally:
            self._room.release()
            # The node still has a request that was given up, so that keeps its part of the window until `_answer`.
            if size_bytes and not (answer and answer.cancelled()):
                window.note_answer(size_bytes, sent_at, time.monotonic())
                window.free(size_bytes)

    async def _wait_for_room(self, request: Request[Any], size_bytes: int, until: float, *, is_admitted: bool) -> None:
        """Takes a permit. Unless the request `is_admitted`, it first takes its part of the window, or lets the held ones go that it follows."""
        window, within_s = self._window, until - time.monotonic()
        if not is_admitted:
            admission = window.take(request, size_bytes, within_s) if size_bytes else window.held.follow(request, within_s)
            if not await admission:
                raise self._no_room()
        has_permit = False
        try:
            has_permit = await self._room.acquire(until - time.monotonic())
        finally:
            if size_bytes and not has_permit:
                window.free(size_bytes)
        if not has_permit:
            raise self._no_room()

    def _remaining_ms(self, send_by: float) -> int:
        """The time of a request that has waited. One without any is not written, which would only make its outcome unknown."""
        remaining_ms = int((send_by - time.monotonic()) * 1000)
        if remaining_ms <= 0:
            raise self._no_room()
        return min(remaining_ms, wire.DEADLINE_MS_MAX)

    def _no_room(self) -> Failure:
        return Failure("not sent", TooManyInFlight(f"the connection to {self.address} had no room for the request in time"))

    def tell(self, request: Request[Any]) -> None:
        """Sends a request whose answer nobody needs, unless the node does not read."""
        if not self._is_clogged:
            request_id, self._next_id = self._next_id, self._next_id + 1
            self._write(pack(wire.REQUEST, request_id, wire.COMMANDS[type(request)].code, (wire.RequestHeader(), request)))

    def _set_timer(self, at: float) -> None:
        if self._deadline_timer:
            self._deadline_timer.cancel()
        self._deadline_at = at
        self._deadline_timer = None if at == math.inf else self._loop.call_later(at - time.monotonic(), self._time_out, context=Context())

    def _time_out(self) -> None:
        now = time.monotonic()
        for pending in self._pending.values():
            if pending.until <= now and not pending.answer.done():
                error = DeadlineExceeded(f"{self.address} did not answer {type(pending.request).__name__} in its time")
                pending.answer.set_exception(Failure("cut off", error))
        self._set_timer(min((pending.until for pending in self._pending.values() if not pending.answer.done()), default=math.inf))

    def _write(self, frame: bytes) -> None:
        if not self._unsent:
            self._loop.call_soon(self._flush)
        self._unsent.append(frame)

    def _flush(self) -> None:
        frames, self._unsent = b"".join(self._unsent), []
        self._send(frames)

    def _send(self, frames: bytes) -> None:
        if self._transport and not self._transport.is_closing() and not self._is_half_closed:
            self._transport.write(frames)

    def _ping_if_idle(self) -> None:
        if not self.is_usable:
            return
        due_s = self._heard_at + PING_S - lease_time()
        if due_s <= 0:
            self._write(pack(wire.PING, 0))
        self._pinging = self._loop.call_later(due_s if due_s > 0 else PING_S, self._ping_if_idle)

    def _check_silence(self) -> None:
        """Pings a node that owes an answer, and then gives it up. It counts its own calls and not time: the loop may have been blocked."""
        self._silence_timer = None
        if self.lost or not (self._pending or self._is_clogged) or self._is_half_closed:
            self._silences = 0
            return
        self._silences += 1
        if self._silences > SILENCES_MAX:
            self.fall_silent()
            return
        if self._silences > 1:
            self._write(pack(wire.PING, 0))
        self._silence_timer = self._loop.call_later(SILENCE_S, self._check_silence)

    def fall_silent(self) -> None:
        # The silence of a stale connection says nothing about its node.
        blames_node = self.is_usable
        self._end("the node is silent")
        if blames_node and self.on_silence:
            self.on_silence(Unreachable(f"{self.address} is silent"))

    # The callbacks of asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # those of uvloop are no subclass
        if peer := transport.get_extra_info("peername"):
            self.resolved = peer[:2]
        OPEN.add(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._closed.set()
        self._end(str(error or "the node closed it"))

    def pause_writing(self) -> None:
        self._is_clogged = True

    def resume_writing(self) -> None:
        self._is_clogged = False

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.data_received(self._buffer[:nbytes].tobytes())

    def data_received(self, data: bytes) -> None:
        self._silences = 0
        # These bytes make up for no long silence: they may have waited in the socket since the start of a freeze.
        if (now := lease_time()) < self._heard_at + DOUBT_S:
            self._heard_at = now
        elif now < self._heard_at + STALE_S:
            self._heard_at, self.is_in_doubt = now, True
        if self._partial_frame:
            self._partial_frame += data
            if len(self._partial_frame) < self._partial_frame_bytes:
                return
            data, self._partial_frame, self._partial_frame_bytes = bytes(self._partial_frame), bytearray(), 0
        at, end = 0, len(data)
        while end - at >= HEAD.size and not self.lost:
            length, kind, request_id, code = HEAD.unpack_from(data, at)
            if not HEAD_BYTES <= length <= self._frame_bytes_max:
                self._end(f"a frame of {length} bytes")
                return
            frame_bytes = length + 4  # The length does not count itself.
            if end - at < frame_bytes:
                self._partial_frame_bytes = frame_bytes
                break
            body = data[at + HEAD.size : at + frame_bytes]
            at += frame_bytes
            try:
                if kind in (wire.RESPONSE, wire.ERROR):
                    self._answer(kind, request_id, body)
                else:
                    self._frame(kind, request_id, code, body)
            except Malformed as error:
                self._end(f"the node sent a malformed frame: {error}")
        if at < end:
            self._partial_frame += data[at:]

    def _frame(self, kind: int, request_id: int, code: int, body: bytes) -> None:
        if kind == wire.PUSH and self.on_push:
            self.on_push(code, body)
        elif kind == wire.PING:
            self._write(pack(wire.PONG, request_id))
            if not (may_work_when_idle() or self._pending or self.holds_fill):
                self.close()
        elif kind == wire.PONG and request_id == CONFIRMING:
            self._end_confirming()
        elif kind == wire.WELCOME and not self.welcome.done():
            self._welcomed(unpack(body))
        elif kind == wire.GOODBYE:
            error = error_of(wire.READERS[wire.Error](unpack(body)))
            if not self.welcome.done():
                self.welcome.set_exception(error)
            self._end(str(error))

    def _welcomed(self, raw: Any) -> None:
        welcome = wire.READERS[wire.Welcome](raw)
        offers, self.first_status = _read_extras(raw[len(welcome) :])
        self._offers = {offer.group: offer for offer in offers}
        self.welcome.set_result(welcome)

    def _answer(self, kind: int, request_id: int, body: bytes) -> None:
        pending = self._pending.get(request_id)
        if pending is None or (pending.answer.done() and not pending.answer.cancelled()):
            return
        answer = answer_of(pending.request, kind, body, self.address)
        if pending.answer.cancelled():
            del self._pending[request_id]
            if pending.size_bytes:
                self._window.free(pending.size_bytes)
            if pending.late and not isinstance(answer, TrineError):
                pending.late(answer)
            if self._is_half_closed and not self._pending:
                self._end("nothing is left to answer")
        elif isinstance(answer, TrineError):
            pending.answer.set_exception(Failure("answered", answer))
        else:
            pending.answer.set_result(answer)

    def _end(self, why: str) -> None:
        if self.lost:
            return
        self.lost = OutcomeUnknown(f"the connection to {self.address} is lost: {why}")
        if not self.welcome.done():
            self.welcome.set_exception(Unreachable(self.lost.message))
        for pending in self._pending.values():
            if not pending.answer.done():
                # It was sent: nobody knows what became of it.
                pending.answer.set_exception(Failure("cut off", copy(self.lost)))
        self._pending = {key: pending for key, pending in self._pending.items() if not pending.answer.cancelled()}
        self._end_confirming()
        self._window.end()
        self.ended.set()
        if self.sockets:
            self.sockets.close()
        self._set_timer(math.inf)
        if self.on_end:
            self.on_end()
        for timer in filter(None, (self._silence_timer, self._pinging)):
            timer.cancel()
        if self._transport:
            self._transport.close()

    def note_fill(self, key: str, token: int, lease_s: float) -> None:
        now = time.monotonic()
        self.fills = {lease: until for lease, until in self.fills.items() if now < until}
        self.fills[key, token] = now + lease_s

    @property
    def descriptor(self) -> int:
        """The number of the socket; -1 without one."""
        if not self._transport or self._closed.is_set():
            return -1
        own = self._transport.get_extra_info("socket")
        return int(own.fileno()) if own else -1

    @property
    def holds_fill(self) -> bool:
        """Whether a caller has a fill lease that would end with this connection."""
        return time.monotonic() < max(self.fills.values(), default=0.0)

    @property
    def is_idle(self) -> bool:
        """Whether no answer is still to come."""
        return not self._pending

    @property
    def is_abandoned(self) -> bool:
        """Whether nobody waits for the answers any more that are still to come."""
        return bool(self._pending) and all(pending.answer.cancelled() for pending in self._pending.values())

    async def drain(self, within_s: float) -> None:
        """Ends the connection, and first lets the node answer what it has. Closing our half ends the waits at once."""
        if self._transport and not self.lost and self._pending and within_s:
            has_halves = self._transport.can_write_eof()
            if not has_halves:  # asyncio closes TLS only as a whole; a goodbye says the same
                self._write(pack(wire.GOODBYE, 0, 0, wire.Error(ShuttingDown.code, "the client closes the connection")))
            self._flush()
            self._is_half_closed = True
            if has_halves:
                self._transport.write_eof()
            with suppress(asyncio.TimeoutError):
                await within(self.ended.wait(), within_s)
        self.close()
        if self._transport:
            try:
                await asyncio.wait_for(self._closed.wait(), CLOSE_S)
            except asyncio.TimeoutError:
                self._transport.abort()

    @property
    def is_unattended(self) -> bool:
        """Whether its event loop is not running."""
        return not self._loop.is_running()

    def hang_up(self) -> None:
        """As `close`, from any thread, while the event loop is not running."""
        assert self._socket
        # asyncio leaves the sockets of a closed loop open. uvloop closes them itself.
        if self._loop.is_closed() and isinstance(self._loop, asyncio.BaseEventLoop):
            self._socket.close()
            return
        # The loop may run again, and still watches the descriptor. So that stays open until then, or until the loop is collected.
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self.close)
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Ends the connection. Requests that were sent may still be executed."""
        self._end("the client closed it")
        if self.welcome.done() and not self.welcome.cancelled():
            self.welcome.exception()  # nobody else asks for it
