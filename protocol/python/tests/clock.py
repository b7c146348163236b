"""A worker's clock that stands still until its test moves it."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any

import trine
from trine.worker import Worker
from trine.worker.clock import Clock

# A worker that is busy with jobs may never be idle.
TURNS_MAX = 200


@dataclass(eq=False)
class _Timer:
    due: float
    seconds: float
    fire: partial[object]
    context: Context
    handle: asyncio.Handle


class ManualClock(Clock):
    def __init__(self) -> None:
        self._now = 0.0
        self._timers: list[_Timer] = []
        self._has_new_timer = asyncio.Event()

    def worker(self, t: trine.Trine, **settings: Any) -> Worker:
        """A worker that runs on this clock."""

        class OnThisClock(Worker):
            _clock = self

        return OnThisClock(t, **settings)

    async def advance(self, seconds: float) -> None:
        """Moves from each timer that falls due to the next, and lets the worker react to each."""
        end = self._now + seconds
        while True:
            await _until_idle()
            timer = min(self._pending(), key=lambda timer: timer.due, default=None)
            if timer is None or timer.due > end:
                break
            self._timers.remove(timer)
            self._now = max(self._now, timer.due)
            timer.context.run(timer.fire)
        self._now = end

    async def jump(self, seconds: float) -> None:
        """Moves in one step, after which the timers fire late. That is quicker for a long time."""
        self._now += seconds
        await self.advance(0)

    async def timer_for(self, callback_name: str) -> None:
        """Returns once the worker has set a timer that calls this function."""
        await self._until_set(lambda timer: timer.fire.func.__name__ == callback_name)

    async def waiting(self, seconds: float) -> float:
        """Returns once a wait of this length is under way, with the time that is left of it."""
        timer = await self._until_set(lambda timer: timer.seconds == seconds)
        return timer.due - self._now

    async def skip(self, seconds: float) -> None:
        """Lets a wait of this length pass, as soon as it has begun."""
        await self.jump(await self.waiting(seconds))

    async def _until_set(self, matches: Callable[[_Timer], bool]) -> _Timer:
        while not (timer := next(filter(matches, self._pending()), None)):
            self._has_new_timer.clear()
            await asyncio.wait_for(self._has_new_timer.wait(), 30)
        return timer

    def _pending(self) -> list[_Timer]:
        self._timers = [timer for timer in self._timers if not timer.handle.cancelled()]
        return self._timers

    # What the worker calls.

    def now(self) -> float:
        return self._now

    def call_later(self, seconds: float, callback: Callable[..., object], *args: object) -> asyncio.Handle:
        loop = asyncio.get_running_loop()
        if seconds <= 0:
            return loop.call_soon(callback, *args)
        # The loop never gets this handle. It only records a cancellation.
        handle = asyncio.Handle(callback, args, loop)
        self._timers.append(_Timer(self._now + seconds, seconds, partial(callback, *args), copy_context(), handle))
        self._has_new_timer.set()
        return handle

    async def sleep(self, seconds: float) -> None:
        await self.wait([asyncio.Future()], timeout=seconds)

    async def wait(self, futures: Collection[asyncio.Future[Any]], *, timeout: float | None, return_when: str = asyncio.ALL_COMPLETED) -> None:
        waiting = asyncio.create_task(asyncio.wait(list(futures), return_when=return_when))
        timer = self.call_later(math.inf if timeout is None else timeout, waiting.cancel)
        try:
            await asyncio.wait([waiting])
        finally:
            timer.cancel()
            waiting.cancel()


async def _until_idle() -> None:
    """Returns when all other tasks wait. By then a worker has reacted, unless it has to ask a real node or a thread."""
    ready_callbacks = vars(asyncio.get_running_loop())["_ready"]
    for _ in range(TURNS_MAX):
        await asyncio.sleep(0)
        if not ready_callbacks:
            return
