"""The connection of the client-side cache. If it is lost, so are its copies.

A `Link` fetches copies, renews their leases, and confirms the node's notices that a key is being written. It also reports which copies are
read, so that the node does not evict them as unused. `Linker` opens the link, and replaces it when its node fails.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import suppress

from .. import wire
from .._client.call import is_of_endpoint, may_be_of_another_node
from .._client.codec import unpack
from .._client.connection import Connection, Failure
from .._client.routes import Backoff, Endpoint, Routes
from .._runtime.background import detached
from .._runtime.clock import lease_time
from ..errors import Forbidden, TrineError, Unreachable
from .cache import Lease, NearCache

# A lease survives the loss of one renewal.
RENEW_S = wire.COPY_LEASE_MS / 3000
# The node notes each refusal, so the client remembers this many keys that it may not copy.
FORBIDDEN_MAX = 4096


class Link:
    """A connection and its copies."""

    def __init__(self, routes: Routes, endpoint: Endpoint, connection: Connection, bytes_max: int) -> None:
        self._routes = routes
        self.endpoint = endpoint
        self.connection = connection
        self.cache = NearCache(bytes_max)
        # The node knows the holder of these copies by this number, which is never 0.
        self._holder_id = secrets.randbits(64) | 1
        self._forbidden: set[str] = set()
        self._keeping = detached(self._keep())
        connection.on_push, connection.on_end = self._pushed, self._ended

    async def fetch(self, key: str, within_s: float) -> wire.Got | None:
        """Requests a value to keep. None if there is no usable answer."""
        if key in self._forbidden:
            return None
        fetch, answer = self.cache.ask(key), None
        try:
            answer = await self.connection.request(wire.RequestHeader(), wire.GetCopy(key, self._holder_id), within_s)
        except Failure as failure:
            if may_be_of_another_node(failure):
                await self._routes.check_others(self.endpoint, within_s / 2)
            if is_of_endpoint(failure):
                self.endpoint.avoid()
            elif isinstance(failure.error, Forbidden):
                if len(self._forbidden) >= FORBIDDEN_MAX:
                    self._forbidden.clear()
                self._forbidden.add(key)
        finally:
            self.cache.finish(fetch, answer)
        return answer.got if answer else None

    def _pushed(self, code: int, body: bytes) -> None:
        if code == wire.COPIES_GONE:
            notice: wire.CopiesGone = wire.READERS[wire.CopiesGone](unpack(body))
            self.cache.gone(notice)
            # If this is lost, the writer waits until the lease expires.
            self.connection.tell(wire.DropCopies(notice.group, self._holder_id, notice.notice))

    def _ended(self) -> None:
        self.cache.clear()
        self._keeping.cancel()

    async def _keep(self) -> None:
        while not self.connection.lost:
            renewals = [self._renew(group, lease) for group, lease in self.cache.to_renew()]
            # Without keys to report, an empty report still carries the number of reads.
            keys_by_group = self.cache.to_report() or {0: []}
            reports = [self._report(group, keys) for group, keys in keys_by_group.items()]
            await asyncio.gather(asyncio.sleep(RENEW_S), *renewals, *reports)

    async def _report(self, group: int, keys: list[str]) -> None:
        reads = self.cache.take_reads()
        if keys or any(reads):
            with suppress(Failure):  # The next report names the keys that are still being read.
                await self.connection.request(wire.RequestHeader(), wire.ReportCopies(group, self._holder_id, keys, *reads), RENEW_S)

    async def close(self) -> None:
        if any(reads := self.cache.take_reads()) and not self.connection.lost:
            self.connection.tell(wire.ReportCopies(0, self._holder_id, [], *reads))
        await self.connection.drain(0)

    async def _renew(self, group: int, lease: Lease) -> None:
        sent = lease_time()
        try:
            answer = await self.connection.request(wire.RequestHeader(), wire.KeepCopies(group, self._holder_id, lease.number), RENEW_S)
        except Failure:
            return  # The lease expires by itself.
        self.cache.renewed(group, lease, sent, answer.lease)


class Linker:
    """Opens the link on demand. After a failed attempt, reads do not wait for the next one."""

    def __init__(self, routes: Routes, deadline_s: float, bytes_max: int) -> None:
        self._routes = routes
        self._deadline_s = deadline_s
        self._bytes_max = bytes_max
        self._link: Link | None = None
        self._opening: asyncio.Task[None] | None = None
        self._retry_at = 0.0
        self._backoff = Backoff()

    async def link(self) -> Link | None:
        # A move costs all copies, so the link leaves only a node that has failed, and only for one that has not.
        if self._link:
            must_move = self._link.endpoint.is_avoided and not self._best().is_avoided
            if self._link.connection.is_usable and not must_move:
                return self._link
            self._link.connection.close()
        self._link = None
        is_opening = self._opening is not None and not self._opening.done()
        if self._bytes_max and not is_opening and time.monotonic() >= self._retry_at:
            self._opening = detached(self._attempt())
        if self._opening and not self._retry_at:
            await asyncio.wait([self._opening])
        return self._link

    def _best(self) -> Endpoint:
        """Copies are as good from any node."""
        return self._routes.serving(self._routes.configured[0])

    async def _open(self) -> Link:
        # An ordinary read follows a failure, and needs some of the deadline.
        endpoint = self._best()
        until = time.monotonic() + self._deadline_s / 2
        await endpoint.connection(self._deadline_s / 2)  # notes a node that is gone, or back
        try:
            return Link(self._routes, endpoint, await self._routes.open(endpoint.address, until - time.monotonic()), self._bytes_max)
        except Unreachable as error:
            self._routes.fell_silent(endpoint, error)
            raise

    async def _attempt(self) -> None:
        try:
            self._link = await self._open()
        except TrineError:
            self._retry_at = time.monotonic() + self._backoff.next()
        else:
            self._retry_at, self._backoff = 0.0, Backoff()

    def drop_copies(self) -> None:
        if self._link:
            self._link.cache.clear()

    async def close(self) -> None:
        if self._opening:
            self._opening.cancel()
            await asyncio.wait([self._opening])
        if self._link:
            await self._link.close()
