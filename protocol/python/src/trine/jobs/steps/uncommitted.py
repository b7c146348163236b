"""Finds the writes of a stored step that are still in an open database transaction.

A suspension rolls that transaction back, and the next run skips the step. This sees SQLite, Postgres and MySQL, also behind Django and SQLAlchemy,
if the connection is Django's or is within reach of the step's function. It queries a database only while a transaction is open.

1. `Uncommitted.before` collects the connections that the function refers to, and takes a `Mark` of each open transaction.
2. `after` takes the marks again. If one has changed, the step has written and not committed.
3. When the job halts, `step` tells whether such a transaction is still open. The job then dies rather than lose the writes.

`_MARKERS` says how to take a mark from each driver. It goes by the names of classes, so that no driver has to be imported.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any, NamedTuple

from . import mysql_writes

# How many references lie between a step and its connection at most, as in function -> object -> connection.
REACH = 3
# The values of libpq's `PQtransactionStatus`.
_ACTIVE, _IN_TRANSACTION, _IN_ERROR = 1, 2, 3
# The id of the open transaction and a count of written rows. There is no row if the transaction has no id yet, as before its first write.
_WRITES = """SELECT id, (SELECT sum(n_tup_ins + n_tup_upd + n_tup_del) FROM pg_stat_xact_user_tables)
FROM txid_current_if_assigned() AS id WHERE id IS NOT NULL"""
# The bit of MySQL's server status that shows an open transaction.
_MYSQL_IN_TRANSACTION = 1
# Stands in `Mark.writes` if the driver knows only the last statement, and that has written nothing.
_LAST_WAS_READ = object()
# The types in which no connection is looked for.
_PLAIN = frozenset({str, int, float, bool, bytes, dict, list, tuple, type(None), type, type(sys)})


class Mark(NamedTuple):
    """The state of an open transaction."""

    transaction: object
    """None if the database does not tell one transaction from the next."""
    writes: object
    """Changes with each write."""


Marks = list[tuple[object, Mark | None]]


class Uncommitted:
    def __init__(self) -> None:
        # By the id of the connection: a function that tells whether the transaction is still open, and the first step that has written there.
        self._written: dict[int, tuple[Callable[[], bool], str]] = {}

    def before(self, function: object, args: Iterable[object], kwargs: dict[str, object]) -> Marks:
        """Call this and `after` in the thread of the step's function."""
        if self._written:
            self.step()
        found = _of_django() if "django.db" in sys.modules else []
        _collect((function, *args, *kwargs.values()), getattr(function, "__module__", None), REACH, found)
        return [(connection, _mark(connection)) for connection in found] if found else []

    def after(self, name: str, marks: Marks) -> None:
        for connection, before in marks:
            mark = _mark(connection)
            if not mark or mark == before:
                continue
            has_only_read = before and mark.writes is _LAST_WAS_READ
            if not has_only_read:
                is_open = functools.partial(_is_open, connection, mark.transaction)
                self._written.setdefault(id(connection), (is_open, name))

    def after_asyncpg(self, name: str, before: dict[Any, Mark], after: dict[Any, Mark]) -> None:
        for connection, mark in after.items():
            if mark != before.get(connection):
                is_open = functools.partial(_is_open_in_asyncpg, connection, getattr(connection, "_top_xact", None))
                self._written.setdefault(id(connection), (is_open, name))

    def step(self) -> str:
        """The name of a step whose writes are not committed; empty for none. Forgets the transactions that have ended."""
        for key, (is_open, _) in list(self._written.items()):
            if not is_open():
                self._written.pop(key, None)
        return next((name for _, name in list(self._written.values())), "")


async def writes_of_asyncpg(marks: Marks) -> dict[Any, Mark]:
    """The marks of asyncpg's connections. It refuses a query during another one, so no other step may run meanwhile."""
    writes = {}
    for found, _ in marks:
        with suppress(Exception):  # It is closed or busy, or its transaction has failed.
            for connection in _asyncpg_behind(found):
                settings = connection.get_settings()
                may_ask = connection.is_in_transaction() and _is_postgres(functools.partial(hasattr, settings))
                if may_ask and (row := await connection.fetchrow(_WRITES)):
                    writes[connection] = Mark(*row)
    return writes


def ask_if_written(driver: Any) -> bool | None:
    """Whether the open transaction of a driver's connection may have written. None if the database does not tell.

    SQLite counts the changes of a connection, so its earlier transactions count too.
    """
    names = _class_names(type(driver))
    try:
        if "sqlite3.Connection" in names:
            return bool(driver.total_changes)
        speaks_postgres = "psycopg.Connection" in names or "psycopg2.connection" in names
        if speaks_postgres and _is_postgres(driver.info.parameter_status):
            is_busy = driver.info.transaction_status == _ACTIVE
            return is_busy or _of_postgres(driver, _ask_by_cursor) is not None
    except Exception:  # noqa: BLE001 - It is closed. The program learns that from its own next query.
        return True
    return None


def _asyncpg_behind(found: Any) -> list[Any]:
    names = _class_names(type(found))
    if "asyncpg.Connection" in names or "asyncpg.PoolConnectionProxy" in names:
        return [getattr(found, "_con", found)]
    connections = _connections_of(found.sync_session) if "sqlalchemy.AsyncSession" in names else set()
    if "sqlalchemy.AsyncConnection" in names and found.in_transaction():
        connections.add(found.sync_connection)
    return [driver for connection in connections for driver in _asyncpg_behind(connection.connection.driver_connection)]


def _is_open_in_asyncpg(connection: Any, transaction: object) -> bool:
    return not connection.is_closed() and connection.is_in_transaction() and getattr(connection, "_top_xact", None) is transaction


def _is_open(connection: object, transaction: object) -> bool:
    mark = _mark(connection)
    return mark is not None and mark.transaction in (None, transaction)


def _of_django() -> list[object]:
    with suppress(Exception):  # The settings may be missing.
        return list(sys.modules["django.db"].connections.all(initialized_only=True))
    return []


def _collect(values: Iterable[Any], module: str | None, reach: int, found: list[object]) -> None:
    """Adds to `found` the connections among these values, and those up to `reach` references away."""
    for value in values:
        kind: type = type(value)
        if kind in _PLAIN:
            continue
        if _marker(kind):
            if not any(value is known for known in found):
                found.append(value)
        elif reach and (referred := _referred(value, module)):
            _collect(referred, module, reach - 1, found)


def _referred(value: Any, module: str | None) -> list[object]:
    """The globals, closure, bound arguments or attributes of a value.

    This runs no code of the program, whose lazy objects could do anything. It skips the functions of other modules, which would take too
    long.
    """
    kind = type(value)
    if kind is FunctionType:
        if value.__module__ != module:
            return []
        referred = list(map(value.__globals__.get, value.__code__.co_names))
        for cell in value.__closure__ or ():
            with suppress(ValueError):  # The variable has no value yet.
                referred.append(cell.cell_contents)
        return referred
    if kind in (MethodType, BuiltinMethodType):
        return [value.__self__, getattr(value, "__func__", None)]
    if kind is functools.partial:
        return [*_referred(value.func, getattr(value.func, "__module__", None)), *value.args, *value.keywords.values()]
    try:
        attributes = object.__getattribute__(value, "__dict__")
    except (AttributeError, TypeError):
        return []
    return [part for part in list(attributes.values()) if _marker(type(part))]  # type: ignore[arg-type]


def _mark(connection: object) -> Mark | None:
    """None unless the connection is in a transaction that may have writes."""
    kind: type = type(connection)
    marker = _marker(kind)
    with suppress(Exception):  # It is closed or busy. The program learns that from its own next query.
        return marker(connection) if marker else None
    return None


def _of_postgres(connection: Any, ask: Callable[[Any], Mark | None]) -> Mark | None:
    status = connection.info.transaction_status
    if status == _IN_ERROR:
        return Mark(None, None)
    return ask(connection) if status == _IN_TRANSACTION and _is_postgres(connection.info.parameter_status) else None


def _is_postgres(has_parameter: Callable[[str], object]) -> bool:
    """Other databases speak this protocol too, and a query that fails would abort the transaction."""
    return bool(has_parameter("in_hot_standby")) and not has_parameter("crdb_version")


def _ask_by_cursor(connection: Any) -> Mark | None:
    with connection.cursor() as cursor:
        cursor.execute(_WRITES)
        row = cursor.fetchone()
    return Mark(*(row.values() if isinstance(row, dict) else row)) if row else None


def _ask_by_libpq(connection: Any) -> Mark | None:
    """Blocks the event loop for one round trip, so that no other task can use the connection meanwhile."""
    result = connection.pgconn.exec_(_WRITES.encode())
    return Mark(result.get_value(0, 0), result.get_value(0, 1)) if result.ntuples else None


def _of_django_connection(connection: Any) -> Mark | None:
    blocks = [block for block in connection.atomic_blocks if not getattr(block, "_from_testcase", False)]
    is_only_in_test = connection.atomic_blocks and not blocks
    if is_only_in_test:
        return None
    return _if_written(*mysql_writes.of_django(connection)) if connection.vendor == "mysql" else _mark(connection.connection)


def _of_sqlalchemy_connection(connection: Any) -> Mark | None:
    if connection.dialect.name in mysql_writes.DIALECTS:
        return _if_written(*mysql_writes.of_sqlalchemy(connection))
    return _mark(connection.connection.driver_connection) if connection.in_transaction() else None


def _if_written(transaction: object, writes: int) -> Mark | None:
    return Mark(transaction, writes) if writes else None


def _of_pymysql(connection: Any) -> Mark | None:
    """Sends no query, which would discard an unread result. A `SELECT` does not update the driver's copy of the status."""
    is_open = connection.open if hasattr(connection, "open") else not connection.closed
    if not is_open or not connection.server_status & _MYSQL_IN_TRANSACTION:
        return None
    last = getattr(connection, "_result", None)
    return Mark(None, last if last and last.affected_rows and not last.description else _LAST_WAS_READ)


def _connections_of(session: Any) -> set[Any]:
    """The connections that a session of SQLAlchemy has open. `Session.connection` would open one."""
    return {parts[0] for parts in getattr(session.get_transaction(), "_connections", {}).values()}


def _of_session(session: Any) -> Mark | None:
    for bind in filter(None, (session.bind, *getattr(session, "binds", {}).values())):
        mysql_writes.watch_engine(bind)
    transaction = session.get_transaction()
    connections = _connections_of(session)
    writes = (len(session.new), len(session.dirty), len(session.deleted), *filter(None, map(_mark, connections)))
    return Mark(transaction, writes) if any(writes) else None


_MARKERS: dict[str, Callable[[Any], Mark | None]] = {
    "sqlite3.Connection": lambda it: Mark(None, it.total_changes) if it.in_transaction and it.total_changes else None,
    "sqlite3.Cursor": lambda it: _mark(it.connection),
    "psycopg.Connection": lambda it: _of_postgres(it, _ask_by_cursor),
    "psycopg.AsyncConnection": lambda it: _of_postgres(it, _ask_by_libpq),
    "psycopg.BaseCursor": lambda it: _mark(it.connection),
    "psycopg2.connection": lambda it: None if it.async_ else _of_postgres(it, _ask_by_cursor),
    "psycopg2.cursor": lambda it: _mark(it.connection),
    "pymysql.Connection": _of_pymysql,
    "pymysql.Cursor": lambda it: _mark(it.connection),
    "aiomysql.Connection": _of_pymysql,
    "aiomysql.Cursor": lambda it: _mark(it.connection),
    # These two are only collected, for `writes_of_asyncpg`.
    "asyncpg.Connection": lambda _: None,
    "asyncpg.PoolConnectionProxy": lambda _: None,
    "django.BaseDatabaseWrapper": _of_django_connection,
    "sqlalchemy.Connection": _of_sqlalchemy_connection,
    "sqlalchemy.AsyncConnection": lambda it: _mark(it.sync_connection),
    "sqlalchemy.Session": _of_session,
    "sqlalchemy.AsyncSession": lambda it: _mark(it.sync_session),
}


@functools.lru_cache(maxsize=1024)
def _marker(kind: type) -> Callable[[Any], Mark | None] | None:
    return next((_MARKERS[name] for name in _class_names(kind) if name in _MARKERS), None)


def _class_names(kind: type) -> list[str]:
    return [f"{str(base.__module__).partition('.')[0]}.{base.__name__}" for base in kind.__mro__]
