"""Django's ORM: tasks whose threads keep their connections, and cached functions in and around a transaction."""

from __future__ import annotations

import asyncio
import logging
import tempfile
import threading
import unittest
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import django.conf  # type: ignore[import-untyped]
import django.db  # type: ignore[import-untyped]
import django.db.backends.signals  # type: ignore[import-untyped]
import django.db.models  # type: ignore[import-untyped]
import django.db.transaction  # type: ignore[import-untyped]
import django.test  # type: ignore[import-untyped]
from asgiref.sync import async_to_sync, sync_to_async
from django.db.backends.sqlite3.base import DatabaseWrapper  # type: ignore[import-untyped]
from django.db.transaction import atomic
from django.utils.functional import SimpleLazyObject  # type: ignore[import-untyped]

import trine.sync
from trine._cache import uncommitted_rows
from trine.django import TrineCache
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


@needs_nodes
class UncommittedRows(unittest.TestCase):
    """Each test runs for every way to cache a function's result. This class has SQLite, and its subclasses other databases."""

    def database(self) -> dict[str, object]:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder.name}/db"}

    def setUp(self) -> None:
        if not django.conf.settings.configured:
            django.conf.settings.configure()
        self.connections = django.db.ConnectionHandler({"default": self.database()})
        self.addCleanup(self.connections.close_all)
        for target in ("django.db.connections", "django.db.transaction.connections"):
            patch = mock.patch(target, self.connections)
            patch.start()
            self.addCleanup(patch.stop)
        self.table = f"users_{uuid.uuid4().hex}"
        self.connections["default"].cursor().execute(f"create table {self.table} as select 'Ann' as name")
        self.t = trine.sync.connect(ADDRESSES)
        self.addCleanup(self.t.close)
        self.backend = TrineCache(ADDRESSES, {})
        self.queries = 0

    def query(self) -> str:
        self.queries += 1
        with self.connections["default"].cursor() as cursor:
            cursor.execute(f"select name from {self.table}")
            return str(cursor.fetchone()[0])

    def rename(self) -> None:
        self.connections["default"].cursor().execute(f"update {self.table} set name = 'Bob'")

    def check_each(self, check: Callable[[Callable[[], str]], None], compute: Callable[[], str] | None = None) -> None:
        key = uuid.uuid4().hex

        def name() -> str:
            return (compute or self.query)()

        # A lease that was kept would outlast the test's patience.
        readers: dict[str, Callable[[], str]] = {
            "cached": self.t.cached(f"cached:{key}", lease=300)(name),
            "get_or_fill": lambda: self.t.cache.get_or_fill(f"filled:{key}", name, lease=300).decode(),
            "get_or_set": lambda: str(self.backend.get_or_set(key, name)),
        }
        for way, read in readers.items():
            self.connections["default"].cursor().execute(f"update {self.table} set name = 'Ann'")
            # By default, Django has a new connection for each request.
            self.connections.close_all()
            self.queries = 0
            with self.subTest(way):
                check(read)

    def test_a_rollback_leaves_no_result_behind(self) -> None:
        def check(read: Callable[[], str]) -> None:
            with atomic():
                self.rename()
                self.assertEqual([read(), read()], ["Bob", "Bob"])
                django.db.transaction.set_rollback(True)
            self.assertEqual(read(), "Ann")

        self.check_each(check)

    def test_nor_does_that_of_a_manual_transaction(self) -> None:
        def check(read: Callable[[], str]) -> None:
            django.db.transaction.set_autocommit(False)
            self.rename()
            self.assertEqual(read(), "Bob")
            django.db.transaction.rollback()
            django.db.transaction.set_autocommit(True)
            self.assertEqual(read(), "Ann")

        self.check_each(check)

    def test_nor_does_that_of_an_async_function_that_the_transaction_calls(self) -> None:
        query = sync_to_async(self.query)

        async def read_both_ways() -> list[str]:
            async with trine.connect(ADDRESSES) as t:

                @t.cached(f"cached:{self.table}")
                async def name() -> str:
                    return await query()

                return [await name(), (await t.cache.get_or_fill(self.table, query)).decode()]

        with atomic():
            self.rename()
            self.assertEqual(async_to_sync(read_both_ways)(), ["Bob", "Bob"])
            django.db.transaction.set_rollback(True)
        self.assertEqual(async_to_sync(read_both_ways)(), ["Ann", "Ann"])

    def test_nor_does_one_of_a_write_that_the_function_has_made_itself(self) -> None:
        def rename_at_first() -> str:
            if not self.queries:
                self.rename()
            return self.query()

        def check(read: Callable[[], str]) -> None:
            with atomic():
                self.assertEqual(read(), "Bob")
                django.db.transaction.set_rollback(True)
            self.assertEqual(read(), "Ann")

        self.check_each(check, rename_at_first)

    def test_another_caller_neither_sees_the_row_nor_waits_for_the_commit(self) -> None:
        def check(read: Callable[[], str]) -> None:
            with ThreadPoolExecutor(1) as other, atomic():
                self.rename()
                self.assertEqual(read(), "Bob")
                seen = other.submit(read)
                other.submit(self.connections.close_all)
                self.assertEqual(seen.result(timeout=30), "Ann")

        self.check_each(check)

    def test_a_transaction_that_only_reads_stores_its_result(self) -> None:
        def check(read: Callable[[], str]) -> None:
            # With some databases, the first transaction of a connection that asks is not known from its start.
            for _ in range(2):
                with atomic():
                    self.assertEqual(read(), "Ann")
            queries_before = self.queries
            self.assertEqual((read(), self.queries), ("Ann", queries_before))

        self.check_each(check)

    def test_the_transaction_around_a_test_of_django_does_not_count(self) -> None:
        def check(read: Callable[[], str]) -> None:
            blocks = django.test.TestCase._enter_atomics()
            try:
                self.rename()
                self.assertEqual((read(), read(), self.queries), ("Bob", "Bob", 1))
            finally:
                django.test.TestCase._rollback_atomics(blocks)

        with mock.patch("django.test.testcases.connections", self.connections):
            self.check_each(check)

    def test_a_plain_default_is_stored_like_any_value(self) -> None:
        key = uuid.uuid4().hex
        with atomic():
            self.rename()
            self.backend.get_or_set(key, 0)
            self.assertEqual(self.backend.incr(key), 1)


class UncommittedRowsOfOtherDatabases(UncommittedRows):
    """SQLite stands in for a database that does not tell whether a transaction has written, such as MySQL."""

    def setUp(self) -> None:
        silence = mock.patch("trine._cache.uncommitted_rows.ask_if_written", return_value=None)
        silence.start()
        self.addCleanup(silence.stop)
        signal = django.db.backends.signals.connection_created
        self.addCleanup(signal.disconnect, uncommitted_rows._watch, sender=DatabaseWrapper)
        super().setUp()

    def test_a_connection_that_was_not_watched_stores_nothing_until_its_next_transaction(self) -> None:
        name = self.t.cached(uuid.uuid4().hex)(lambda: self.query())
        # As in a process that has not yet called a cached function.
        with mock.patch.object(django.db.backends.signals.connection_created, "send"):
            del self.connections["default"]
            self.connections["default"].ensure_connection()
        with atomic():
            self.rename()
            self.assertEqual((name(), name(), self.queries), ("Bob", "Bob", 2))
        with atomic():
            self.assertEqual((name(), name(), self.queries), ("Bob", "Bob", 3))
