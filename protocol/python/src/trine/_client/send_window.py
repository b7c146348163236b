"""Limits the *new work* that one connection has in flight: its sends and cache writes.

A busy node lets new work wait for its turn, and answers everything else at once. But it reads only so far ahead, and allows only so many
requests in flight. A renewal behind a flood in the socket would not be seen in time. So the flood waits here, where a renewal can pass it.

The more connections flood a node, the less it reads ahead on each. So the window begins small, as that of TCP does. It doubles with each round
trip while answers come quickly, and halves while they are slow.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from operator import attrgetter
from typing import Any

from .. import wire
from .held import Held

# A node reads this far ahead on any number of connections, with room to spare for the requests that pass.
WINDOW_BYTES_MIN = 32 * 1024
# It reads this far ahead on each of a thousand.
WINDOW_BYTES_INITIAL = 256 * 1024
WINDOW_BYTES_MAX = 4 * 1024 * 1024
# An answer that takes longer has waited for its turn behind several rounds of other work.
SLOW_S = 0.5
# After a pause this long, the window's size says nothing about the node's load.
STALE_AFTER_S = 2
# What a node counts for a request beside its frame, and for each item of a batch.
REQUEST_BYTES, ITEM_BYTES = 2 * 1024, 256
# The part of a connection's requests in flight that may be new work.
SLOTS_SHARE = 3 / 4
# The limits for new work that is hurried. See `trine._client.held`.
HURRIED_WINDOWS, HURRIED_SLOTS_SHARE = 2, 7 / 8

_ITEMS: dict[type, Callable[[Any], Sized]] = {
    wire.EnqueueBatch: attrgetter("messages"),
    wire.Publish: attrgetter("batch.messages"),
    wire.WriteKeys: attrgetter("writes"),
    wire.MultiPut: attrgetter("puts"),
}


def cost_of(request: object, frame_bytes: int) -> int:
    """The bytes of a window that a request takes."""
    items_of = _ITEMS.get(type(request))
    return frame_bytes + REQUEST_BYTES + (len(items_of(request)) * ITEM_BYTES if items_of else 0)


class SendWindow:
    """A request that is alone always fits, however large it is."""

    def __init__(self, in_flight_max: int) -> None:
        self._count_max = int(in_flight_max * SLOTS_SHARE)
        self._hurried_count_max = int(in_flight_max * HURRIED_SLOTS_SHARE)
        self._count = self._bytes = 0
        # The largest request in flight, until that is answered. A node does not count it either.
        self._largest_bytes = 0
        self._size = self._initial_size = WINDOW_BYTES_INITIAL
        self._answered_at = 0.0
        self._has_ended = False
        self.held = Held(self._fits)

    def expect_renewals(self) -> None:
        """From now on, each burst begins with what a node always reads: many other connections may begin one at the same time."""
        if self._initial_size != WINDOW_BYTES_MIN:
            self._size = self._initial_size = WINDOW_BYTES_MIN

    def try_take(self, size_bytes: int, now: float) -> bool:
        """Takes room for a request if that needs no wait."""
        if not self._count and now > self._answered_at + STALE_AFTER_S:
            self._size = self._initial_size
        if self.held.waiting or self._count >= self._count_max or self._bytes >= self._size:
            return False
        self._add(size_bytes)
        return True

    async def take(self, request: object, size_bytes: int, within_s: float) -> bool:
        """Returns whether it has got room in time."""
        if not await self.held.turn(request, size_bytes, within_s):
            return False
        self._add(size_bytes)
        return True

    def _add(self, size_bytes: int) -> None:
        self._count += 1
        self._bytes += size_bytes
        self._largest_bytes = max(self._largest_bytes, size_bytes)

    def note_answer(self, size_bytes: int, sent_at: float, now: float) -> None:
        """Resizes the window. Call it before `free`."""
        self._answered_at = now
        if now - sent_at >= SLOW_S:
            self._size = max(self._size - size_bytes // 2, WINDOW_BYTES_MIN)
        elif self.held.waiting or self._size < self._initial_size:
            self._size = min(self._size + size_bytes, WINDOW_BYTES_MAX)

    def free(self, size_bytes: int) -> None:
        self._count -= 1
        self._bytes -= size_bytes
        if size_bytes == self._largest_bytes:
            self._largest_bytes = 0
        if self.held.waiting:
            self.held.serve()

    def end(self) -> None:
        """Wakes all requests, so that they find their connection lost."""
        self._has_ended = True
        self.held.serve()

    def _fits(self, count: int, size_bytes: int, is_hurried: bool) -> bool:
        hurried_bytes_max = HURRIED_WINDOWS * self._size + self._largest_bytes
        count_max, bytes_max = (self._hurried_count_max, hurried_bytes_max) if is_hurried else (self._count_max, self._size)
        is_alone = self._count + count == 1
        return is_alone or self._has_ended or (self._count + count <= count_max and self._bytes + size_bytes <= bytes_max)
