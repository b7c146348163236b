"""Runs a statement in the caller's own transaction, whether that is of psycopg, asyncpg, SQLAlchemy or Django.

`task.options(via=connection)` inserts its row of the outbox this way. No driver is imported: whoever has a connection has done that.
"""

from __future__ import annotations

import functools
import importlib
import re
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

from . import TABLE

Rows = Sequence[Sequence[Any]]


class Driver(NamedTuple):
    """Takes a statement with `$1`, `$2` and so on in their order, and their values. Returns its rows. An async connection has no `run`."""

    run: Callable[[str, Sequence[object]], Rows] | None
    arun: Callable[[str, Sequence[object]], Awaitable[Rows]]

    def blocking(self, sql: str, values: Sequence[object]) -> Rows:
        if self.run is None:
            raise TypeError("an async connection needs `await`: use the task of `trine.connect`, not that of `trine.sync`")
        return self.run(sql, values)


def is_a(value: object, module: str, *names: str) -> bool:
    """`isinstance` for the classes of a module that may not be installed."""
    loaded = sys.modules.get(module)
    return loaded is not None and isinstance(value, tuple(getattr(loaded, name) for name in names))


def is_django(value: object) -> bool:
    return is_a(value, "django.utils.connection", "ConnectionProxy") or is_a(value, "django.db.backends.base.base", "BaseDatabaseWrapper")


def in_django_thread(function: Callable[..., Any]) -> Callable[..., Awaitable[Any]]:
    """Async code of Django has its connection in a thread of asgiref."""
    wrapped: Callable[..., Awaitable[Any]] = importlib.import_module("asgiref.sync").sync_to_async(function)
    return wrapped


def driver_of(via: Any) -> Driver:
    if is_a(via, "psycopg", "Connection"):
        return _blocking(functools.partial(_psycopg, via))
    if is_a(via, "psycopg", "AsyncConnection"):
        return Driver(None, functools.partial(_psycopg_async, via))
    if is_a(via, "asyncpg", "Connection"):  # also one that a pool has lent
        return Driver(None, lambda sql, values: via.fetch(sql, *values))
    if is_a(via, "sqlalchemy.orm", "Session", "scoped_session") or is_a(via, "sqlalchemy.engine", "Connection"):
        return _blocking(functools.partial(_sqlalchemy, via))
    if is_a(via, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        return driver_of(via())
    if is_a(via, "sqlalchemy.ext.asyncio", "AsyncSession", "AsyncConnection"):
        return Driver(None, functools.partial(via.run_sync, _sqlalchemy))
    if is_django(via):
        run = functools.partial(_django, via)
        return Driver(run, lambda sql, values: in_django_thread(run)(sql, values))
    # The text of a connection, or one that is given in its place, may have a password.
    raise TypeError(
        f"`via` is the connection that has the transaction, not a {type(via).__name__}: one of psycopg 3, asyncpg or Django, "
        "or a session or connection of SQLAlchemy"
    )


def _blocking(run: Callable[[str, Sequence[object]], Rows]) -> Driver:
    """The connection belongs to the caller's thread, so async code blocks here as in its other statements."""

    async def arun(sql: str, values: Sequence[object]) -> Rows:
        return run(sql, values)

    return Driver(run, arun)


@functools.lru_cache(maxsize=16)
def _with_placeholders(sql: str, placeholder: str) -> str:
    return re.sub(r"\$(\d)", placeholder, sql)


def _psycopg(connection: Any, sql: str, values: Sequence[object]) -> Rows:
    # The connection's own factories may expect other placeholders, and make other rows.
    psycopg = sys.modules["psycopg"]
    with psycopg.Cursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
        cursor.execute(_with_placeholders(sql, "%s"), values)
        return cursor.fetchall() if cursor.rownumber is not None else []


async def _psycopg_async(connection: Any, sql: str, values: Sequence[object]) -> Rows:
    psycopg = sys.modules["psycopg"]
    async with psycopg.AsyncCursor(connection, row_factory=psycopg.rows.tuple_row) as cursor:
        await cursor.execute(_with_placeholders(sql, "%s"), values)
        return await cursor.fetchall() if cursor.rownumber is not None else []


@functools.cache
def sqlalchemy_write() -> Any:
    """A statement that a routing session takes to its primary. The router in SQLAlchemy's manual does not count an INSERT as a write."""
    sqlalchemy = sys.modules["sqlalchemy"]
    return sqlalchemy.Table(TABLE, sqlalchemy.MetaData()).update()


def _sqlalchemy(session: Any, sql: str, values: Sequence[object]) -> Rows:
    statement = sys.modules["sqlalchemy"].text(_with_placeholders(sql, r":p\1"))
    routing = {"bind_arguments": {"clause": sqlalchemy_write()}} if hasattr(session, "get_bind") else {}
    # Sending is no reason to flush objects that are not complete yet.
    with getattr(session, "no_autoflush", nullcontext()):
        result = session.execute(statement, {f"p{number}": value for number, value in enumerate(values, 1)}, **routing)
    return result.all() if result.returns_rows else []


def _django(connection: Any, sql: str, values: Sequence[object]) -> Rows:
    with connection.cursor() as cursor:
        cursor.execute(_with_placeholders(sql, "%s"), values)
        return cursor.fetchall() if cursor.description else []
