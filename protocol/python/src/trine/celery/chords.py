"""Finds out when a Celery chord is complete, and which process sends its callback, although members may run twice.

A chord is a group of tasks, its *members*, with a callback that runs after all of them. Its state is in these cache keys, and everything
here is safe to repeat.

| key | value |
| --- | --- |
| the state | the number of members, a random name for this run, who sends the callback, the ids of its sends, and whether it has failed; `DONE` for a while after the end |
| `callback` | the callback, if a member has finished before the number of members was stored |
| `member:ID` | the outcome of a member |
| `added:ID` | nothing: `add_to_chord` has added this member |
| `count` | finished members, less added ones |

A repeat can make `count` too high, but never too low. So it only says when the keys are worth listing, and the keys decide.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from .. import wire
from ..errors import ConditionFailed
from ..jobs.sending import together
from .send_ids import SendId
from .store import Store

DONE = b"done"
# A member that runs again within this time after the end leaves nothing behind.
DONE_S = 86_400
# Stands for the sender of the callback, in place of a member's id, if a postponed write of the size completes the chord.
LATE_SIZE = "the postponed size"


class Complete(NamedTuple):
    """A chord whose members have all finished. `run` tells it from other runs under the same id."""

    run: str
    outcomes: list[bytes | None]
    has_failed_before: bool


class Chord:
    def __init__(self, store: Store, prefix: str, group_id: str, ttl_s: float) -> None:
        self._store = store
        self._cache = store.cache
        self._ttl_s = ttl_s
        self._state = f"{prefix}{{{quote(str(group_id))}}}"
        self._prefix = f"{self._state}:"
        self._count = f"{self._prefix}count"
        self._callback = f"{self._prefix}callback"

    async def begin(self) -> None:
        """Deletes what a finished or failed run has left, because a program may run a chord again under the same id."""
        stored = await self._cache.get(self._state)
        if stored and (stored == DONE or json.loads(stored)["failed"]):
            await self._cache.delete_prefix(self._prefix)
            await self._cache.delete_many([self._state])

    async def set_size(self, size: int, only_if: str = "Anything") -> None:
        state = {"size": size, "run": secrets.token_hex(12), "sender": None, "failed": False, "send_ids": {}}
        await self._store.put(self._state, json.dumps(state).encode(), self._ttl_s, only_if)

    async def set_size_late(self, size: int) -> tuple[Complete, bytes] | None:
        """Returns the chord and its callback if all members have finished meanwhile."""
        with suppress(ConditionFailed):
            await self.set_size(size, "Absent")
        callback = await self._store.get(self._callback)
        complete = await self._claim(LATE_SIZE, size, await self._cache.read(self._state)) if callback else None
        return (complete, callback) if complete and callback else None

    async def add(self, member: str) -> None:
        with suppress(ConditionFailed):
            await self._store.put(f"{self._prefix}added:{quote(member)}", b"", self._ttl_s, "Absent")
            await self._cache.add(self._count, -1, ttl=self._ttl_s)

    async def finish(self, member: str, outcome: bytes, callback: Callable[[], bytes], *, is_success: bool) -> Complete | None:
        """Stores a member's outcome. One member gets the complete chord, and gets it again if it runs again before `remove`."""
        with suppress(ConditionFailed):
            await self._store.put(f"{self._prefix}member:{quote(member)}", outcome, self._ttl_s, "Anything" if is_success else "Absent")
        count = await self._cache.add(self._count, ttl=self._ttl_s)
        stored = await self._cache.read(self._state)
        # Celery gives the size just before it sends the last member, but that write may be postponed. So a member stores the callback and
        # then reads the size again, while `set_size_late` stores the size and then reads the callback. At least one of them sees both.
        if stored.value is None:
            if await self._cache.get(self._callback) is None:
                await self._store.put(self._callback, callback(), self._ttl_s)
            stored = await self._cache.read(self._state)
        return await self._claim(member, count, stored)

    async def _claim(self, member: str, count: int, stored: wire.Got) -> Complete | None:
        """Returns the outcomes if all members have finished and this one is to send the callback.

        The last two members may both find the chord complete. Each tries to write itself into the state as `sender`, and only one succeeds.
        """
        if stored.value == DONE:
            await self._cache.delete_prefix(self._prefix)
        if stored.value is None or stored.value == DONE:
            return None
        state = json.loads(stored.value)
        if count < state["size"] or state["sender"] not in (None, member):
            return None
        # Members are listed first. In the other order, a member could add a new one and finish between the two listings, and the chord
        # would look complete without the new one.
        members = await self._keys("member:")
        if len(members) < state["size"] + len(await self._keys("added:")):
            return None
        outcomes = await self._store.get_many(members)
        if None in outcomes:  # Another process has just removed the chord.
            return None
        if state["failed"]:
            # Any member may be the last one to succeed. If two send the callback, its id keeps it from being stored twice.
            return Complete(state["run"], outcomes, has_failed_before=True)
        try:
            await self._cache.set(self._state, {**state, "sender": member}, ttl=self._ttl_s, only_if=stored.version, through=True)
        except ConditionFailed:
            # The write that came first may be this member's own, from an attempt whose answer was lost.
            return await self._claim(member, count, await self._cache.read(self._state))
        return Complete(state["run"], outcomes, has_failed_before=False)

    async def agree_on_id(self, run: str, purpose: str, proposed: SendId) -> SendId | None:
        """Returns the id that was proposed first for this purpose, or None if another process has ended the run."""
        while True:
            stored = await self._cache.read(self._state)
            if stored.value is None or stored.value == DONE or (state := json.loads(stored.value))["run"] != run:
                return None
            if purpose in state["send_ids"]:
                return SendId(*state["send_ids"][purpose])
            state["send_ids"][purpose] = proposed
            with suppress(ConditionFailed):
                await self._store.put(self._state, json.dumps(state).encode(), self._ttl_s, stored.version)
                return proposed

    async def _keys(self, kind: str) -> list[str]:
        return [key async for key in self._cache.keys(self._prefix + kind)]

    async def keep_failed(self, ttl_s: float) -> Complete | None:
        """Keeps the outcomes, so that a redrive of the failed members completes the chord. Returns them, since one may have changed."""
        stored = await self._cache.read(self._state)
        if stored.value is None or stored.value == DONE:
            return None
        state: dict[str, Any] = {**json.loads(stored.value), "sender": None, "failed": True}
        with suppress(ConditionFailed):
            await self._store.put(self._state, json.dumps(state).encode(), ttl_s, stored.version)
        if ttl_s:
            ttl_s = min(ttl_s, wire.TTL_MS_MAX // 1000)
            await together([partial(self._cache.expire, key, ttl_s) async for key in self._cache.keys(self._prefix)])
        # A failed chord has no single sender, so this claim names no member.
        return await self._claim("", state["size"], await self._cache.read(self._state))

    async def remove(self) -> None:
        await self._store.put(self._state, DONE, DONE_S)
        await self._cache.delete_prefix(self._prefix)
