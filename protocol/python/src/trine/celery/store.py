"""Values of any size in the cache, written through and never evictable. Everything here is safe to repeat.

A value above the size limit is stored in parts, and its own key then lists them. The parts are written first and have a random name, so a
reader never gets a mix of two values.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from typing import Any

from .. import wire
from ..cache import Cache
from ..client import Caller
from ..errors import NotDone, Refused
from ..hold import ms
from ..writes import condition

# No serializer's output begins like this.
IN_PARTS = b"\0trine-parts\0"


def _parts_of(stored: bytes | None) -> list[str]:
    return list(json.loads(stored.removeprefix(IN_PARTS))) if stored and stored.startswith(IN_PARTS) else []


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
        parts: list[str] = []
        try:
            if len(value) > wire.VALUE_BYTES_MAX:
                name = secrets.token_hex(8)
                for start in range(0, len(value), wire.VALUE_BYTES_MAX):
                    parts.append(f"{key} part {name} {len(parts)}")
                    await self.put(parts[-1], value[start : start + wire.VALUE_BYTES_MAX], ttl_s)
                value = IN_PARTS + json.dumps(parts).encode()
            await self.caller.call(write_request(key, value, ttl_s, only_if), anywhere=True)
        except (Refused, NotDone):
            await self.cache.delete_many(parts)
            raise

    async def whole(self, stored: bytes | None) -> bytes | None:
        """The value for what a key holds."""
        keys = _parts_of(stored)
        if not keys:
            return stored
        parts = [part for key in keys if (part := await self.cache.get(key))]
        return b"".join(parts) if len(parts) == len(keys) else None

    async def get(self, key: str) -> bytes | None:
        return await self.whole(await self.cache.get(key))

    async def get_many(self, keys: Sequence[str]) -> list[bytes | None]:
        found = await self.cache.get_many(keys)
        return [await self.whole(found.get(key)) for key in keys]

    async def delete_parts(self, stored: bytes | None) -> None:
        await self.cache.delete_many(_parts_of(stored))

    async def delete(self, key: str) -> None:
        await self.cache.delete_many([key, *_parts_of(await self.cache.get(key))])
