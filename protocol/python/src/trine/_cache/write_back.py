"""Sends `WriteBack` and `WriteBackAll` to every node that may have this client's writes.

In write-back mode, a key's newest value may be only on the node that took the write, and these commands ask that node to replicate it. That
is normally the first endpoint. After a failover, other nodes have taken writes in its place, so they are asked too.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from typing import Any

from .. import wire
from .._client.routes import Endpoint
from ..errors import NotWrittenHere, TrineError

Ask = Callable[[Endpoint], Coroutine[Any, Any, Any]]


class Substitutes:
    """The nodes that have taken writes in place of the chosen one."""

    def __init__(self) -> None:
        self.writes: Counter[Endpoint] = Counter()
        # By node and group: the count of writes before the last successful `WriteBackAll`.
        self._covered: dict[tuple[Endpoint, int], int] = {}

    async def write_back(self, chosen: Endpoint, ask: Ask) -> Any:
        """Only the key's last writer succeeds. All are asked at the same time, so that one that is down does not use up the deadline."""
        calls = [asyncio.create_task(ask(node)) for node in (chosen, *self.writes)]
        errors = []
        try:
            for call in asyncio.as_completed(calls):
                try:
                    return await call
                except TrineError as error:
                    errors.append(error)
        finally:
            for task in calls:
                task.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
        # A node that has failed in another way may be the writer.
        raise next((error for error in errors if not isinstance(error, NotWrittenHere)), errors[0])

    async def write_back_all(self, chosen: Endpoint, ask: Ask, group: int) -> Any:
        """Succeeds only if every node does. A substitute without new writes is left out, since it may have left the cluster."""
        others = {node: count for node, count in self.writes.items() if self._covered.get((node, group)) != count}
        lines = 0
        for result in await asyncio.gather(*map(ask, (chosen, *others)), return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            lines += result.lines
        self._covered.update({(node, group): count for node, count in others.items()})
        return wire.AllWrittenBack(lines)
