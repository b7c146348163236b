"""Keeps a result out of the cache if it may come from rows that a transaction of Django has not committed.

Other callers would see those rows before the commit, and still after a rollback. Storing the result at the commit is no way out: the fill
lease would hold up the other callers until then, and without the lease an invalidation in between would go unnoticed.

Most transactions only read, such as the usual request under `ATOMIC_REQUESTS`, and their results are stored. Postgres and SQLite tell
whether a transaction has written. With other databases the statements of each connection are watched, once a result was computed in a
transaction of such a database. If in doubt, a transaction counts as having written.
"""

from __future__ import annotations

import functools
import importlib
import sys
from typing import Any
from weakref import WeakSet

from ..jobs.steps import mysql_writes
from ..jobs.steps.uncommitted import ask_if_written
from ..transactions import with_django

# The connections whose statements have been watched since before their current transaction.
_WATCHED: WeakSet[Any] = WeakSet()


def sees_uncommitted_rows() -> bool:
    """Whether this thread is in a transaction that has written. Ask after the computation, which may write too."""
    return any(map(_has_written, with_django.connections()))


async def coroutine_sees_uncommitted_rows() -> bool:
    """The same for a coroutine. Its queries are part of a transaction only if a thread with one waits for it in `async_to_sync`."""
    bridges = sys.modules.get("asgiref.sync")
    if bridges is None or not getattr(bridges.AsyncToSync.executors, "current", None):
        return False
    return bool(await bridges.sync_to_async(sees_uncommitted_rows)())


def _has_written(database: Any) -> bool:
    if database.connection is None or (database.autocommit and not database.in_atomic_block):
        return False
    # Django's `TestCase` wraps each test in a transaction, whose rows stand for committed ones.
    is_only_in_test = database.in_atomic_block and all(getattr(block, "_from_testcase", False) for block in database.atomic_blocks)
    if is_only_in_test:
        return False
    answer = ask_if_written(database.connection)
    if answer is not None:
        return answer
    # Django tells nobody when a transaction ends that is managed by hand.
    if not database.in_atomic_block or not database.commit_on_exit:
        return True
    if database in _WATCHED:
        _transaction, writes = mysql_writes.of_django(database)
        return writes > 0

    # The earlier statements of this transaction are unknown, so the watch begins with the next transaction, or the next connection.
    database.on_commit(functools.partial(_watch, database))
    signals = importlib.import_module("django.db.backends.signals")
    signals.connection_created.connect(_watch, sender=type(database))
    return True


def _watch(connection: Any, **_signal: object) -> None:
    mysql_writes.of_django(connection)
    _WATCHED.add(connection)
