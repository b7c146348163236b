"""Reads that take several requests: those of many keys, and those of a value in parts."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from .. import wire
from .._client.probes import probing
from .._leases.guards import unguarded
from ..errors import TooLarge, TrineError
from .references import keys_of

if TYPE_CHECKING:
    from .._client.client import Caller


async def read_each(caller: Caller, keys: Sequence[str], *, spent_s: float = 0, anywhere: bool = False) -> list[wire.Got]:
    """What each key holds, in their order.

    spent_s: The part of the deadline that the caller has used already.
    """
    found: list[wire.Got] = []
    while len(found) < len(keys):
        part = keys[len(found) : len(found) + wire.MULTI_MAX]
        answer = await caller.call(wire.MultiGet(part), -spent_s, anywhere=anywhere)
        for index, result in enumerate(answer.results):
            if "Ok" in result:
                found.append(result["Ok"])
            elif index and result["Err"].code == TooLarge.code:
                break  # The answer is full, so the next request begins with this key.
            else:
                # Alone, a key is repeated through a failover, or raises its own error.
                found.append(await caller.call(wire.Get(part[index]), -spent_s, anywhere=anywhere))
    return found


async def whole(caller: Caller, key: str, got: wire.Got, *, anywhere: bool = False) -> wire.Got:
    """Completes the read of a key: if it has a reference, the parts take its place. If one of them has been evicted, the key is missing."""
    while keys := keys_of(got.value):
        assert got.value
        caller.ledger.note(key, got.value)
        if (value := await joined(caller, keys, anywhere=anywhere)) is not None:
            return got._replace(value=value)
        # A writer may have replaced the value and deleted its parts since the key was read. It is a miss only if the reference stays.
        incomplete, got = got, await caller.call(wire.Get(key), anywhere=anywhere)
        if got.value == incomplete.value:
            # The reference has to go too. Otherwise a write that expects the key to be absent would fail for ever.
            with unguarded(), probing(), suppress(TrineError):
                await caller.call(wire.Delete(key, {"Version": got.version}, through=True), anywhere=anywhere)
            return got._replace(value=None, content_type="")
    return got


async def joined(caller: Caller, keys: Sequence[str], *, anywhere: bool = False) -> bytes | None:
    """The values of these keys in a row, or None if one is missing."""
    parts = []
    for key in keys:
        if (part := (await caller.call(wire.Get(key), anywhere=anywhere)).value) is None:
            return None
        parts.append(part)
    return b"".join(parts)
