"""Reads many cache keys with few requests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from .. import wire
from ..errors import TooLarge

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
