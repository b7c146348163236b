"""Django's ORM: tasks whose threads keep their connections, and cached functions that a transaction invalidates."""

from __future__ import annotations

import asyncio
import logging
import tempfile
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import django.conf  # type: ignore[import-untyped]
import django.db  # type: ignore[import-untyped]
import django.db.models  # type: ignore[import-untyped]
import django.db.transaction  # type: ignore[import-untyped]
from asgiref.sync import sync_to_async
from django.utils.functional import SimpleLazyObject  # type: ignore[import-untyped]

import trine.sync
from trine.transactions import NotSent
from trine.worker import Worker

from ..cluster import ADDRESSES, OnOwnNode, needs_nodes
from ..test_cached import User, keys


class Connections(OnOwnNode):
    async def asyncSetUp(self) -> None:
        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)
        if not django.conf.settings.configured:
            django.conf.settings.configure()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.connections = django.db.ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder.name}/db"}})
        # SQLite has no server, so its backend takes each connection for usable.
        is_usable = mock.patch("django.db.backends.sqlite3.base.DatabaseWrapper.is_usable", return_value=False)
        for patch in (mock.patch("django.db.connections", self.connections), is_usable):
            patch.start()
            self.addCleanup(patch.stop)

    def query(self, drop: bool) -> int:
        connection = self.connections["default"]
        answer: int = connection.cursor().execute("select 7").fetchone()[0]
        if drop:
            connection.connection.close()
        return answer

    def work(self) -> None:
        worker = Worker(self.t, concurrency=1)
        self.addAsyncCleanup(asyncio.wait_for, asyncio.create_task(worker.run()), 20)
        self.addCleanup(worker.stop)

    async def test_a_synchronous_task_gets_a_new_connection(self) -> None:
        task = self.t.task(name="task", keep=60, max_deliveries=1)(self.query)
        self.work()
        for drop in (True, False):
            self.assertEqual(await task.result(await task.send(drop)), 7)

    async def test_a_broken_connection_costs_async_tasks_one_attempt(self) -> None:
        @self.t.task(name="task", keep=60, max_deliveries=2, back_off=0)
        async def task(drop: bool) -> int:
            return await sync_to_async(self.query)(drop)

        self.work()
        for drop in (True, False):
            self.assertEqual(await task.result(await task.send(drop)), 7)

    async def test_with_health_checks_a_broken_connection_costs_async_tasks_no_attempt(self) -> None:
        self.connections.settings["default"]["CONN_HEALTH_CHECKS"] = True

        @self.t.task(name="task", keep=60, max_deliveries=1)
        async def task(drop: bool) -> int:
            return await sync_to_async(self.query)(drop)

        self.work()
        for drop in (True, True, False):
            self.assertEqual(await task.result(await task.send(drop)), 7)

    async def test_a_health_check_does_not_hold_up_a_job_behind_the_query_of_another(self) -> None:
        self.connections.settings["default"]["CONN_HEALTH_CHECKS"] = True

        @self.t.task(name="task", keep=60)
        async def task() -> int:
            return 7

        query_ends = threading.Event()
        query = asyncio.ensure_future(sync_to_async(query_ends.wait)())
        self.work()
        try:
            self.assertEqual(await task.result(await task.send()), 7)
        finally:
            query_ends.set()
            await query


class Keys(unittest.TestCase):
    def test_a_saved_row_has_a_key_but_a_query_and_an_unsaved_row_have_none(self) -> None:
        if not django.conf.settings.configured:
            django.conf.settings.configure()
        django.setup()

        class Invoice(django.db.models.Model):  # type: ignore[misc]
            class Meta:
                app_label = "keys"

        key = keys("k:{a}", object)
        self.assertNotEqual(key([Invoice(pk=1)]), key([Invoice(pk=2)]))
        self.assertEqual(key(SimpleLazyObject(lambda: User(1, "ann"))), key(User(1, "ann")))
        # There is no such table, so a query that ran would raise another error.
        for value in (Invoice.objects.filter(pk=1), [Invoice.objects.all()], Invoice()):
            with self.assertRaisesRegex(TypeError, "name a field"):
                key(value)


@needs_nodes
class Invalidations(unittest.TestCase):
    def setUp(self) -> None:
        if not django.conf.settings.configured:
            django.conf.settings.configure()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        databases = {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder.name}/{alias}"} for alias in ("default", "users")}
        connections = django.db.ConnectionHandler(databases)
        self.addCleanup(connections.close_all)
        for patch in (mock.patch("django.db.connections", connections), mock.patch("django.db.transaction.connections", connections)):
            patch.start()
            self.addCleanup(patch.stop)
        self.users = connections["users"]
        self.users.cursor().execute("create table users as select 'Ann' as name")
        t = trine.sync.connect(ADDRESSES)
        self.addCleanup(t.close)

        @t.cached(f"name:{uuid.uuid4().hex}")
        def name() -> str:
            return str(connections["users"].cursor().execute("select name from users").fetchone()[0])

        self.name = name

    def rename_beside_a_reader(self) -> None:
        self.users.cursor().execute("update users set name = 'Bob'")
        self.name.invalidate()
        with ThreadPoolExecutor(1) as reader:
            self.assertEqual(reader.submit(self.name).result(), "Ann")

    def test_a_row_that_a_reader_stores_before_the_commit_is_gone_after_it(self) -> None:
        with django.db.transaction.atomic("users"):
            self.rename_beside_a_reader()
        self.assertEqual(self.name(), "Bob")

    def test_it_is_gone_although_an_earlier_hook_raises(self) -> None:
        with self.assertRaises(ZeroDivisionError), django.db.transaction.atomic("users"):
            self.users.on_commit(lambda: 1 / 0)
            self.rename_beside_a_reader()
        self.assertEqual(self.name(), "Bob")

    def test_a_failure_at_the_commit_is_raised_and_can_be_retried(self) -> None:
        outage = mock.patch("trine.cached.repeated", side_effect=trine.errors.Unreachable("away"))
        self.addCleanup(outage.stop)
        with self.assertLogs("trine"), self.assertRaisesRegex(NotSent, "invalidation of 'name:") as raised, django.db.transaction.atomic("users"):
            self.rename_beside_a_reader()
            outage.start()
        outage.stop()
        raised.exception.retry()
        self.assertEqual(self.name(), "Bob")

    def test_the_transaction_itself_reads_its_new_row(self) -> None:
        self.assertEqual(self.name(), "Ann")
        with django.db.transaction.atomic("users"):
            self.users.cursor().execute("update users set name = 'Bob'")
            self.name.invalidate()
            self.assertEqual(self.name(), "Bob")
