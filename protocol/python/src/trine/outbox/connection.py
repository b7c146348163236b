"""The outbox relay's connections to Postgres, with a deadline on every statement.

A direct connection has a session of its own, which ends with it. So it can keep settings, prepared statements, locks and LISTEN. Behind a
pooler, the next transaction of that session may be the application's, so nothing may outlast a statement.
"""

from __future__ import annotations

import asyncio
import re
import socket
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

Error = psycopg.Error

# A server that has vanished must not hold up the leading relay for long. The address can override these.
DEFAULTS = {"connect_timeout": 10, "keepalives_idle": 5, "keepalives_interval": 2, "tcp_user_timeout": 15_000}
# Postgres ends a statement after this time. Once that has happened, the server is slow and not silent, so new connections get the longer time.
STATEMENT_S, SLOW_STATEMENT_S = 10.0, 300.0
# A server that has not even reported the timeout so much later is silent. Keepalives miss that if a proxy hangs and its kernel answers.
SILENT_S = 5.0
SETTINGS = {
    # The statistics of a table that is mostly empty mislead the planner.
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "jit": "off",
    # Postgres does not notice that a client has left while it waits for a lock, so connections would pile up behind a migration.
    "lock_timeout": "5s",
}
# Serializable reads would abort the application's transactions.
ISOLATION = "TRANSACTION ISOLATION LEVEL READ COMMITTED"


class Unusable(psycopg.OperationalError):
    """The relay cannot work with this connection, although Postgres reports no error."""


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
        if "," in str(given.get("host", "")):
            self._settings.setdefault("target_session_attrs", "read-write")
        self._slow_until = 0.0

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Connection]:
        statement_s = SLOW_STATEMENT_S if time.monotonic() < self._slow_until else STATEMENT_S
        raw = await psycopg.AsyncConnection.connect(autocommit=True, **self._settings)
        try:
            connection = Connection(self, raw, statement_s)
            await connection.set_up()
            yield connection
        except psycopg.errors.QueryCanceled:
            self._slow_until = time.monotonic() + SLOW_STATEMENT_S
            raise
        finally:
            await raw.close()


class Connection:
    """Each statement is a transaction, and has a deadline."""

    def __init__(self, address: Address, raw: psycopg.AsyncConnection[Any], statement_s: float) -> None:
        self.address = address
        self._raw = raw
        self._statement_s = statement_s
        self.is_pooled = False
        self.is_utf8 = raw.info.parameter_status("server_encoding") == "UTF8"
        # What precedes each statement behind a pooler.
        self._preamble = ""
        # The wait for another statement does not count towards the deadline.
        self._turn = asyncio.Lock()

    async def set_up(self) -> None:
        ((process, synchronous_commit),) = await self.run("SELECT pg_backend_pid(), current_setting('synchronous_commit')")
        # A pooler that shares sessions has to route cancellations itself, so it announces a made-up process id.
        self.is_pooled = process != self._raw.info.backend_pid
        settings = {**SETTINGS, "statement_timeout": f"{round(1000 * self._statement_s)}ms"}
        if synchronous_commit == "off":  # No crash may undo a deletion.
            settings["synchronous_commit"] = "on"
        # As a parameter of the connection, PgBouncer would pass the name on to clients that have none.
        if not self._raw.info.parameter_status("application_name"):
            settings["application_name"] = "trine-outbox"
        scope = "LOCAL" if self.is_pooled else "SESSION"
        assignments = "".join(f"SET {scope} {name} = '{value}'; " for name, value in settings.items())
        if self.is_pooled:
            self._preamble = f"SET {ISOLATION}; {assignments}"
            # This cursor prepares nothing, and sends the preamble and the statement as one message, which is one transaction.
            self._raw.cursor_factory = psycopg.AsyncClientCursor
        else:
            await self.run(f"SET SESSION CHARACTERISTICS AS {ISOLATION}; {assignments}")

    async def run(self, sql: str, values: Mapping[str, object] | None = None) -> list[Any]:
        """Returns the rows. A cancellation ends the connection."""
        async with self._turn:
            # If psycopg saw the cancellation, it would ask the server to stop, and wait for a silent server once more.
            running = asyncio.create_task(self._run(sql, values))
            deadline_s = self._statement_s + SILENT_S
            try:
                await asyncio.wait([running], timeout=deadline_s)
                if not running.done():
                    raise Unusable(f"Postgres has not answered for {deadline_s:g} s")
            except BaseException:
                self._hang_up()
                await asyncio.gather(running, return_exceptions=True)
                raise
            return running.result()

    async def _run(self, sql: str, values: Mapping[str, object] | None) -> list[Any]:
        cursor = await self._raw.execute(self._preamble + sql, values)
        # Each statement of the preamble has a result of its own.
        while cursor.nextset():
            pass
        return [] if cursor.rownumber is None else await cursor.fetchall()

    def _hang_up(self) -> None:
        """Makes the running statement fail at once. The descriptor stays open, because the event loop still watches it."""
        with suppress(OSError, Error), socket.socket(fileno=socket.dup(self._raw.fileno())) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)

    def notices(self) -> AsyncIterator[object]:
        return self._raw.notifies()
