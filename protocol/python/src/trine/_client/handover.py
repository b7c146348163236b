"""Moves a client to its group's new leader.

The old leader forwards requests, so an enqueue that went straight to the new one could overtake earlier ones. The client therefore changes over
only while none is in flight. If there is no such moment, it makes one: new enqueues are held until the earlier ones have ended, which takes about
one round trip. If they do not end in time, the held ones follow them to the old leader, and the client tries again later.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable

from .permits import Permits

# The longest time for which enqueues are held. They also keep three quarters of their deadline.
HELD_S_MAX = 1.0
# Time between two polls of the enqueues in flight. A signal would cost every enqueue something.
POLL_S = 0.001
# The time after a handover that has failed in which no other begins.
RETRY_S = 5.0


class Handover:
    """The enqueues to one group pass through this, in their order."""

    def __init__(self) -> None:
        self._gate = Permits(sys.maxsize)
        self._retry_at = 0.0

    def begin(self, follow: Callable[[], bool], deadline_s: float) -> None:
        """Holds enqueues until `follow` returns True."""
        now = time.monotonic()
        if not self._gate.is_paused and now >= self._retry_at:
            self._gate.pause()
            self._poll(follow, now + min(HELD_S_MAX, deadline_s / 4))

    def _poll(self, follow: Callable[[], bool], until: float) -> None:
        now = time.monotonic()
        if follow():
            self._gate.resume()
        elif now >= until:
            self._retry_at = now + RETRY_S
            self._gate.resume()
        else:
            asyncio.get_running_loop().call_later(POLL_S, self._poll, follow, until)

    async def turn(self, within_s: float) -> bool:
        """Returns whether the enqueue may be sent, or else its time is over."""
        has_turn = await self._gate.acquire(within_s)
        if has_turn:
            self._gate.release()
        return has_turn
