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
from ..errors import DeadlineExceeded, NotDone, StaleFill, TooLarge, TrineError, Unknown
from .batches import write_each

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

    async def store(self, put: wire.Put, evictable: bool) -> None:
        """Does nothing without the lease. Only a refusal, such as `Forbidden`, or `Lost` is raised."""
        if not self.token:
            return
        try:
            await self._caller.unless_down(partial(self._store, put, evictable), or_leaderless=True)
        except (NotDone, Unknown, TooLarge) as error:
            self._warnings.not_stored(error)
        else:
            self._scope.close()

    async def _store(self, put: wire.Put, evictable: bool) -> None:
        if len(put.value) > wire.VALUE_BYTES_MAX:
            raise TooLarge(f"the value has {len(put.value)} bytes, {wire.VALUE_BYTES_MAX} are allowed")
        put = put._replace(fill=self.token)
        try:
            if evictable:
                await write_each(self._caller, [put], evictable=True, anywhere=self._anywhere)
            else:
                await self._caller.call(put, anywhere=self._anywhere)
        except StaleFill:
            # Usually somebody has written the key, which is no news. But a function that outlasts its lease may never be stored.
            took_s, lease_s = time.monotonic() - self._claimed_at, self._lease_ms / 1000
            if took_s >= lease_s:
                self._warnings.log(f"is not stored, because it took {took_s:.1f} s and its fill lease only {lease_s:g} s: pass a longer `lease`")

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
