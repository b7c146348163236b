"""The database connections of Django, if the program has loaded its ORM.

Django keeps a connection for each thread, and replaces it only between requests. A worker has none, so one connection that the server has
dropped would fail every later job of its thread.
"""

from __future__ import annotations

import importlib
import sys
from contextlib import suppress
from typing import Any


def close_old_connections() -> None:
    """Closes the connections of this thread that are broken or older than `CONN_MAX_AGE`, as Django does around a request."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):  # The settings may be missing, and the outcome of a job does not depend on this.
            db.close_old_connections()


def close_connections() -> None:
    """Closes the connections of a thread that ends."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            db.connections.close_all()


async def close_broken_connections() -> None:
    """Async tasks query in one thread of asgiref. Another job may be reading from its connection, so only a broken one is closed."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            sync_to_async = importlib.import_module("asgiref.sync").sync_to_async
            close_in_thread = sync_to_async(_close_broken)
            await close_in_thread(db)


def _close_broken(db: Any) -> None:
    for connection in db.connections.all(initialized_only=True):
        is_open = connection.connection is not None
        if is_open and connection.errors_occurred and not connection.is_usable():
            connection.close()
