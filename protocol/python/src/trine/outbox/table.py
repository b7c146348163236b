"""The SQL with which the relay reads, deletes and parks the rows of the outbox. `term` decides when.

A row *waits* while its `error` is null, and is *parked* once the cluster has refused it for good. `sent` in a statement are the ids of the
rows that are sent and not yet deleted. `$uuid` is the column with the UUIDs, by the name that it had when the connection was opened. So
each statement that reads rows fails once the table has another prefix.

`TAKE` is the ordinary poll. The `TAKE_SIGNAL...` statements run only for a queue that takes no jobs for now. They find the signals in its
backlog, which may be all that can make room there.

A signal names its job by a unique key. Its *receiver* is the job that a relay has found under that key. It is stored in the row before the
signal is sent, so that a repetition cannot reach a later job with the same key.
"""

from __future__ import annotations

import json
import logging
import re
import time
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Any, NamedTuple

import psycopg

from .. import wire
from ..worker.logs import log_event
from . import ASLEEP, PREFIX_PATTERN, TABLE, UUID_COLUMN
from .connection import Address, Connection, Error, Unusable
from .rows import CONTENT, Receiver, Row, RowKey

# What one poll takes of each queue, of a queue that has just refused rows for now, and of all bodies.
ROWS_OF_QUEUE_MAX, ROWS_OF_SLOW_QUEUE_MAX, BYTES_MAX = 256, 16, 16 * wire.VALUE_BYTES_MAX
PAGE_ROWS = 2000
# How often a second connection finds out whether the address still leads to the same server.
REDIAL_S = 60.0
# What one row can do to a statement that reads it, for example with a byte that has no form in UTF-8.
UNREADABLE = (psycopg.DataError, psycopg.errors.ProgramLimitExceeded)

COLUMNS = f"id, $uuid::text AS uuid, {CONTENT}"
# `queues` skips through the index to list the distinct queues, and each gives its first rows, until their bodies reach `BYTES_MAX`.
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
UNIQUE_KEY = "coalesce(options -> 'signal' ->> 'unique', options -> 'unique' ->> 'key')"
# This condition saves sorting a backlog without signals.
HAS_SIGNALS = f"EXISTS (SELECT FROM {TABLE} WHERE error IS NULL AND queue = %(queue)s AND options ? 'signal')"
# The signals of a queue that have no earlier row of a job with their unique key.
TAKE_SIGNALS = f"""
SELECT id, uuid::text FROM (
    SELECT id, $uuid AS uuid, bool_and(options ? 'signal') OVER (PARTITION BY {UNIQUE_KEY} ORDER BY id) AS is_free
    FROM {TABLE} WHERE error IS NULL AND queue = %(queue)s AND options ?| ARRAY['signal', 'unique']
) AS keyed
WHERE is_free AND id NOT IN (SELECT unnest(%(sent)s::bigint[])) AND {HAS_SIGNALS}
ORDER BY id LIMIT {ROWS_OF_QUEUE_MAX}"""
TAKE_SIGNALS_OF_KEYS = f"""
SELECT id, $uuid::text FROM {TABLE}
WHERE error IS NULL AND queue = %(queue)s AND options -> 'signal' ->> 'unique' = ANY (%(keys)s::text[]) AND id NOT IN (SELECT unnest(%(sent)s::bigint[]))
ORDER BY id LIMIT {ROWS_OF_QUEUE_MAX}"""
# Whether a job's row is dropped if another job holds its unique key.
IS_PLAIN = """NOT (options @> '{"unique": {"replace": true}}' OR options @> '{"unique": {"again": true}}')"""
# One page of the signals that do have an earlier row of a job with their unique key, together with those rows. Such a job may be a
# duplicate, which even a full queue accepts, and then its signals can follow.
# - `waiting` is the queue's backlog. `is_behind` marks a row that follows another one with its ordering key.
# - `keyed` skips the unique keys of earlier pages, and finds the first job and the last signal of each other one.
# - `signalled` keeps the keys that have a job before a signal, each from its first row to its last signal. `remaining` counts these rows
#   before they are cut to a page, which tells whether another page follows.
TAKE_SIGNALLED = f"""
WITH waiting AS (
    SELECT id, $uuid AS uuid, octet_length(body) AS size, {UNIQUE_KEY} AS unique_key, options ? 'signal' AS is_signal,
        options ->> 'key' <> '' AND row_number() OVER (PARTITION BY options ->> 'key' ORDER BY id) > 1 AS is_behind
    FROM {TABLE} WHERE error IS NULL AND queue = %(queue)s AND id NOT IN (SELECT unnest(%(sent)s::bigint[]))
), keyed AS (
    SELECT *, max(id) FILTER (WHERE is_signal) OVER same_key AS last_signal, min(id) FILTER (WHERE NOT is_signal) OVER same_key AS first_job
    FROM waiting WHERE hashtext(unique_key) > %(after)s::bigint WINDOW same_key AS (PARTITION BY unique_key)
)
SELECT id, uuid::text, is_behind, key_hash, remaining FROM (
    SELECT *, hashtext(unique_key) AS key_hash, count(*) OVER () AS remaining, sum(size) OVER (ORDER BY hashtext(unique_key), id) - size AS bytes_before
    FROM keyed WHERE first_job < last_signal AND id <= last_signal
) AS signalled WHERE bytes_before < {BYTES_MAX} AND {HAS_SIGNALS} ORDER BY key_hash, id LIMIT {ROWS_OF_QUEUE_MAX}"""
# The pages go by the hashes of the keys, since a key itself may be unreadable. This is less than any hash.
FIRST_PAGE = -(2**32)
PARKED_JOBS = f"""
SELECT min(id), {UNIQUE_KEY}, {IS_PLAIN} FROM {TABLE}
WHERE error IS NOT NULL AND queue = %(queue)s AND NOT options ? 'signal' AND {UNIQUE_KEY} = ANY (%(keys)s::text[]) GROUP BY 2, 3"""
# Matches rows by `RowKey`. The ids use the index. `IS TRUE` makes Postgres look the UUIDs up in a hash table. A bare IN would become a
# join, which is a nested loop if the planner takes the table for empty.
HAS_KEY = "id = ANY (%(ids)s::bigint[]) AND ($uuid::text IN (SELECT unnest(%(uuids)s::text[]))) IS TRUE"
CLEAR_RECEIVER = "options = options #- ARRAY['signal', 'receiver']"
# What makes an `Identity`, and then whether the database is read-only, the role may write, and row-level security applies.
CHECK = f"""
SELECT left(encode(sha256(convert_to(concat_ws('/', system_identifier, current_database(), relnamespace::regnamespace), 'UTF8')), 'hex'), 16),
    pg_postmaster_start_time(),
    ARRAY({UUID_COLUMN})::text[],
    current_setting('transaction_read_only')::bool,
    has_table_privilege(oid, 'DELETE') AND has_column_privilege(oid, 'error', 'UPDATE'),
    row_security_active(oid)
FROM pg_control_system(), pg_class WHERE oid = '{TABLE}'::regclass"""
# For each of SELECT, UPDATE and DELETE that has policies for this role: whether they allow every row.
POLICIES = f"""
SELECT bool_or(polpermissive AND allows_all) AND bool_and(polpermissive OR allows_all)
FROM unnest(ARRAY['r', 'w', 'd']) AS command, pg_policy, LATERAL (SELECT (pg_get_expr(polqual, polrelid) = 'true') IS TRUE AS allows_all) AS policy
WHERE polrelid = '{TABLE}'::regclass AND polcmd::text IN (command, '*')
    AND EXISTS (SELECT FROM unnest(polroles) AS grantee WHERE CASE WHEN grantee = 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END)
GROUP BY command"""
MEASURE = f"""
SELECT coalesce((SELECT extract(epoch FROM clock_timestamp() - created_at) FROM {TABLE} WHERE error IS NULL AND isfinite(created_at) ORDER BY id LIMIT 1), 0),
    (SELECT count(*) FROM {TABLE} WHERE error IS NOT NULL)"""
# How the stored error begins in the row of a signal that a relay of Trine 0.3.0 has parked.
SIGNAL_UNKNOWN = "`options` has no member 'signal'"
NEW_PREFIX = "the prefix of the outbox has changed, so the relay starts over"


class Identity(NamedTuple):
    """`name` is the same for each address and each replica of a table. `started` tells their servers apart."""

    name: str
    started: datetime
    uuid_column: str

    @property
    def prefix(self) -> str:
        return self.uuid_column.partition(":")[2]


class ParkedJob(NamedTuple):
    """`is_plain`: it has neither `replace` nor `again`."""

    id: int
    unique: str
    is_plain: bool


class SignalledPage(NamedTuple):
    """`behind` has the ids of the rows that follow a waiting row with their ordering key. After the last page, `next` is the first."""

    rows: list[Row]
    behind: set[int]
    next: int


def explain(error: Error) -> str:
    if isinstance(error, psycopg.errors.UndefinedTable):
        return f"there is no table {TABLE}: create it with `trine.outbox.SCHEMA`"
    if isinstance(error, psycopg.errors.UndefinedColumn) and "uuid" in (error.diag.message_primary or ""):
        return NEW_PREFIX
    return str(error).partition("\n")[0]


def _array(ids: Iterable[int]) -> str:
    """psycopg takes long to write a list."""
    return "{" + ",".join(map(str, ids)) + "}"


def _keys(rows: Collection[RowKey]) -> dict[str, object]:
    """The values of `HAS_KEY`."""
    uuids = json.dumps([uuid for _, uuid in rows])
    return {"ids": _array(number for number, _ in rows), "uuids": "{" + uuids[1:-1] + "}"}


async def _identify(connection: Connection) -> Identity:
    """Fails if a relay would miss rows here, or could not delete them."""
    ((name, started, columns, is_read_only, may_write, has_row_security),) = await connection.run(CHECK)
    if is_read_only:
        raise Unusable("the database is read-only: the address of the outbox must lead to the primary")
    if not may_write:
        raise Unusable(f"permission denied for table {TABLE}: grant SELECT, UPDATE and DELETE to the relay's role")
    if has_row_security and await connection.run(POLICIES) != [(True,)] * 3:
        raise Unusable(f"row-level security may hide rows of {TABLE}: give the relay's role a policy `FOR ALL USING (true)` and no restrictive one")
    if len(columns) != 1 or not re.fullmatch(f"uuid:?{PREFIX_PATTERN}", columns[0]):
        raise Unusable(f'{TABLE} needs one column that is named uuid, or with a prefix such as "uuid:shop.", but it has {columns}')
    return Identity(name, started, columns[0])


@asynccontextmanager
async def open_table(address: Address) -> AsyncIterator[Table]:
    async with address.connect() as connection:
        yield Table(connection, await _identify(connection))


class Table:
    """The outbox, through one connection."""

    def __init__(self, connection: Connection, identity: Identity) -> None:
        self._connection = connection
        self.identity = identity
        self.is_pooled = connection.is_pooled
        self._dialled_at = time.monotonic()

    async def _run(self, sql: str, values: Mapping[str, object] | None = None) -> list[Any]:
        return await self._connection.run(sql.replace("$uuid", f'"{self.identity.uuid_column}"'), values)

    async def check(self) -> None:
        """Fails if the table has become unusable, or the application writes elsewhere by now. Polls would just find no rows."""
        identity = await _identify(self._connection)
        if identity.prefix != self.identity.prefix:
            raise Unusable(NEW_PREFIX)
        if identity != self.identity or await self._has_address_moved():
            raise Unusable("the address of the outbox now leads to another server")

    async def _has_address_moved(self) -> bool:
        if time.monotonic() < self._dialled_at + REDIAL_S:
            return False
        self._dialled_at = time.monotonic()
        try:
            async with open_table(self._connection.address) as fresh:
                return fresh.identity != self.identity
        except Error:  # A full server or an expired password is no reason to give up a connection that works.
            return False

    async def prepare_to_take(self) -> None:
        if not self.is_pooled:
            # Planning would take most of the time of a poll.
            await self._run("SET plan_cache_mode = force_generic_plan")

    async def take(self, count: int, busy: Collection[str], slow: Collection[str], sent: Iterable[int]) -> list[Row]:
        """The first rows of each queue that is not `busy`, without those that are `sent`. Those of one queue are in their order."""
        asked = {"count": count, "busy": list(busy) or "{}", "slow": list(slow) or "{}", "sent": _array(sent)}
        try:
            return list(map(Row._make, await self._run(TAKE, asked)))
        except UNREADABLE:
            return await self._read(await self._run(f"SELECT id, uuid FROM ({TAKE}) AS polled ORDER BY id", asked))

    async def take_signals(self, queue: str, sent: Iterable[int]) -> list[Row]:
        """The first signals that need not wait for a job. This reads the queue's whole backlog."""
        return await self._read(await self._run(TAKE_SIGNALS, {"queue": queue, "sent": _array(sent)}))

    async def take_signals_of(self, queue: str, sent: Iterable[int], unique_keys: list[str]) -> list[Row]:
        """The first signals with these keys, whatever rows precede them. This reads the queue's whole backlog."""
        return await self._read(await self._run(TAKE_SIGNALS_OF_KEYS, {"queue": queue, "sent": _array(sent), "keys": unique_keys}))

    async def take_signalled(self, queue: str, sent: Iterable[int], page: int) -> SignalledPage:
        """Signals that wait for the row of a job, and those rows. This reads the queue's whole backlog."""
        found = await self._run(TAKE_SIGNALLED, {"queue": queue, "sent": _array(sent), "after": page})
        if not found:
            return SignalledPage([], set(), FIRST_PAGE)
        rows = await self._read(sorted((number, uuid) for number, uuid, *_ in found))
        behind = {number for number, _, is_behind, *_ in found if is_behind}
        *_, last_hash, remaining = found[-1]
        return SignalledPage(rows, behind, last_hash if remaining > len(found) else FIRST_PAGE)

    async def parked_jobs(self, queue: str, unique_keys: list[str]) -> list[ParkedJob]:
        return list(map(ParkedJob._make, await self._run(PARKED_JOBS, {"queue": queue, "keys": unique_keys})))

    async def _read(self, rows: Sequence[RowKey]) -> list[Row]:
        """Parks the rows that cannot be read. Postgres does not say which they are, so this bisects."""
        if not rows:
            return []
        try:
            return list(map(Row._make, await self._run(f"SELECT {COLUMNS} FROM {TABLE} WHERE {HAS_KEY} ORDER BY id", _keys(rows))))
        except UNREADABLE as error:
            if len(rows) == 1:
                await self.park({rows[0]: f"the row cannot be read: {explain(error)}"})
                return []
        middle = len(rows) // 2
        return await self._read(rows[:middle]) + await self._read(rows[middle:])

    async def oldest(self, count: int) -> AsyncIterator[list[RowKey]]:
        """In pages, because the work on all of them at once would keep the event loop from renewing leases."""
        sql = f"SELECT id, $uuid::text FROM {TABLE} WHERE id > %(after)s ORDER BY id LIMIT {PAGE_ROWS}"
        after = 0
        while count > 0 and (page := await self._run(sql, {"after": after})):
            yield page
            after, _ = page[-1]
            count -= len(page)

    async def delete(self, rows: Collection[RowKey]) -> int:
        sql = f"WITH deleted AS (DELETE FROM {TABLE} WHERE {HAS_KEY} RETURNING id) SELECT count(*) FROM deleted"
        ((count,),) = await self._run(sql, _keys(rows))
        return int(count)

    async def park(self, errors: Mapping[RowKey, str], queue: str = "", *, has_signals: bool = False) -> None:
        """Stores the error of each row, which takes it out of the polls.

        A signal loses its receiver. Otherwise a retry would go to that job again, and be dropped as a repetition if the job has ended.
        """
        # A relay that sends only jobs may lack the privilege to update `options`.
        also = f", {CLEAR_RECEIVER}" if has_signals else ""
        encoding = "utf-8" if self._connection.is_utf8 else "ascii"
        storable = [error.replace("\0", "").encode(encoding, "backslashreplace").decode() for error in errors.values()]
        sql = f"UPDATE {TABLE} SET error = (%(errors)s::text[])[array_position(%(ids)s::bigint[], id)]{also} WHERE {HAS_KEY}"
        await self._run(sql, {**_keys(errors), "errors": storable})
        for (number, _), error in errors.items():
            log_event("parked a row of the outbox", logging.ERROR, row=number, queue=queue, error=error)

    async def release_signals(self) -> None:
        """Retries the signals that a relay of 0.3.0 has parked."""
        await self._run(f"UPDATE {TABLE} SET error = NULL WHERE error IS NOT NULL AND starts_with(error, %(start)s)", {"start": SIGNAL_UNKNOWN})

    async def set_receiver(self, row: RowKey, receiver: Receiver) -> bool:
        """Returns False if the row is gone, or has a receiver."""
        sql = f"""UPDATE {TABLE} SET options = jsonb_set(options, ARRAY['signal', 'receiver'], %(receiver)s::jsonb)
            WHERE {HAS_KEY} AND NOT options -> 'signal' ? 'receiver' RETURNING id"""
        return bool(await self._run(sql, {**_keys([row]), "receiver": json.dumps(receiver._asdict(), ensure_ascii=False)}))

    async def clear_receiver(self, row: RowKey) -> None:
        await self._run(f"UPDATE {TABLE} SET {CLEAR_RECEIVER} WHERE {HAS_KEY}", _keys([row]))

    async def measure(self) -> tuple[float, int]:
        """The age of the oldest row that waits, and the number of parked ones."""
        ((age_s, parked),) = await self._run(MEASURE)
        return max(float(age_s), 0), parked

    async def ask_for_notices(self) -> bool:
        """Tries to take the advisory lock `ASLEEP`, and returns whether each writer sends a NOTIFY from now on.

        A writer takes that lock in shared mode until its commit, and notifies only if it cannot. So this fails while a row may still be
        committed without a notice, and the relay has to keep polling.
        """
        return not self.is_pooled and await self._run(f"SELECT pg_try_advisory_lock({ASLEEP})") == [(True,)]

    async def end_notices(self) -> None:
        await self._run(f"SELECT pg_advisory_unlock({ASLEEP})")

    async def notices(self) -> AsyncIterator[None]:
        """Yields once it listens, and then for each notice. Behind a pooler there are none."""
        if self.is_pooled:
            return
        await self._run(f"LISTEN {TABLE}")
        yield
        async for _ in self._connection.notices():
            yield
