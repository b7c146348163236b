"""What the tests of the outbox share: one Postgres, and for each test a database and a node."""

from __future__ import annotations

import asyncio
import atexit
import functools
import inspect
import json
import os
import time
import unittest
from collections.abc import Callable
from typing import Any

import psycopg

import trine
import trine.outbox
from trine.fixture import Node

from .postgres import Postgres

PATIENCE_S = 90.0


@functools.cache
def postgres() -> Postgres:
    server = Postgres("fsync=off")
    atexit.register(server.close)
    return server


async def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not (await held if inspect.isawaitable(held := condition()) else held):
        assert time.monotonic() < end, "it did not happen in time"
        await asyncio.sleep(0.01)


def note(what: Any) -> None:
    """The function of all tasks."""


class WithDatabase(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.node = Node(os.environ.get("TRINE", ""))
        self.addCleanup(self.node.close)
        self.database = postgres().new_database(trine.outbox.SCHEMA)
        self.url = postgres().url(self.database)
        self.db = self.connect(autocommit=True)
        self.t = trine.connect()
        self.task = self.t.task(queue="q", name="note")(note)

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)

    async def asyncTearDown(self) -> None:
        await self.t.close()

    def connect(self, **settings: Any) -> psycopg.Connection[Any]:
        connection = psycopg.connect(self.url, **settings)
        self.addCleanup(connection.close)
        return connection

    def use(self, url: str) -> None:
        """Goes on with another database."""
        self.url = url
        self.db = self.connect(autocommit=True, client_encoding="UTF8")

    def column(self, sql: str) -> list[Any]:
        return [row[0] for row in self.db.execute(sql)]

    def rows(self) -> list[Any]:
        """The argument of each committed row."""
        return self.column("SELECT body::json -> 'args' -> 0 FROM trine_outbox ORDER BY id")

    async def finish(self, queue: str = "q") -> list[Any]:
        """Takes and acknowledges all jobs that are ready, and returns their arguments."""
        found = []
        while jobs := await self.t.queue(queue).get_many(256):
            found += [json.loads(job.body)["args"][0] for job in jobs]
            await self.t.queue(queue).ack_many(jobs)
        return found
