"""The threads of synchronous functions.

`concurrent.futures` does not fit: it takes several locks for each call, and Python waits for its threads at the exit.
"""

from __future__ import annotations

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress

Work = Callable[[], Callable[[], None] | None]
"""Runs in a thread, and returns what the event loop calls afterwards. None ends the thread, which was interrupted."""


class Interrupted(SystemExit):
    """Ends a synchronous function whose time is over. `except Exception` lets it pass, and it ends a thread silently."""


class Threads:
    """Has a thread for each piece of work, so that none waits for another."""

    # Whether the event loop has left the main thread. Only `MainThread` moves it.
    is_loop_away = False

    def __init__(self) -> None:
        # None tells a thread to end.
        self._work: queue.SimpleQueue[Work | None] = queue.SimpleQueue()
        # What the event loop has to call for the work that has ended.
        self._callbacks: deque[Callable[[], None]] = deque()
        self._is_collect_scheduled = False
        self._count = 0
        self._idle = 0

    def start(self, work: Work) -> None:
        if self._idle:
            self._idle -= 1
        else:
            loop = asyncio.get_running_loop()
            thread = threading.Thread(target=self._serve, args=[loop], name=f"trine-task_{self._count}", daemon=True)
            thread.start()
            self._count += 1
        self._work.put(work)

    async def bring_loop_back(self) -> None:
        """Has the event loop go on in the main thread, unless a function is still running there."""

    def interrupt(self, thread: threading.Thread) -> None:
        """Raises `Interrupted` in a thread as soon as it runs Python code again. A call of the system or of C code goes on until then."""
        with suppress(ImportError, AttributeError):  # Only CPython can do that.
            import ctypes

            thread_id = ctypes.c_ulong(thread.ident or 0)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(thread_id, ctypes.py_object(Interrupted))

    def is_working(self, thread: threading.Thread) -> bool:
        """Whether the work of an interrupted thread goes on."""
        return thread.is_alive()

    def close(self) -> None:
        for _ in range(self._count):
            self._work.put(None)

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        while True:
            work = self._work.get()
            if work is None:
                return
            callback = work()
            if callback is None:
                return
            self._callbacks.append(callback)
            del work, callback  # An idle thread keeps no arguments alive.
            # One wake-up of the loop serves all work that ends until the loop runs.
            if not self._is_collect_scheduled:
                self._is_collect_scheduled = True
                with suppress(RuntimeError):  # The loop has ended.
                    loop.call_soon_threadsafe(self._collect)

    def _collect(self) -> None:
        # The flag is cleared first, so that work that ends during the loop below schedules another call.
        self._is_collect_scheduled = False
        while self._callbacks:
            self._idle += 1
            callback = self._callbacks.popleft()
            callback()
