"""Repeats a write whose answer was lost. The client does not do that by itself for the cache, where only the caller knows that it is harmless."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..errors import OutcomeUnknown, TrineError
from .routes import Backoff

A = TypeVar("A")


async def repeated(write: Callable[[], Awaitable[A]], within_s: float, errors: tuple[type[TrineError], ...] = (OutcomeUnknown,)) -> A:
    """Repeats a write that does no harm twice: by default, if its node dies or falls silent before the answer."""
    until = time.monotonic() + within_s
    backoff = Backoff()
    while True:
        try:
            return await write()
        except errors:
            if time.monotonic() >= until:
                raise
        await asyncio.sleep(backoff.next())
