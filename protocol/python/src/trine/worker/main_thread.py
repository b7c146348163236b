"""Runs synchronous functions in the main thread, for a worker with one slot.

Only the main thread can install signal handlers, and only there can a signal end a blocking call. Async functions may need it for the
same reasons, so the event loop moves between two threads:

                                   a synchronous function starts
    the loop runs in the main thread --------------------------> the loop runs in a second thread, and renews the job there
                                     <--------------------------
                                      an async function starts

The loop stays where it is until a function of the other kind starts, so a series of jobs of one kind pays for one move.
"""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable
from contextlib import suppress

from .threads import Interrupted, Threads, Work

# Python misses a signal that arrives just before a blocking call begins, so the signal is repeated until its handler has run.
REPEAT_SIGNAL_S = 0.1


class MainThread(Threads):
    def __init__(self) -> None:
        super().__init__()
        # Programs seldom use this one. macOS has no real-time signals.
        self._signal: int = getattr(signal, "SIGRTMAX", signal.SIGUSR2)
        signal.signal(self._signal, self._on_signal)
        # Whether the loop has been stopped for a move, and not by a task.
        self.is_moving = False
        # From `start` until the work has ended.
        self.is_busy = False
        self._is_interruptible = False
        self._must_interrupt = False
        self._loop_of_tasks: asyncio.AbstractEventLoop | None = None

    # In the event loop.

    def start(self, work: Work) -> None:
        self.is_busy = True
        self._work.put(work)
        if not self.is_loop_away:
            self._move_loop(away=True)

    async def bring_loop_back(self) -> None:
        if self.is_loop_away and not self.is_busy:
            self._move_loop(away=False)
            await asyncio.sleep(0)  # The next iteration of the loop is in the main thread.

    def _move_loop(self, *, away: bool) -> None:
        self.is_loop_away = away
        self.is_moving = True
        asyncio.get_running_loop().stop()

    def interrupt(self, thread: threading.Thread) -> None:
        self._must_interrupt = True
        self._send_signal(thread)

    def _send_signal(self, thread: threading.Thread) -> None:
        if self._must_interrupt and self.is_busy:
            signal.pthread_kill(thread.ident or 0, self._signal)
            asyncio.get_running_loop().call_later(REPEAT_SIGNAL_S, self._send_signal, thread)

    def is_working(self, thread: threading.Thread) -> bool:
        return self.is_busy

    # In the main thread.

    def serve(self, loop: asyncio.AbstractEventLoop, run_loop: Callable[[], None]) -> None:
        """Does the work, while a second thread is in `run_loop`."""

        def run_elsewhere() -> None:
            run_loop()
            self._work.put(None)

        asyncio.set_event_loop(self._loop_of_tasks)
        threading.Thread(target=run_elsewhere, name="trine-worker", daemon=True).start()
        while work := self._work.get():
            self._provide_loop()
            callback = self._do(work)
            self.is_busy = False
            if callback:
                loop.call_soon_threadsafe(callback)
            del work, callback  # An idle thread keeps no arguments alive.
        asyncio.set_event_loop(loop)

    def _provide_loop(self) -> None:
        """A task that calls `asyncio.get_event_loop()` wants a loop that it can run, even after another has called `asyncio.run`."""
        with suppress(RuntimeError):  # The thread has none.
            self._loop_of_tasks = asyncio.get_event_loop()
        if self._loop_of_tasks is None or self._loop_of_tasks.is_closed():
            self._loop_of_tasks = asyncio.new_event_loop()
        asyncio.set_event_loop(self._loop_of_tasks)

    def _do(self, work: Work) -> Callable[[], None] | None:
        callback = None
        with suppress(Interrupted):  # It may arrive after the function has ended.
            self._is_interruptible = True
            callback = work()
            self._is_interruptible = False
        return callback

    def _on_signal(self, *_: object) -> None:
        # It raises only once, so that it does not interrupt the clean-up.
        if self._must_interrupt and self._is_interruptible:
            self._must_interrupt = False
            raise Interrupted
