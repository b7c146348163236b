"""Work that outlives the call that has caused it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, TypeVar

A = TypeVar("A")


def detached(work: Coroutine[Any, Any, A]) -> asyncio.Task[A]:
    """A task without the caller's context variables. These may refer to the client, which then would never count as dropped."""
    return Context().run(asyncio.get_running_loop().create_task, work)


def may_work_when_idle() -> bool:
    """False in the process from which uWSGI forks its workers, which it does without the GIL and without Python's hooks.

    A new worker would hang if the client's thread were running at that instant, and would read inherited copies that no write invalidates.
    So a client there keeps no copies, and lets its connections and sessions lapse. A later call replaces them, as after a freeze.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    return not hasattr(uwsgi, "worker_id") or bool(uwsgi.worker_id() or uwsgi.mule_id())
