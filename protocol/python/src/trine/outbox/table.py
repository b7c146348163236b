"""The relay's statements."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from .. import wire
from . import ASLEEP, TABLE
from .rows import COLUMNS, Row

Error = psycopg.Error

# What one poll takes of each queue, of a queue that has just refused rows for now, and of all bodies.
ROWS_OF_QUEUE_MAX, ROWS_OF_SLOW_QUEUE_MAX, BYTES_MAX = 256, 16, 16 * wire.VALUE_BYTES_MAX
# A server that has vanished must not keep its relay in office. The address may say otherwise.
DEFAULTS = {"application_name": "trine-outbox", "connect_timeout": 10, "keepalives_idle": 5, "keepalives_interval": 2, "tcp_user_timeout": 15_000}

# Ids commit out of order, so there is no cursor. The index is read queue by queue, so no backlog is in the way of another queue.
# With `=` in place of BETWEEN, the planner may walk the primary key through such a backlog.
TAKE = f"""
WITH RECURSIVE queues (name) AS (
    (SELECT queue FROM {TABLE} WHERE error IS NULL ORDER BY queue LIMIT 1)
    UNION ALL
    SELECT (SELECT queue FROM {TABLE} WHERE error IS NULL AND queue > name ORDER BY queue LIMIT 1) FROM queues WHERE name IS NOT NULL
)
SELECT id, uuid, queue, body, options FROM (
    SELECT *, sum(octet_length(body)) OVER (ORDER BY row_index, id) AS bytes FROM queues, LATERAL (
        SELECT {COLUMNS}, row_number() OVER (ORDER BY queue, id) AS row_index FROM {TABLE}
        WHERE error IS NULL AND queue BETWEEN name AND name AND id NOT IN (SELECT unnest(%(sent)s::bigint[])) ORDER BY queue, id
        LIMIT CASE WHEN name = ANY (%(slow)s::text[]) THEN {ROWS_OF_SLOW_QUEUE_MAX} ELSE {ROWS_OF_QUEUE_MAX} END
    ) AS first WHERE name <> ALL (%(busy)s::text[])
) AS taken WHERE coalesce(bytes, 0) <= {BYTES_MAX} ORDER BY row_index, id LIMIT %(count)s"""
IDENTITY = f"""
SELECT left(encode(sha256(convert_to(concat_ws('/', system_identifier, current_database(), relnamespace::regnamespace), 'UTF8')), 'hex'), 16)
FROM pg_control_system(), pg_class WHERE oid = '{TABLE}'::regclass"""
MEASURE = f"""
SELECT coalesce((SELECT extract(epoch FROM clock_timestamp() - created_at) FROM {TABLE} WHERE error IS NULL ORDER BY id LIMIT 1), 0),
    (SELECT count(*) FROM {TABLE} WHERE error IS NOT NULL)"""


class Address:
    """Where the database is. No message shows the address, since it may have a password."""

    def __init__(self, dsn: str) -> None:
        try:
            given = conninfo_to_dict(re.sub(r"^(postgres(?:ql)?)\+\w+://", r"\1://", dsn))  # SQLAlchemy's URLs name a driver
        except (Error, ValueError):
            given = {}
        # A part of a password with a bare `@` or `/` would count as the host or the database, and appear in errors.
        if not given or any("@" in str(given.get(name, "")) for name in ("host", "port", "dbname")):
            raise ValueError("the outbox is a URL such as postgresql://user@host/database, with %40 for @ and %2F for / in a password, or `host=... dbname=...`")
        self._settings: dict[str, Any] = {**DEFAULTS, **given, "client_encoding": "UTF8"}

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Table]:
        connection = await psycopg.AsyncConnection.connect(autocommit=True, **self._settings)
        try:
            # The statistics of a table that is mostly empty mislead the planner, and psycopg keeps its plans.
            await connection.execute("SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off")
            yield Table(connection)
        finally:
            await connection.close()


def explain(error: Error) -> str:
    if isinstance(error, psycopg.errors.UndefinedTable):
        return f"there is no table {TABLE}: create it with `trine.outbox.SCHEMA`"
    return str(error).partition("\n")[0]


def _array(ids: Iterable[int]) -> str:
    """psycopg takes long to write a list."""
    return "{" + ",".join(map(str, ids)) + "}"


class Table:
    """One connection. Each statement is a transaction."""

    def __init__(self, connection: psycopg.AsyncConnection[Any]) -> None:
        self._connection = connection

    async def _one(self, sql: str) -> Any:
        return await (await self._connection.execute(sql)).fetchone()

    async def prepare_to_write(self) -> str:
        """Fails on a replica, or without the privileges. Returns a name that is the same for each address of this table."""
        # Trine forgets that it has a row once the row is deleted, so no crash may undo that.
        await self._one("SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'")
        await self.delete([])
        await self.park({})
        return str((await self._one(IDENTITY))[0])

    async def prepare_to_take(self) -> None:
        # Planning would take most of the time of a poll.
        await self._connection.execute("SET plan_cache_mode = force_generic_plan")

    async def take(self, count: int, busy: Collection[str], slow: Collection[str], sent: Iterable[int]) -> list[Row]:
        """The first rows of each queue that is not `busy`, without those that are `sent`. Those of one queue are in their order."""
        asked = {"count": count, "busy": list(busy), "slow": list(slow), "sent": _array(sent)}
        return list(map(Row._make, await (await self._connection.execute(TAKE, asked)).fetchall()))

    async def delete(self, ids: Iterable[int]) -> None:
        await self._connection.execute(f"DELETE FROM {TABLE} WHERE id = ANY (%s::bigint[])", [_array(ids)])

    async def delete_sent(self, rows: Collection[tuple[int, str]]) -> int:
        """Takes ids with their UUIDs: another table, or this one after a restore, has the same ids for other rows."""
        sql = f"DELETE FROM {TABLE} WHERE (id, uuid::text) IN (SELECT * FROM unnest(%s::bigint[], %s::text[]))"
        return (await self._connection.execute(sql, [_array(row[0] for row in rows), [row[1] for row in rows]])).rowcount

    async def park(self, errors: Mapping[int, str]) -> None:
        sql = f"UPDATE {TABLE} SET error = why FROM unnest(%s::bigint[], %s::text[]) AS given (row, why) WHERE id = given.row"
        await self._connection.execute(sql, [_array(errors), [error.replace("\0", "") for error in errors.values()]])

    async def measure(self) -> tuple[float, int]:
        """The age of the oldest row that waits, and the number of parked ones."""
        age_s, parked = await self._one(MEASURE)
        return max(float(age_s), 0), parked

    async def ask_for_notices(self) -> bool:
        """Returns whether each writer notifies from now on. That fails while one that did not is in its transaction."""
        return bool((await self._one(f"SELECT pg_try_advisory_lock({ASLEEP})"))[0])

    async def end_notices(self) -> None:
        await self._one(f"SELECT pg_advisory_unlock({ASLEEP})")

    async def notices(self) -> AsyncIterator[None]:
        """Yields once it listens, and then for each notice."""
        await self._connection.execute(f"LISTEN {TABLE}")
        yield
        async for _ in self._connection.notifies():
            yield
