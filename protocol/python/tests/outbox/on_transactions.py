"""`via` and `on_commit` with each driver."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import asyncpg  # type: ignore[import-untyped]
import django  # type: ignore[import-untyped]
import django.conf  # type: ignore[import-untyped]
import django.db  # type: ignore[import-untyped]
import psycopg
import sqlalchemy
from asgiref.sync import sync_to_async
from django.db import transaction
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import trine.sync
from trine._reporting import tracing
from trine.errors import TooLarge

from .base import WithDatabase, note, postgres

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
ODD = "%s $1 :p1 'é' \\ \0"


class Undo(Exception):
    pass


def story(send: Callable[[str], object], begin: Callable[[], Any], savepoint: Callable[[], Any]) -> None:
    """Only "a", "b" and "c" commit."""
    with suppress(Undo), begin():
        send("rolled back")
        with savepoint():
            send("released in a transaction that rolls back")
        raise Undo
    with begin():
        send("a")
        with suppress(Undo), savepoint():
            with savepoint():
                send("released in a savepoint that rolls back")
            send("in a savepoint that rolls back")
            raise Undo
        with savepoint():
            send("b")
        send("c")


async def async_story(send: Callable[[str], Any], begin: Callable[[], Any], savepoint: Callable[[], Any]) -> None:
    with suppress(Undo):
        async with begin():
            async with savepoint():
                await send("released in a transaction that rolls back")
            raise Undo
    async with begin():
        await send("a")
        with suppress(Undo):
            async with savepoint():
                await send("in a savepoint that rolls back")
                raise Undo
        async with savepoint():
            await send("b")
        await send("c")


class WithDrivers(WithDatabase):
    def setUp(self) -> None:
        super().setUp()
        self.synchronous = trine.sync.connect().task(queue="q", name="note")(note)
        self.engine = sqlalchemy.create_engine(self.url.replace("://", "+psycopg://"))
        self.addCleanup(self.engine.dispose)
        if not django.conf.settings.configured:
            django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "HOST": postgres().folder, "USER": "test"}})
        django.conf.settings.DATABASES["default"]["NAME"] = self.database
        django.setup()

    async def asyncTearDown(self) -> None:
        await sync_to_async(django.db.connections.close_all)()
        await super().asyncTearDown()

    def async_engine(self, driver: str) -> Any:
        engine = create_async_engine(self.url.replace("://", f"+{driver}://"))
        self.addAsyncCleanup(engine.dispose)
        return engine


class Via(WithDrivers):
    def check(self, *more: str) -> None:
        self.assertEqual(self.rows(), ["a", "b", "c", *more])
        self.db.execute("DELETE FROM trine_outbox")

    def test_psycopg(self) -> None:
        connection = self.connect(cursor_factory=psycopg.RawCursor)
        story(self.synchronous.options(via=connection).send, connection.transaction, connection.transaction)
        self.check()

    async def test_psycopg_async(self) -> None:
        async with await psycopg.AsyncConnection.connect(self.url) as connection:
            await async_story(self.task.options(via=connection).send, connection.transaction, connection.transaction)
            with self.assertRaisesRegex(TypeError, "needs `await`"):
                self.synchronous.options(via=connection).send("x")
        self.check()

    async def test_asyncpg_from_a_pool_with_a_codec(self) -> None:
        async with asyncpg.create_pool(self.url, min_size=1) as pool, pool.acquire() as connection:
            await connection.set_type_codec("jsonb", encoder=json.dumps, decoder=json.loads, schema="pg_catalog")
            await async_story(self.task.options(via=connection).send, connection.transaction, connection.transaction)
            await self.task.options(via=connection).send_many([("d",)])
            await self.task.options(via=connection).send_many([("e",), (ODD,)])
            self.assertEqual(await self.node.arelay(connection), 6)
        self.assertEqual(await self.finish(), ["a", "b", "c", "d", "e", ODD])

    def test_sqlalchemy(self) -> None:
        scoped = scoped_session(sessionmaker(self.engine))
        with Session(self.engine) as session, self.engine.connect() as connection:
            for via in (session, connection, scoped):
                story(self.synchronous.options(via=via).send, via.begin, via.begin_nested)
                with via.begin():
                    self.synchronous.options(via=via).send_many([("d",), ("e",)])
                self.check("d", "e")

    async def test_sqlalchemy_async(self) -> None:
        for engine in map(self.async_engine, ("asyncpg", "psycopg")):
            async with AsyncSession(engine) as session, engine.connect() as connection:
                for via in (session, connection):
                    await async_story(self.task.options(via=via).send, via.begin, via.begin_nested)
                    async with via.begin():
                        await self.task.options(via=via).send_many([("d",), ("e",)])
                    self.check("d", "e")

    async def test_django(self) -> None:
        await sync_to_async(story)(self.synchronous.options(via=django.db.connection).send, transaction.atomic, transaction.atomic)
        await self.task.options(via=django.db.connection).send_many([("d",), ("e",)])
        self.check("d", "e")

    async def test_the_fixture_sends_the_rows_of_an_open_transaction(self) -> None:
        connection = self.connect()
        pending = self.synchronous.options(via=connection, unique="u").send(ODD)
        self.assertEqual((pending, self.rows()), (trine.Pending("q", "u"), []))
        self.assertEqual([self.node.relay(connection), self.node.relay(connection)], [1, 0])
        self.assertEqual((await self.task.state(pending.unique)).state, "Waiting")
        self.assertEqual(await self.finish(), [ODD])

    async def test_what_is_wrong_is_refused_at_the_call(self) -> None:
        for wrong in (None, self.engine, "postgresql://user:secret@host"):
            with self.assertRaisesRegex(TypeError, "^`via` is the connection(?!.*secret)"):
                self.task.options(via=wrong)
        with self.assertRaisesRegex(TypeError, "so use `via`"):
            self.task.options(on_commit=self.db)
        with self.assertRaisesRegex(ValueError, "not both"):
            self.task.options(via=self.db, on_commit=django.db.connection)  # type: ignore[call-overload]
        async with self.t.lock("l") as held:
            with self.assertRaisesRegex(ValueError, "no `if_token`"):
                self.task.options(via=self.db, if_token=held)  # type: ignore[call-overload]
        with self.assertRaises(TooLarge):
            await self.task.options(via=self.db).send_many([("small",), ("x" * 2**20,)])
        with self.assertRaises(TooLarge):
            await self.task.options(via=self.db, headers={"h": "x" * 4096}).send(1)
        self.assertEqual(self.rows(), [])


class OnCommit(WithDrivers):
    async def test_django(self) -> None:
        await sync_to_async(story)(self.synchronous.options(on_commit=django.db.connection).send, transaction.atomic, transaction.atomic)
        await self.task.options(on_commit=django.db.connection).send_many([("without",), ("a transaction",)])
        self.assertEqual(await self.finish(), ["a", "b", "c", "without", "a transaction"])

    async def test_sqlalchemy(self) -> None:
        with Session(self.engine) as session:
            story(self.synchronous.options(on_commit=session).send, session.begin, session.begin_nested)
        self.assertEqual(await self.finish(), ["a", "b", "c"])

    async def test_sqlalchemy_async(self) -> None:
        async with AsyncSession(self.async_engine("asyncpg")) as session:
            await async_story(self.task.options(on_commit=session).send, session.begin, session.begin_nested)
        self.assertEqual(await self.finish(), ["a", "b", "c"])

    async def test_low_level_savepoints_of_django(self) -> None:
        @contextmanager
        def savepoint() -> Iterator[None]:
            name = django.db.connection.savepoint()
            try:
                yield
            except Undo:
                transaction.savepoint_rollback(name)
                raise
            transaction.savepoint_commit(name)

        await sync_to_async(story)(self.synchronous.options(on_commit=django.db.connection).send, transaction.atomic, savepoint)
        self.assertEqual(await self.finish(), ["a", "b", "c"])

    async def test_low_level_savepoints_of_sqlalchemy(self) -> None:
        with Session(self.engine) as session:
            story(self.synchronous.options(on_commit=session).send, session.begin, lambda: session.connection().begin_nested())
        self.assertEqual(await self.finish(), ["a", "b", "c"])

    async def test_only_a_commit_that_succeeds_sends(self) -> None:
        self.db.execute("CREATE TABLE once (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        session = Session(self.engine)
        sender = self.synchronous.options(on_commit=session)
        sender.send("closed")
        session.close()
        sender.send("refused at the commit")
        session.execute(sqlalchemy.text("INSERT INTO once VALUES (1), (1)"))
        self.assertRaises(sqlalchemy.exc.IntegrityError, session.commit)
        session.rollback()
        session.begin_nested()
        sender.send("in a savepoint that is open at the commit")
        self.assertEqual(await self.finish(), [])
        session.commit()
        session.commit()
        self.assertEqual(await self.finish(), ["in a savepoint that is open at the commit"])

    async def test_a_commit_that_postgres_turns_into_a_rollback_sends_nothing(self) -> None:
        def in_django() -> None:
            with suppress(django.db.Error), transaction.atomic(), django.db.connection.cursor() as cursor:
                self.synchronous.options(on_commit=django.db.connection).send("django")
                self.assertRaises(django.db.Error, cursor.execute, "SELECT 1 / 0")

        await sync_to_async(in_django)()
        with suppress(sqlalchemy.exc.DBAPIError), Session(self.engine) as session, session.begin():
            self.synchronous.options(on_commit=session).send("sqlalchemy")
            self.assertRaises(sqlalchemy.exc.DataError, session.execute, sqlalchemy.text("SELECT 1 / 0"))
        self.assertEqual(await self.finish(), [])

    async def test_arguments_and_trace_are_those_of_the_call(self) -> None:
        with Session(self.engine) as session, session.begin():
            argument, headers, processing = [1], {"own": "1"}, tracing.Processing("q", 1, 1, {"traceparent": TRACE})
            await self.task.options(on_commit=session, headers=headers).send(argument)
            await self.task.options(via=session, headers=headers).send(argument)
            processing.end()
            argument.append(2)
            headers.clear()
        await self.node.arelay(self.db)
        jobs = await self.t.queue("q").get_many(3)
        self.assertEqual([(json.loads(job.body)["args"], job.headers) for job in jobs], 2 * [([[1]], {"own": "1", "traceparent": TRACE})])

    async def test_a_failed_send_is_raised_after_all_others(self) -> None:
        def commit() -> None:
            with transaction.atomic():
                self.synchronous.options(on_commit=django.db.connection, priority=99).send("refused")
                self.synchronous.options(on_commit=django.db.connection).send("sent")

        with self.assertRaisesRegex(trine.NotSent, "is committed, but 1 of its sends failed, first note") as raised:
            await sync_to_async(commit)()
        self.assertEqual([type(unsent.error) for unsent in raised.exception.unsent], [trine.errors.InvalidArgument])
        await self.t.call(trine.wire.SetFlow("q", "Draining"))
        with self.assertRaises(trine.NotSent) as raised, Session(self.engine) as session, session.begin():
            self.synchronous.options(on_commit=session).send("again")
        await self.t.call(trine.wire.SetFlow("q", "Open"))
        for _ in range(2):
            raised.exception.retry()
        self.assertEqual(await self.finish(), ["sent", "again"])
