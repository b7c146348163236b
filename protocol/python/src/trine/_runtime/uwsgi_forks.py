"""Lets uWSGI fork its workers beside the client's thread.

By default it forks in C, without telling Python. The new worker hangs if another thread holds the GIL just then, or waits for it. So fork
handlers of the C library pause our thread.

uWSGI's option `py-call-uwsgi-fork-hooks` is no alternative. It changes who holds the GIL throughout uWSGI's start, so that a site under
`--mount` hangs and a mule crashes.
"""

from __future__ import annotations

import _thread
import asyncio
import atexit
import ctypes
import os
import time
from operator import methodcaller

from .background import LOOKUPS
from .green import Green

# An event loop or a name server that is stuck must not stop uWSGI's master.
PAUSE_WITHIN_S = 5.0
# A thread that has given up the GIL still uses its condition variable for a moment, and nothing tells when that is over.
SETTLE_S = 0.02


class Pause:
    """Blocks the thread of an event loop during each fork that bypasses Python."""

    def __init__(self, loop: asyncio.AbstractEventLoop, green: Green | None) -> None:
        self._loop, self._process = loop, os.getpid()
        self._new_lock = green.original("_thread", "allocate_lock") if green else _thread.allocate_lock
        self._sleep = green.original("time", "sleep") if green else time.sleep
        # By the thread that forks: the lock for which the event loop waits, or None if the fork needs no pause.
        self._forks: dict[int, _thread.LockType | None] = {}
        handler = ctypes.CFUNCTYPE(None)
        # As `pthread_atfork` takes them: before the fork, after it in the parent, and in the child.
        self._handlers = (handler(self._before), handler(self._after), None)

    def register(self) -> None:
        os.register_at_fork(before=self._exempt)  # This also keeps the handlers alive.
        libc = ctypes.CDLL(None)
        if hasattr(libc, "__register_atfork"):
            # glibc's form of `pthread_atfork`. It can remove the handlers, which must not run once Python has ended.
            owner = ctypes.c_void_p(id(self))
            libc["__register_atfork"](*self._handlers, owner)
            atexit.register(libc["__cxa_finalize"], owner)
        else:
            libc.pthread_atfork(*self._handlers)

    def _exempt(self) -> None:
        """Skips the pause for `os.fork`. That is safe anyway, and holds locks that the event loop may need before it can pause."""
        self._forks[_thread.get_native_id()] = None

    def _before(self) -> None:
        """Runs in the forking thread. Returns once the loop's thread is blocked, and no lookup of a name is running."""
        thread = _thread.get_native_id()
        if os.getpid() != self._process or thread in self._forks or asyncio._get_running_loop() is self._loop:
            return
        # Two locks, used as events: the loop's thread releases `paused`, and then waits until `_after` releases `resumed`.
        paused = self._new_lock()
        resumed = self._new_lock()
        paused.acquire()
        resumed.acquire()
        self._forks[thread] = resumed
        # If the loop's thread lost the GIL between these two calls, this thread would fork while that one waits for the GIL. `map` makes
        # both calls from C, where Python does not switch threads.
        pause = map(methodcaller("__call__"), [paused.release, resumed.acquire])
        self._loop.call_soon_threadsafe(lambda: list(pause))
        until = time.monotonic() + PAUSE_WITHIN_S
        paused.acquire(timeout=PAUSE_WITHIN_S)
        while LOOKUPS and time.monotonic() < until:
            self._sleep(SETTLE_S)
        self._sleep(SETTLE_S)

    def _after(self) -> None:
        resumed = self._forks.pop(_thread.get_native_id(), None)
        if resumed:
            resumed.release()
