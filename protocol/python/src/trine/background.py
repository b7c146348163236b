"""Work that outlives the call that has caused it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar

A = TypeVar("A")


def detached(work: Coroutine[Any, Any, A]) -> asyncio.Task[A]:
    """A task without the caller's context variables. These may refer to the client, which then would never count as dropped."""
    return Context().run(asyncio.get_running_loop().create_task, work)


def _is_uwsgi_master() -> bool:
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "worker_id") and not (uwsgi.worker_id() or uwsgi.mule_id())


def prepare_for_thread() -> None:
    """Makes uWSGI fork as `os.fork` does. By default it forks without the GIL, and the worker hangs if our thread holds that just then."""
    if _is_uwsgi_master():
        # Only its C interface can set an option, and a uWSGI that is loaded as a library may hide that.
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            ctypes.PyDLL(None).uwsgi_manage_opt(b"py-call-uwsgi-fork-hooks", None)


def may_work_when_idle() -> bool:
    """False in the process from which uWSGI forks its workers, because an old uWSGI lacks the option of `prepare_for_thread`.

    A new worker would then read inherited copies that no write invalidates. So a client there keeps no copies, and lets its connections
    and sessions lapse. A later call replaces them, as after a freeze.
    """
    return not _is_uwsgi_master()
