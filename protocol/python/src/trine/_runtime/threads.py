"""Runs what blocks beside the event loop.

asyncio's default pool belongs to the program, which may have filled it. And Python joins its threads at exit, even one that hangs.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import threading
from collections.abc import Callable
from typing import TypeVar

A = TypeVar("A")


async def in_own_thread(call: Callable[[], A], name: str) -> A:
    """Like `asyncio.to_thread`, in a daemon thread that ends with the call."""
    outcome: concurrent.futures.Future[A] = concurrent.futures.Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(call())
        except BaseException as error:  # noqa: BLE001 - its caller gets it
            outcome.set_exception(error)

    threading.Thread(target=contextvars.copy_context().run, args=[run], name=name, daemon=True).start()
    return await asyncio.wrap_future(outcome)
