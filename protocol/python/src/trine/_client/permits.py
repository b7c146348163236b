"""A first-come, first-served semaphore with a timeout. Requests wait in one for a connection, a session, or room in a connection.

Their order matters, because a client's sends have to reach a queue in order. `asyncio.Semaphore` under a timeout would wait in another
task, and in those extra turns of the event loop a later send could overtake an earlier one.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict


class Permits:
    """A semaphore that serves its waiters in order."""

    def __init__(self, count: int = 1) -> None:
        self._free = count
        self._is_paused = False
        # The result of a waiter is False if its time is over.
        self._waiters: OrderedDict[asyncio.Future[bool], None] = OrderedDict()
        # Counts a waiter until it runs again, so that a newcomer lines up behind one that has just got its permit.
        self._waiting = 0

    def try_acquire(self) -> bool:
        """Takes a permit if that needs no wait. It spares a frequent caller the coroutine of `acquire`."""
        if self._free and not self._waiting and not self._is_paused:
            self._free -= 1
            return True
        return False

    async def acquire(self, within_s: float) -> bool:
        """Returns whether it has got a permit in time."""
        if self.try_acquire():
            return True
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(within_s, lambda: None if waiter.done() else waiter.set_result(False))
        self._waiters[waiter] = None
        self._waiting += 1
        self._serve()
        try:
            if waiter.done():
                # Awaiting a future that is done does not yield, so this waiter would overtake those that have just got their permits.
                await asyncio.sleep(0)
            return await waiter
        except asyncio.CancelledError:
            # `_serve` has given this waiter a permit, and its task was cancelled before it ran again. The permit would be lost.
            if not waiter.cancelled() and waiter.result():
                self.release()
            raise
        finally:
            timer.cancel()
            self._waiters.pop(waiter, None)
            self._waiting -= 1

    def release(self) -> None:
        self._free += 1
        if self._waiters:
            self._serve()

    def pause(self) -> None:
        """Gives out no permits until `resume`."""
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self._serve()

    @property
    def is_paused(self) -> bool:
        return self._is_paused

    def _serve(self) -> None:
        while self._waiters and self._free and not self._is_paused:
            waiter, _ = self._waiters.popitem(last=False)
            if not waiter.done():
                self._free -= 1
                waiter.set_result(True)
