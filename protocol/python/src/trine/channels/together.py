"""Runs the parts of one call at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

A = TypeVar("A")


async def together(*parts: Awaitable[A]) -> list[A]:
    """Raises an error only when all parts have ended. The caller's next message could otherwise overtake a send that is still under way."""
    if len(parts) == 1:
        return [await parts[0]]
    results = []
    for outcome in await asyncio.gather(*parts, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results
