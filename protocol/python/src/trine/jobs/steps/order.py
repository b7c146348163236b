"""Replays the steps of concurrent asyncio tasks in the order in which they have ended.

`asyncio.as_completed`, `asyncio.wait` and the first exception of `asyncio.gather` all depend on that order. Without this, the stored outcomes
would come in the order in which their tasks start.
"""

from __future__ import annotations

import asyncio
import heapq

# An outcome needs about two turns of the event loop to pass each task that wraps its step.
QUIET_TURNS = 12


class Order:
    def __init__(self) -> None:
        # A heap of each step's rank, the number of its arrival, which breaks ties, and the future that lets it return.
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._arrivals = 0
        self.releasing: asyncio.Task[None] | None = None

    async def turn(self, rank: int) -> None:
        """Returns after the program has reacted to the outcomes of lower ranks."""
        released: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._arrivals += 1
        heapq.heappush(self._waiting, (rank, self._arrivals, released))
        self.releasing = self.releasing or asyncio.create_task(self._release())
        await released

    async def idle(self) -> None:
        """Returns once no step waits for its turn."""
        while self.releasing:
            await asyncio.wait([self.releasing])

    async def _release(self) -> None:
        """Lets one step return whenever none has arrived for `QUIET_TURNS`. Until then, one with a lower rank may be on its way."""
        try:
            while True:
                arrivals = self._arrivals
                for _ in range(QUIET_TURNS):
                    await asyncio.sleep(0)
                if not self._waiting:
                    return
                if arrivals == self._arrivals:
                    _, _, released = heapq.heappop(self._waiting)
                    if not released.done():
                        released.set_result(None)
        finally:
            self.releasing = None
