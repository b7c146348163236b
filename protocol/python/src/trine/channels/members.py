"""Which named channels are in which group. No process owns such a channel, so each membership is a key in the cache.

Each broadcast needs a listing of its group. Those that begin together share one, which is requested after all of them have begun. So no
broadcast misses a member that was added before it.
"""

from __future__ import annotations

import asyncio
from functools import cache

from .. import wire
from ..app import Trine
from ..cache import repeated
from ..placement import Ring
from .together import together

# A request costs about as much as this many further keys in an answer.
KEYS_PER_REQUEST = 50

_ring = cache(Ring)


class Members:
    def __init__(self, t: Trine, topic: str, expiry_s: float) -> None:
        self._t = t
        self._expiry_s = expiry_s
        # The tag `{members}` puts these keys into one Raft group, so one request lists them.
        self._prefix = f"{topic}.{{members}}/"
        # The newest listing, and its groups until it begins.
        self._listing: asyncio.Task[dict[str, list[str]]] | None = None
        self._wanted: set[str] = set()
        # How many keys the last answer about all groups had.
        self._last_count = 0

    async def add(self, group: str, channel: str) -> None:
        key = self._key(group, channel)
        await repeated(lambda: self._t.cache.set(key, b"", ttl=self._expiry_s), self._t.caller.deadline_s)

    async def discard(self, group: str, channel: str) -> None:
        await repeated(lambda: self._t.cache.delete_many([self._key(group, channel)]), self._t.caller.deadline_s)

    async def flush(self) -> None:
        await self._t.cache.delete_prefix(self._prefix)

    async def of(self, group: str) -> list[str]:
        """The named channels of a group."""
        if not (self._listing and self._wanted):
            self._listing = asyncio.create_task(self._list_wanted())
        self._wanted.add(group)
        return (await asyncio.shield(self._listing)).get(group, [])

    async def _list_wanted(self) -> dict[str, list[str]]:
        groups, self._wanted = self._wanted, set()
        members: dict[str, list[str]] = {}
        for key in await self._keys_covering(groups):
            group, _, channel = key.removeprefix(self._prefix).partition("/")
            members.setdefault(group, []).append(channel)
        return members

    async def _keys_covering(self, groups: set[str]) -> list[str]:
        """The keys of these groups, and maybe of others. Most sites have few named members, so one request for all of them is cheapest."""
        if len(groups) > 1 and self._last_count < len(groups) * KEYS_PER_REQUEST:
            keys, more = await self._page(self._prefix, "")
            self._last_count = len(keys)
            if not more:
                return list(keys)
        listings = await together(*map(self._keys_of, groups))
        return [key for keys in listings for key in keys]

    async def _keys_of(self, group: str) -> list[str]:
        keys, more = list[str](), True
        while more:
            page, more = await self._page(self._key(group, ""), keys[-1] if keys else "")
            keys += page
        return keys

    async def _page(self, start: str, after: str) -> wire.Keys:
        raft_group = _ring(await self._t.caller.groups()).group("key", self._prefix)
        return await self._t.call(wire.ListKeys(raft_group, start, after))

    def _key(self, group: str, channel: str) -> str:
        return f"{self._prefix}{group}/{channel}"
