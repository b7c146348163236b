"""Counts the writes of a MySQL transaction behind Django or SQLAlchemy, with any driver.

MySQL tells only a privileged user whether a transaction has written, so this watches the statements.

`uncommitted` compares the count before and after a step, to find writes that a suspension of the job would roll back.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

DIALECTS = ("mysql", "mariadb")
_WRITES: WeakKeyDictionary[object, int] = WeakKeyDictionary()


class _Counter:
    """A hook for `on_commit`, which Django keeps exactly as long as the writes are open."""

    writes = 0

    def __call__(self) -> None:
        """Nothing is left to do after the commit."""


def of_django(connection: Any) -> tuple[object, int]:
    """What stands for the open transaction, and its writes since the first call."""
    if _count_for_django not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _count_for_django)  # `execute_wrapper` removes the last one.
    counter = _counter_of(connection)
    return counter, counter.writes if counter else 0


def of_sqlalchemy(connection: Any) -> tuple[object, int]:
    """The open transaction, and its writes since its engine is watched."""
    watch_engine(connection)
    transaction = connection.get_transaction()
    return transaction, _WRITES.get(transaction, 0) if transaction else 0


def watch_engine(bind: Any) -> None:
    event = sys.modules["sqlalchemy.event"]
    if bind.dialect.name in DIALECTS and not event.contains(bind.engine, "after_cursor_execute", _count_for_sqlalchemy):
        event.listen(bind.engine, "after_cursor_execute", _count_for_sqlalchemy)


def _has_written(cursor: Any, sql: str) -> bool:
    """Whether a statement has changed rows."""
    if cursor.rowcount <= 0:
        return False
    returns_rows = bool(cursor.description)
    # MariaDB has `INSERT ... RETURNING`, which returns rows as a query does.
    return not returns_rows or sql.lstrip()[:7].upper().startswith(("INSERT", "REPLACE", "DELETE"))


def _counter_of(connection: Any) -> _Counter | None:
    return next((hook for _savepoints, hook, *_ in connection.run_on_commit if isinstance(hook, _Counter)), None)


def _count_for_django(execute: Callable[..., object], sql: str, params: object, many: bool, context: dict[str, Any]) -> object:
    result = execute(sql, params, many, context)
    connection = context["connection"]
    if connection.in_atomic_block and _has_written(context["cursor"], str(sql)):
        counter = _counter_of(connection)
        if not counter:
            counter = _Counter()
            connection.on_commit(counter)
        counter.writes += 1
    return result


def _count_for_sqlalchemy(connection: Any, cursor: Any, sql: str, *_: object) -> None:
    transaction = connection.get_transaction()
    commits_at_once = getattr(connection, "_is_autocommit_isolation", bool)()
    if transaction and not commits_at_once and _has_written(cursor, sql):
        _WRITES[transaction] = _WRITES.get(transaction, 0) + 1
