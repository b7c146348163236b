"""The database connections of Django, if the program has loaded its ORM.

Django keeps a connection for each thread, and replaces it only between requests. A worker has none, so one connection that the server has
dropped would fail every later job of its thread.
"""

from __future__ import annotations

import importlib
import sys
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

# The latest request to asgiref's thread for a health check.
_health_check_request: Future[None] | None = None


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


def request_health_checks() -> None:
    """For `CONN_HEALTH_CHECKS`: has Django check each connection of the async tasks before its next query, as in a new request.

    Those connections belong to one thread of asgiref, which may be busy with a long query of another job. It works in order, so the
    request comes before the queries of this job, which need not wait for it.
    """
    global _health_check_request
    db = sys.modules.get("django.db")
    if not db:
        return
    last = _health_check_request
    if last and not (last.running() or last.done()):  # It is still in line, and serves this job too.
        return
    with suppress(Exception):
        if any(settings["CONN_HEALTH_CHECKS"] for settings in db.connections.settings.values()):
            thread = sys.modules["asgiref.sync"].SyncToAsync.single_thread_executor
            _health_check_request = thread.submit(_forget_health_checks, db)


def _forget_health_checks(db: Any) -> None:
    for connection in db.connections.all(initialized_only=True):
        # A connection that is replaced in an open transaction would lose a part of it.
        if connection.autocommit:
            connection.health_check_done = False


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
