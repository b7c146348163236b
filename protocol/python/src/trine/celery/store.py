"""Stores Celery's results, chords and postponed writes in the cache: in any size, on a majority, and never evictable. All is safe to
repeat.

A value above the size limit is stored in parts, like one of `Cache`, without compression.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .. import wire
from .._cache.large import in_parts, look_for_parts, tidy
from .._cache.references import needs_parts
from .._client.client import Caller
from .._leases.hold import ms
from ..cache import Cache
from ..writes import condition


def write_request(key: str, value: bytes, ttl_s: float, only_if: Any) -> wire.WriteKeys:
    """Unlike a `Put`, this leaves no copy in a node's cache. It is atomic so that a refusal is the error of the whole request."""
    put = wire.Put(key, value, condition(only_if), min(ms(ttl_s), wire.TTL_MS_MAX), through=True)
    return wire.WriteKeys([{"Put": put}], atomic=True, evictable=False)


class Store:
    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.cache = Cache(caller)

    async def put(self, key: str, value: bytes, ttl_s: float, only_if: Any = "Anything") -> None:
        """ttl_s: 0 for no expiry."""
        if not needs_parts(value):
            await self.caller.call(write_request(key, value, ttl_s, only_if), anywhere=True)
            await tidy(self.caller, (key,))
            return
        put = wire.Put(key, value, ttl_ms=min(ms(ttl_s), wire.TTL_MS_MAX))
        async with in_parts(self.caller, put, needs_index=False) as reference:
            await self.caller.call(write_request(key, reference.value, ttl_s, only_if), anywhere=True)

    async def get(self, key: str) -> bytes | None:
        return await self.cache.get(key)

    async def get_many(self, keys: Sequence[str]) -> list[bytes | None]:
        found = await self.cache.get_many(keys)
        return [found.get(key) for key in keys]

    async def delete(self, key: str) -> None:
        await look_for_parts(self.caller, key)
        await self.cache.delete_many([key])
