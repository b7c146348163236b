"""Lets the tasks that end in the same turn of an event loop share a request."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")


class Joining(Generic[T]):
    def __init__(self, send: Callable[[list[T]], Awaitable[object]]) -> None:
        self._send = send
        # A backend may serve several loops.
        self._next: WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[list[T], asyncio.Task[object]]] = WeakKeyDictionary()

    async def send(self, item: T) -> None:
        """Raises the error of the whole request. A caller that is cancelled does not cancel it."""
        loop = asyncio.get_running_loop()
        if loop not in self._next:
            self._next[loop] = [], loop.create_task(self._send_next(loop))
        items, sending = self._next[loop]
        items.append(item)
        await asyncio.shield(sending)

    async def _send_next(self, loop: asyncio.AbstractEventLoop) -> object:
        items, _ = self._next.pop(loop)
        return await self._send(items)
