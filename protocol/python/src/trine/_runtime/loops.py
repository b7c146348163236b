"""Ties a client to the life of its event loop. A threaded server may make a loop for each request, and need not close it.

| the loop | its client |
| --- | --- |
| is closed | closes its sockets at once |
| is dropped | is collected with it, because only the loop refers to it |
| is not running when its thread ends | hangs up, and connects again if another thread runs the loop |

Python has no hook for these events. But a loop that closes discards its timers, and a thread that ends discards its local variables. So each
of those holds an object with a finalizer.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import weakref
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .._client.client import Client

# The period of the timer that holds a client. Any would do, because it is set again.
HOLD_S = 86_400.0


class ClientsByLoop:
    """The client of each event loop. It keeps neither of them alive."""

    def __init__(self) -> None:
        # By the id of the loop. An entry refers to its loop, so no other object has that id while the entry exists.
        self._entries: weakref.WeakValueDictionary[int, _Entry] = weakref.WeakValueDictionary()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, loop: asyncio.AbstractEventLoop) -> Client | None:
        entry = self._entries.get(id(loop))
        return entry.client if entry else None

    def add(self, loop: asyncio.AbstractEventLoop, client: Client) -> None:
        """Has to be called in the loop."""
        entry = self._entries[id(loop)] = _Entry(self, loop, client)
        entry.hold()

    def remove(self, loop: asyncio.AbstractEventLoop) -> None:
        """Has to be called in the loop."""
        if entry := self._entries.pop(id(loop), None):
            entry.let_go()

    def items(self) -> list[tuple[asyncio.AbstractEventLoop, Client]]:
        entries = [reference() for reference in self._entries.valuerefs()]
        return [(entry.loop, entry.client) for entry in entries if entry]


class _Entry:
    """Only a timer of its loop refers to it."""

    def __init__(self, table: ClientsByLoop, loop: asyncio.AbstractEventLoop, client: Client) -> None:
        # The garbage collector empties the weak references in what it collects, before the finalizer of `PerLoop` could read the table.
        self._table = table
        self.loop = loop
        self.client = client

    def hold(self) -> None:
        self._timer = weakref.ref(self.loop.call_later(HOLD_S, self.hold, context=Context()))

    def let_go(self) -> None:
        if timer := self._timer():
            timer.cancel()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # An interruption may have cut `__init__` short.
        if not is_finalizing() and hasattr(self, "client"):
            self.client.hang_up()


class _ThreadsClients:
    """The clients that have connected in one thread. Only that thread refers to it."""

    def __init__(self) -> None:
        self.clients: weakref.WeakSet[Client] = weakref.WeakSet()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if not is_finalizing() and hasattr(self, "clients"):
            for client in list(self.clients):
                client.hang_up()


_THREAD = threading.local()


def hang_up_when_thread_ends(client: Client) -> None:
    if not hasattr(_THREAD, "own"):
        _THREAD.own = _ThreadsClients()
    _THREAD.own.clients.add(client)
