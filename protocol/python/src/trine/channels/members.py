"""Which named channels are in which group. No process owns such a channel, so each membership is a key in the cache.

Most groups have no named channel, and a broadcast should not need a request to learn that. So a process lists all memberships once, and
remembers the groups that have any. Each `add` also rewrites one further key, the *stamp*, which is read through the client-side cache. A
listing is used only while the stamp is what it was before that listing, so no broadcast misses a member that was added before it began.
"""

from __future__ import annotations

import secrets
from functools import cache
from typing import NamedTuple

from .. import wire
from .._reporting.permissions import permitted
from .._runtime.clock import lease_time
from ..app import Trine
from ..cache import repeated
from ..errors import Forbidden
from ..placement import Ring

# A listing is used for this long at most. That lets the stamp expire, and finds the member of a process that has died in the middle of `add`.
LISTING_S = 5.0

_ring = cache(Ring)


class _Listing(NamedTuple):
    stamp: bytes | None
    until: float
    # The groups that had members; None if the memberships were too many for one answer.
    groups: frozenset[str] | None


class Members:
    def __init__(self, t: Trine, topic: str, expiry_s: float) -> None:
        self._t = t
        self._expiry_s = expiry_s
        # The tag `{members}` puts these keys into one Raft group, so one request lists them.
        self._prefix = f"{topic}.{{members}}/"
        # It is outside that prefix, so that `flush` leaves it. See `add` for why it must not vanish early.
        self._stamp_key = f"{topic}.{{members}}.stamp"
        self._listing = _Listing(None, 0.0, None)
        # Without that permission, each broadcast lists its group. None until the first one has asked.
        self._may_copy_stamp: bool | None = None

    async def add(self, group: str, channel: str) -> None:
        await self._set(self._key(group, channel), b"", self._expiry_s)
        # A process may have listed the groups while there was no stamp. If this one expired during the use of that listing, the process
        # would see no change.
        await self._set(self._stamp_key, secrets.token_bytes(16), max(self._expiry_s, 2 * LISTING_S))

    async def discard(self, group: str, channel: str) -> None:
        await repeated(lambda: self._t.cache.delete_many([self._key(group, channel)]), self._t.caller.deadline_s)

    async def flush(self) -> None:
        await self._t.cache.delete_prefix(self._prefix)

    async def of(self, group: str) -> list[str]:
        """The named channels of a group."""
        start = self._key(group, "")
        keys, more = list[str](), await self._may_have_any(group)
        while more:
            page, more = await self._list(start, keys[-1] if keys else "")
            keys += page
        return [key.removeprefix(start) for key in keys]

    async def _may_have_any(self, group: str) -> bool:
        if self._may_copy_stamp is None:
            self._may_copy_stamp = bool(await permitted(self._t.caller, "cache:read,copy", [self._stamp_key]))
        if not self._may_copy_stamp:
            return True
        try:
            groups = (await self._current_listing()).groups
        except Forbidden:  # The access file has changed.
            self._may_copy_stamp = False
            return True
        return groups is None or group in groups

    async def _current_listing(self) -> _Listing:
        reader, key = self._t.near.reader, self._stamp_key
        # The listing's time counts from before the stamp is read, and is checked after that.
        begun = lease_time()
        stamp = reader.hit(key) or await reader.fetch(key)
        if stamp.value != self._listing.stamp or lease_time() >= self._listing.until:
            keys, more = await self._list(self._prefix, "")
            groups = frozenset(key.removeprefix(self._prefix).partition("/")[0] for key in keys)
            self._listing = _Listing(stamp.value, begun + LISTING_S, None if more else groups)
        return self._listing

    async def _list(self, start: str, after: str) -> wire.Keys:
        raft_group = _ring(await self._t.caller.groups()).group("key", self._prefix)
        return await self._t.call(wire.ListKeys(raft_group, start, after))

    async def _set(self, key: str, value: bytes, ttl_s: float) -> None:
        await repeated(lambda: self._t.cache.set(key, value, ttl=ttl_s), self._t.caller.deadline_s)

    def _key(self, group: str, channel: str) -> str:
        return f"{self._prefix}{group}/{channel}"
