"""The line in which requests wait for room in a session or on a connection.

Requests leave it in their order, and only as many are woken as there is room for. There is one exception to that order. Suppose that a send
waits which requires a lock, and the program releases that lock. The release must not wait behind a flood, but if it went first, the send would
be refused. So the release *hurries* the send: that goes to the front, together with the earlier sends to its queue, and may use some spare room.
The release follows right behind.

If more is hurried than the spare room holds, the request that follows does wait for answers to sends.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .. import wire
from .requests import queue_of, tokens_of

Fits = Callable[[int, int, bool], bool]
"""Whether there is room for so many more requests with so many bytes in all. The last argument says that they may use the spare room."""

# Without a token, these end whichever grant or delivery there is.
TOKEN_IS_OPTIONAL = (wire.Ack, wire.Release)


@dataclass(slots=True, eq=False)
class _Waiter:
    turn: asyncio.Future[bool]
    """Its result is False if the time is over."""
    count: int = 0
    """0 for a request that only follows others, and needs no room."""
    size_bytes: int = 0
    tokens: frozenset[int] = frozenset()
    subject: str | bool = False
    """Those with one subject keep their order. It is the queue of a send. As on a node, cache writes have two: with and without a token."""


class Held:
    """Whoever gets its turn has to take its room before it awaits anything else."""

    def __init__(self, fits: Fits) -> None:
        self._fits = fits
        self._ordinary: OrderedDict[_Waiter, None] = OrderedDict()
        self._hurried: OrderedDict[_Waiter, None] = OrderedDict()
        # These have their turn, but have not run again. Their room is kept for them.
        self._woken: set[_Waiter] = set()
        self._woken_count = self._woken_bytes = 0
        self.waiting = 0
        """The requests in the line, including the woken ones. Unless it is 0, a newcomer has to line up."""
        self.tokens: dict[int, int] = {}
        """How many of those require each token."""

    async def turn(self, request: Any, size_bytes: int, within_s: float) -> bool:
        """Waits for room. Returns whether there was some in time."""
        tokens = tokens_of(request)
        subject = queue_of(request) or bool(tokens)
        waiter = _Waiter(asyncio.get_running_loop().create_future(), 1, size_bytes, tokens, subject)
        for token in tokens:
            self.tokens[token] = self.tokens.get(token, 0) + 1
        try:
            return await self._wait(self._ordinary, waiter, within_s)
        finally:
            for token in tokens:
                self.tokens[token] -= 1
                if not self.tokens[token]:
                    del self.tokens[token]

    async def follow(self, request: Any, within_s: float) -> bool:
        """Hurries the requests that require a grant or a delivery which this one names. Returns whether they have left the line in time."""
        if not self.tokens:
            return True
        named = tokens_of(request)
        if not named and isinstance(request, TOKEN_IS_OPTIONAL):
            named = frozenset(self.tokens)
        if not any(token in self.tokens for token in named):
            return True
        self._hurry(named)
        return await self._wait(self._hurried, _Waiter(asyncio.get_running_loop().create_future()), within_s)

    def serve(self) -> None:
        """Wakes the first requests, as far as there is room for them."""
        while line := self._hurried or self._ordinary:
            first = next(iter(line))
            if not first.turn.done():
                count, size_bytes = self._woken_count + first.count, self._woken_bytes + first.size_bytes
                if first.count and not self._fits(count, size_bytes, line is self._hurried):
                    return
                self._woken.add(first)
                self._woken_count, self._woken_bytes = count, size_bytes
                first.turn.set_result(True)
            del line[first]

    def _hurry(self, tokens: frozenset[int]) -> None:
        subjects: set[str | bool] = set()
        last_to_first: list[_Waiter] = []
        for waiter in reversed(self._ordinary):
            if waiter.subject in subjects or not tokens.isdisjoint(waiter.tokens):
                subjects.add(waiter.subject)
                last_to_first.append(waiter)
        for waiter in reversed(last_to_first):
            del self._ordinary[waiter]
            self._hurried[waiter] = None

    async def _wait(self, line: OrderedDict[_Waiter, None], waiter: _Waiter, within_s: float) -> bool:
        turn = waiter.turn
        timer = asyncio.get_running_loop().call_later(within_s, lambda: None if turn.done() else turn.set_result(False))
        line[waiter] = None
        self.waiting += 1
        has_turn = False
        try:
            self.serve()
            if turn.done() and len(self._woken) > 1:
                # Awaiting a future that is done does not yield, so this request would overtake those that were woken before it.
                await asyncio.sleep(0)
            has_turn = await turn
            return has_turn
        finally:
            timer.cancel()
            self._remove(waiter)
            if not has_turn:
                self.serve()

    def _remove(self, waiter: _Waiter) -> None:
        self.waiting -= 1
        self._ordinary.pop(waiter, None)
        self._hurried.pop(waiter, None)
        if waiter in self._woken:
            self._woken.remove(waiter)
            self._woken_count -= waiter.count
            self._woken_bytes -= waiter.size_bytes
