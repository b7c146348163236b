"""The fill lease: the right of one caller in the cluster to compute a missing value, while the others wait.

    with FillLease(...) as filling:
        found = await filling.claim()       # the value, or else the lease
        ...
        await filling.store(put, evictable)

`Cache.get_or_fill` and `@t.cached` use it. If the block ends without `store`, the lease goes to the next caller at once.

Their callers can compute the value themselves. So if the cluster cannot serve, `claim` gives neither a value nor the lease, and `store` stores
nothing. That is never stale.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from .. import wire
from .._client.client import Caller
from .._leases.scope import Scope
from ..errors import DeadlineExceeded, Forbidden, NotDone, StaleFill, TooLarge, TrineError, Unknown
from .batches import write_each
from .large import check_limit, in_parts, tidy
from .parts import BYTES_MAX
from .reads import whole
from .references import needs_parts

if TYPE_CHECKING:
    from typing_extensions import Self

LOG = logging.getLogger("trine.cache")
# An outage concerns every call, so one source of warnings gives only one in this time.
WARN_EVERY_S = 60.0


class Warnings:
    """Logs why the results of one function are not stored."""

    def __init__(self, function: str) -> None:
        self._function = function
        self._quiet_until = 0.0

    def not_stored(self, why: Exception) -> None:
        self.log(f"is returned and not stored: {why}")

    def log(self, what: str) -> None:
        level = logging.DEBUG
        if (now := time.monotonic()) >= self._quiet_until:
            level, self._quiet_until = logging.WARNING, now + WARN_EVERY_S
        LOG.log(level, "a result of %s %s", self._function, what)


OF_GET_OR_FILL = Warnings("get_or_fill")


class FillLease:
    """One caller's attempt to fill a key. Nothing renews the lease, so if an interruption skips `__exit__`, it just expires."""

    def __init__(self, caller: Caller, key: str, lease_ms: int, *, anywhere: bool = False, warnings: Warnings = OF_GET_OR_FILL) -> None:
        self._caller = caller
        self._key = key
        self._lease_ms = lease_ms
        self._anywhere = anywhere
        self._warnings = warnings
        self._scope = Scope()
        self._claimed_at = 0.0
        self.token = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._scope.abandon()

    def claim(self) -> Awaitable[wire.Got | None]:
        """Gets the value, or else the lease, or in an outage neither."""
        return self._scope.run(self._claim())

    async def _claim(self) -> wire.Got | None:
        lease_s = self._lease_ms / 1000
        ask = partial(self._caller.call, wire.GetOrFill(self._key, self._lease_ms), lease_s, self._late, self._anywhere)
        until = time.monotonic() + lease_s + self._caller.deadline_s
        while True:
            try:
                found, self.token = await self._caller.unless_down(ask, or_leaderless=True)
                if found:
                    found = await whole(self._caller, self._key, found, anywhere=self._anywhere)
                    if found.value is None:  # A large value has lost a part, so now there is something to fill.
                        continue
            except (NotDone, Unknown) as error:
                # A single request waits for a minute at most.
                if not isinstance(error, DeadlineExceeded) or time.monotonic() >= until:
                    self._warnings.not_stored(error)
                    return None
            else:
                if self.token:
                    self._claimed_at = time.monotonic()
                    self._scope.own(self._pass_on)
                return found

    async def store(self, put: wire.Put, evictable: bool, bytes_max: int = BYTES_MAX) -> None:
        """Does nothing without the lease. Only a refusal, such as `Forbidden`, or `Lost` is raised."""
        if not self.token:
            return
        try:
            check_limit(put.value, bytes_max)
            await self._caller.unless_down(partial(self._store, put, evictable), or_leaderless=True)
        except (NotDone, Unknown, TooLarge) as error:
            self._warnings.not_stored(error)
        else:
            self._scope.close()

    async def _store(self, put: wire.Put, evictable: bool) -> None:
        put = put._replace(fill=self.token)
        try:
            if needs_parts(put.value):
                await self._store_in_parts(put, evictable)
            else:
                await self._send(put, evictable)
                await tidy(self._caller, (put.key,))
        except StaleFill:
            # Usually somebody has written the key, which is no news. But a function that outlasts its lease may never be stored.
            took_s, lease_s = time.monotonic() - self._claimed_at, self._lease_ms / 1000
            if took_s >= lease_s:
                self._warnings.log(f"is not stored, because it took {took_s:.1f} s and its fill lease only {lease_s:g} s: pass a longer `lease`")

    async def _store_in_parts(self, put: wire.Put, evictable: bool) -> None:
        try:
            async with in_parts(self._caller, put, evictable=evictable) as reference:
                await self._send(reference, evictable)
        except Forbidden as error:
            # The lease proves the permission for the key itself, so only the size is in the way.
            raise TooLarge(error.message) from error

    async def _send(self, put: wire.Put, evictable: bool) -> None:
        if evictable:
            await write_each(self._caller, [put], evictable=True, anywhere=self._anywhere)
        else:
            await self._caller.call(put, anywhere=self._anywhere)

    def _late(self, filling: wire.Filling) -> None:
        """The caller was cancelled, and then the lease has arrived. The other callers would wait for it until it expires."""
        if filling.token:
            self._pass_on()

    def _pass_on(self) -> None:
        """Gives up the lease. Any write ends it, and deleting the key only if it is absent changes nothing."""

        async def write() -> None:
            with suppress(TrineError):
                await self._caller.call(wire.Delete(self._key, "Absent", through=True), anywhere=self._anywhere)

        self._caller.spawn(write())
