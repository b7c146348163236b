"""Finds out when a chord is complete, although members may run twice. Everything here is safe to repeat.

| key | value |
| --- | --- |
| `state` | the number of members, a random name for this run, and the member that sends the callback |
| `member:ID` | the outcome of a member |
| `added:ID` | nothing: `add_to_chord` has added this member |
| `count` | finished members, less added ones |

A repeat can make `count` too high, but never too low. So it only says when the keys are worth listing, and the keys decide.
"""

from __future__ import annotations

import json
import secrets
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote

from ..errors import ConditionFailed
from .store import Store


class Complete(NamedTuple):
    run: str
    outcomes: list[bytes | None]


class Chord:
    def __init__(self, store: Store, prefix: str, group_id: str, ttl_s: float) -> None:
        self._store, self._cache, self._ttl_s = store, store.cache, ttl_s
        self._prefix = f"{prefix}{{{quote(str(group_id))}}}:"
        self._state, self._count = f"{self._prefix}state", f"{self._prefix}count"

    async def set_size(self, size: int) -> None:
        await self._cache.set(self._state, {"size": size, "run": secrets.token_hex(12), "sender": None}, ttl=self._ttl_s, through=True)

    async def add(self, member: str) -> None:
        with suppress(ConditionFailed):
            await self._store.put(f"{self._prefix}added:{quote(member)}", b"", self._ttl_s, "Absent")
            await self._cache.add(self._count, -1, ttl=self._ttl_s)

    async def finish(self, member: str, outcome: bytes, *, is_success: bool) -> Complete | None:
        """Stores a member's outcome. One member gets the complete chord, and gets it again if it runs again before `remove`."""
        with suppress(ConditionFailed):
            await self._store.put(f"{self._prefix}member:{quote(member)}", outcome, self._ttl_s, "Anything" if is_success else "Absent")
        count = await self._cache.add(self._count, ttl=self._ttl_s)
        stored = await self._cache.read(self._state)
        # Celery gives the size just before it sends the last member.
        if stored.value is None:
            return None
        state = json.loads(stored.value)
        if count < state["size"] or state["sender"] not in (None, member):
            return None
        # Members are listed first, because each has added its own before it has finished.
        members = await self._keys("member:")
        if len(members) < state["size"] + len(await self._keys("added:")):
            return None
        outcomes = await self._store.get_many(members)
        try:
            await self._cache.set(self._state, {**state, "sender": member}, ttl=self._ttl_s, only_if=stored.version, through=True)
        except ConditionFailed:
            # The write that came first may be this member's own, from an attempt whose answer was lost.
            return await self.finish(member, outcome, is_success=is_success) if await self._is_open_to(member) else None
        return Complete(state["run"], outcomes)

    async def _is_open_to(self, member: str) -> bool:
        stored = await self._cache.get(self._state)
        return stored is not None and json.loads(stored)["sender"] in (None, member)

    async def _keys(self, kind: str) -> list[str]:
        """Ids are quoted, so only the parts of a large value have a space after the prefix."""
        return [key async for key in self._cache.keys(self._prefix + kind) if " " not in key.removeprefix(self._prefix)]

    async def remove(self) -> None:
        await self._cache.delete_many([self._state])
        await self._cache.delete_prefix(self._prefix)
