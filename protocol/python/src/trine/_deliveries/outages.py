"""Tells an outage, which a worker waits out, from a lack of room, which it may have to end itself."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..errors import NotDone, Overloaded, QueueDraining, QueueFull, TooLarge, TrineError, Unknown

A = TypeVar("A")

# The client has already retried until its deadline when a call fails.
RETRY_S = 0.5


def lacks_room(error: Exception) -> bool:
    """Whether a queue, the cache or a node is full. Any other overload passes without the workers' help."""
    return isinstance(error, (QueueFull, QueueDraining, TooLarge)) or (isinstance(error, Overloaded) and is_at_reserve(error))


def is_at_reserve(error: TrineError) -> bool:
    return error.reason == "short_of_space"


async def outlast_outage(work: Callable[[], Awaitable[A]], log: logging.Logger) -> A:
    while True:
        try:
            return await work()
        except (NotDone, Unknown) as error:
            if lacks_room(error):
                raise  # The worker that would wait may be the one that has to make the room.
            log.warning("waiting for the cluster: %s", error)
            await asyncio.sleep(RETRY_S)
