"""Helpers for the client's background work, such as pings and keep-alives, which outlives the call that has started it.

That work must not keep a client alive that the program has dropped, and must not be caught half-way when uWSGI forks its workers.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar

from .green import Green

A = TypeVar("A")

# The hosts whose names a thread is looking up. `trine._client.names` fills it, and `trine._runtime.uwsgi_forks` delays a fork for them.
LOOKUPS: set[object] = set()


def detached(work: Coroutine[Any, Any, A]) -> asyncio.Task[A]:
    """A task without the caller's context variables. These may refer to the client, which then would never count as dropped."""
    task: asyncio.Task[A] = Context().run(asyncio.get_running_loop().create_task, work)
    # If the program drops its event loop, asyncio logs an error for each unfinished task, unless that is marked like its own helpers.
    with suppress(AttributeError):
        task._log_destroy_pending = False  # type: ignore[attr-defined]  # noqa: SLF001
    return task


def _is_uwsgi_master() -> bool:
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "worker_id") and not (uwsgi.worker_id() or uwsgi.mule_id())


def prepare_for_forks(loop: asyncio.AbstractEventLoop, green: Green | None) -> None:
    """In uWSGI's master process, makes forks safe beside an event loop that has a thread of its own. Does nothing elsewhere."""
    if _is_uwsgi_master():
        with suppress(ImportError, OSError, AttributeError):  # This Python cannot call C.
            from .uwsgi_forks import Pause

            Pause(loop, green).register()


def may_work_when_idle() -> bool:
    """False in the process from which uWSGI forks its workers, because uWSGI forks without Python's hooks.

    A new worker would then read inherited copies that no write invalidates. So a client there keeps no copies, and lets its connections
    and sessions lapse. A later call replaces them, as after a freeze.
    """
    return not _is_uwsgi_master()
