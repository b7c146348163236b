"""The client-side cache: values in the memory of this process, which are read without a request and are never stale.

A write of the key on any node waits until this process has dropped its copy, or until the lease of its copies has expired. So a process
that is suspended, or blocks its event loop, delays a writer by up to one lease, and does not use its copies afterwards.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from .. import wire
from .._cache.reads import read_each, whole
from .._cache.references import keys_of
from .cache import NOTHING
from .misses import Misses

if TYPE_CHECKING:
    from .._client.client import Caller

# A hit awaits nothing. After this many the event loop gets a turn, so that a loop of reads does not hold up notices and renewals.
HITS_PER_TURN = 256
# The part of the deadline for getting a copy. The rest is for an ordinary read at another node.
FETCH_SHARE = 2 / 3


class NearStats(NamedTuple):
    """The savings and the costs of the client-side cache.

    hits: Reads from the memory of this process.
    misses: Reads that needed a node.
    copies: Number of copies.
    bytes: Their size.
    """

    hits: int
    misses: int
    copies: int
    bytes: int


class Reader:
    """Reads for `Near`, and for the parts of the package that run in the caller's thread."""

    def __init__(self, caller: Caller) -> None:
        self._caller, self.cache = caller, NOTHING
        self.hits = self.misses = 0
        self._recent_misses = Misses()

    def hit(self, key: str) -> wire.Got | None:
        """The valid copy of a key. Any thread may ask."""
        got = self.cache.read(key)
        if got is not None:
            self.hits += 1
        return got

    async def fetch(self, key: str) -> wire.Got:
        got = await self._fetch_stored(key)
        return await self._whole(key, got) if keys_of(got.value) else got

    async def fetch_many(self, keys: Sequence[str]) -> dict[str, wire.Got]:
        """Reads distinct keys that `hit` has not found, and keeps copies of those that are read often."""
        found = await self._fetch_many_stored(keys)
        return {key: await self._whole(key, got) if keys_of(got.value) else got for key, got in found.items()}

    async def _whole(self, key: str, reference: wire.Got) -> wire.Got:
        # Only the event loop of a cache may change it, and another loop's read may replace `self.cache` at any time.
        link = await self._caller.link()
        got = await whole(self._caller, key, reference, anywhere=not self._caller.has_several_endpoints)
        if link:
            link.cache.complete(key, reference, got)
        return got

    async def _fetch_stored(self, key: str) -> wire.Got:
        self.misses += 1
        begun = time.monotonic()
        if got := await self._copy(key, begun):
            return got
        # An ordinary read recovers from whatever went wrong, or reports it. It must not depend on the node that has just failed.
        spent_s = time.monotonic() - begun
        return await self._caller.call(wire.Get(key), -spent_s, anywhere=not self._caller.has_several_endpoints)

    async def _fetch_many_stored(self, keys: Sequence[str]) -> dict[str, wire.Got]:
        self.misses += len(keys)
        begun = time.monotonic()
        due = self._recent_misses.note(keys)
        if not due:
            return await self._read_many(keys, begun)
        others = [key for key in keys if key not in due]
        copying = asyncio.gather(*(self._copy(key, begun) for key in due))
        found, copies = await asyncio.gather(self._read_many(others, begun), copying)
        found.update((key, got) for key, got in zip(due, copies) if got)
        return found | await self._read_many([key for key in due if key not in found], begun)

    async def _read_many(self, keys: Sequence[str], begun: float) -> dict[str, wire.Got]:
        return dict(zip(keys, await read_each(self._caller, keys, spent_s=time.monotonic() - begun)))

    async def _copy(self, key: str, begun: float) -> wire.Got | None:
        """Requests a value to keep. None if there is no usable answer."""
        link = await self._caller.link()
        if link is None:
            return None
        self.cache = link.cache
        within_s = (begun + self._caller.deadline_s - time.monotonic()) * FETCH_SHARE
        return await link.fetch(key, within_s)


class Near:
    """Reads the cache from copies in this process. A read sees every write that was answered before it began.

    `t.near` and `@t.cached` keep working when a node dies. Both need the `cache:copy` permission to keep values in the process; without it,
    every read goes to a node.
    """

    def __init__(self, caller: Caller) -> None:
        self.reader = Reader(caller)

    async def get(self, key: str) -> bytes | None:
        """The value, or None. The absence of a key is kept like a value."""
        got = self.reader.hit(key)
        if got is None:
            return (await self.reader.fetch(key)).value
        if not self.reader.hits % HITS_PER_TURN:
            await asyncio.sleep(0)
        return got.value

    async def read(self, key: str) -> wire.Got:
        """The value with its version and content type."""
        got = self.reader.hit(key)
        if got is None:
            return await self.reader.fetch(key)
        if not self.reader.hits % HITS_PER_TURN:
            await asyncio.sleep(0)
        return got

    @property
    def stats(self) -> NearStats:
        """Hits, misses, and the number and size of the copies."""
        return NearStats(self.reader.hits, self.reader.misses, len(self.reader.cache.copies), self.reader.cache.bytes)
