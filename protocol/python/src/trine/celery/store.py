"""Stores Celery's results, chords and postponed writes in the cache: in any size, on a majority, and never evictable. All is safe to
repeat.

A value above the size limit is stored in `trine._cache.parts`, without compression.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .. import wire
from .._cache.parts import Parts, keys_of, new_reference
from .._client.client import Caller
from .._leases.hold import ms
from ..cache import Cache
from ..errors import TrineError
from ..writes import condition


def write_request(key: str, value: bytes, ttl_s: float, only_if: Any) -> wire.WriteKeys:
    """Unlike a `Put`, this leaves no copy in a node's cache. It is atomic so that a refusal is the error of the whole request."""
    put = wire.Put(key, value, condition(only_if), min(ms(ttl_s), wire.TTL_MS_MAX), through=True)
    return wire.WriteKeys([{"Put": put}], atomic=True, evictable=False)


class Store:
    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.cache = Cache(caller)
        self.parts = Parts(caller)

    async def put(self, key: str, value: bytes, ttl_s: float, only_if: Any = "Anything") -> None:
        """ttl_s: 0 for no expiry."""
        reference = b""
        if len(value) > wire.VALUE_BYTES_MAX:
            reference = new_reference(key, value)
            await self.parts.write(reference, value, ms(ttl_s))
        try:
            await self.caller.call(write_request(key, reference or value, ttl_s, only_if), anywhere=True)
        except TrineError as error:
            await self.parts.undo(reference, error)
            raise

    async def get(self, key: str) -> bytes | None:
        return await self.parts.whole(await self.cache.get(key))

    async def get_many(self, keys: Sequence[str]) -> list[bytes | None]:
        found = await self.cache.get_many(keys)
        return [await self.parts.whole(found.get(key)) for key in keys]

    async def delete(self, key: str) -> None:
        await self.cache.delete_many([key, *keys_of(await self.cache.get(key))])
