"""Host names: finds their addresses, and connects to the first address whose node answers.

A lookup blocks, so it gets a thread that nobody joins. asyncio would use its default pool, which the program may have filled, and whose threads
Python joins at exit even if a fork in C, such as uWSGI's, has left them behind.

A lookup outlives the attempt that began it. So it can take all of a call's deadline, while the call goes on trying other endpoints.
"""

from __future__ import annotations

import _thread
import asyncio
import socket
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from .._runtime.background import LOOKUPS, detached
from .._runtime.green import patched
from ..errors import Refused, TrineError, Unreachable
from .connection import Connection, SocketAddress, host_and_port

# How long to wait for an address or a lookup before trying the next best one as well.
HEAD_START_S = 0.25

Opening = Callable[[SocketAddress, float], Coroutine[Any, Any, Connection]]


class Host:
    """What is known of one `HOST:PORT`."""

    def __init__(self, address: str) -> None:
        self._host, self._port = host_and_port(address)
        self.addresses = _numeric(self._host, self._port)
        """The one that has answered last comes first, so that all connections to a name lead to the same node."""
        self._is_name = not self.addresses
        self._lookup: asyncio.Future[None] | None = None
        self.why_unknown = "the lookup of the name has got no answer"

    def look_up(self) -> asyncio.Future[None] | None:
        """Begins a lookup unless one is running. The future is done when `addresses` is up to date."""
        if self._is_name and self._lookup is None:
            loop = asyncio.get_running_loop()
            green = patched()
            start = green.original("_thread", "start_new_thread") if green else _thread.start_new_thread
            getaddrinfo = green.original("socket", "getaddrinfo") if green else socket.getaddrinfo
            self._lookup = loop.create_future()
            LOOKUPS.add(self)
            try:
                start(self._resolve, (loop, getaddrinfo))
            except RuntimeError:  # In an exit handler, Python 3.12 starts no thread.
                self._resolve(loop, getaddrinfo)
        return self._lookup

    def _resolve(self, loop: asyncio.AbstractEventLoop, getaddrinfo: Callable[..., Any]) -> None:
        found: list[SocketAddress] | Exception
        try:
            records = getaddrinfo(self._host, self._port, 0, socket.SOCK_STREAM)
            found = list(dict.fromkeys(SocketAddress(family, address) for family, *_, address in records))
        except Exception as error:  # noqa: BLE001 - the caller gets its text
            found = error
        LOOKUPS.discard(self)
        with suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(self._note, found)

    def _note(self, found: list[SocketAddress] | Exception) -> None:
        if isinstance(found, list):
            in_use = self.addresses[:1]
            self.addresses = sorted(found, key=lambda address: address not in in_use)  # The address in use stays first.
        else:
            self.why_unknown = str(found)
            # The known addresses outlast a name server that is down, but not the removal of the name.
            if isinstance(found, socket.gaierror) and found.errno != socket.EAI_AGAIN:
                self.addresses = []
        assert self._lookup
        self._lookup.set_result(None)
        self._lookup = None


def _numeric(host: str, port: int) -> list[SocketAddress]:
    """The address of a host that is given as an IP address; empty for a name."""
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError, ValueError):
            socket.inet_pton(family, host)
            return [SocketAddress(family, (host, port))]
    return []


class Names:
    """The hosts of one client."""

    def __init__(self, endpoints: list[str]) -> None:
        self._hosts = {address: Host(address) for address in endpoints}

    async def connect(self, address: str, opening: Opening, within_s: float) -> Connection:
        """Looks the name up again each time, because nodes move."""
        until = time.monotonic() + within_s
        host = self._hosts[address] = self._hosts.get(address) or Host(address)
        if lookup := host.look_up():
            await asyncio.wait([lookup], timeout=min(HEAD_START_S, within_s / 2))
            if not (lookup.done() or host.addresses):
                # The waits for a slow name server must not add up over the endpoints.
                for other in self._hosts.values():
                    if not other.addresses:
                        other.look_up()
                await asyncio.wait([lookup], timeout=until - time.monotonic())
        if not host.addresses:
            raise Unreachable(f"no connection to {address}: {host.why_unknown}")
        winner, connection = await _race(list(host.addresses), opening, until)
        host.addresses.sort(key=lambda other: other != winner)
        return connection

    def others(self, address: str) -> list[str]:
        """The addresses of a name besides the one in use. Those of another family are left out, since they lead to the same machines."""
        known = self._hosts[address].addresses
        return [str(other) for other in known[1:] if other.family == known[0].family]


async def _race(untried: list[SocketAddress], opening: Opening, until: float) -> tuple[SocketAddress, Connection]:
    """Connects to the addresses with staggered starts, and returns the first whose node welcomes the client.

    A TCP connection alone would prove too little: the kernel accepts it for a frozen node too.
    """
    head_start_s = min(HEAD_START_S, (until - time.monotonic()) / len(untried))
    attempts: dict[asyncio.Task[Connection], SocketAddress] = {}
    errors: list[TrineError] = []
    try:
        while untried or attempts:
            if untried:
                address = untried.pop(0)
                attempts[detached(opening(address, until - time.monotonic()))] = address
            await asyncio.wait(attempts, timeout=head_start_s if untried else None, return_when=asyncio.FIRST_COMPLETED)
            for ended in [attempt for attempt in attempts if attempt.done()]:
                try:
                    return attempts.pop(ended), ended.result()
                except TrineError as error:
                    errors.append(error)
    finally:
        for attempt in attempts:
            attempt.cancel()
            attempt.add_done_callback(_discard)
    raise next((error for error in errors if isinstance(error, Refused)), errors[0])


def _discard(attempt: asyncio.Task[Connection]) -> None:
    """Closes the connection of an attempt that has lost the race, but had succeeded before its cancellation."""
    if not attempt.cancelled() and not attempt.exception():
        attempt.result().close()
