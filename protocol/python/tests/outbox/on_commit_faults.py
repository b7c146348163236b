"""`on_commit` gives a job or `NotSent`, whatever else happens around the commit."""

from __future__ import annotations

import asyncio
import signal
import socket
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import django.db  # type: ignore[import-untyped]
import sqlalchemy
from asgiref.sync import sync_to_async
from django.db import transaction
from sqlalchemy import event
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

import trine.sync
from trine._client.client import PerLoop
from trine.jobs.sending import send

from .base import note, until
from .on_transactions import Undo, WithDrivers


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


def fail(*_: object) -> None:
    raise Undo


class WithOrders(WithDrivers):
    def setUp(self) -> None:
        super().setUp()
        Base.metadata.create_all(self.engine)

    def send(self, owner: object, what: object) -> None:
        self.synchronous.options(on_commit=owner).send(what)

    def before_each_send(self, act: Callable[[], Awaitable[object]]) -> None:
        async def sending(*arguments: Any) -> object:
            await act()
            return await send(*arguments)

        self.enterContext(patch("trine.commit.send", sending))


class Hooks(WithOrders):
    async def test_a_hook_of_django_raises(self) -> None:
        sizes = []

        @transaction.atomic  # type: ignore[untyped-decorator]
        def commit(name: str, hook: Callable[[], object]) -> None:
            self.send(django.db.connection, f"{name} before")
            transaction.on_commit(lambda: sizes.append(trine.sync.connect().queue("q").size()))
            transaction.on_commit(hook)
            self.send(django.db.connection, f"{name} after")

        with self.assertRaises(Undo):
            await sync_to_async(commit)("outer", lambda: commit("inner", fail))
        self.assertEqual((await self.finish(), sizes), (["outer before", "inner before", "inner after", "outer after"], [1, 2]))

    async def test_a_listener_of_sqlalchemy_raises(self) -> None:
        for name, expected in (("before_commit", []), ("after_commit", ["x"]), ("after_transaction_end", ["x"])):
            sessions = sessionmaker(self.engine)
            event.listen(sessions, name, fail)
            with sessions() as session:
                self.send(session, "x")
                self.assertRaises(Undo, session.commit)
                self.assertEqual(await self.finish(), expected)
            self.assertEqual(await self.finish(), [])

    async def test_a_listener_sends(self) -> None:
        for name in ("after_begin", "before_commit", "before_flush", "after_flush", "after_commit"):
            with Session(self.engine) as session:
                event.listen(session, name, lambda owner, *_, what=name: self.send(owner, what))
                session.add(Order())
                session.commit()
            self.assertEqual(await self.finish(), [name])

    async def test_a_cluster_that_is_down_costs_one_deadline(self) -> None:
        # A port that is taken, and on which nothing listens.
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        down = trine.sync.connect(f"127.0.0.1:{closed.getsockname()[1]}", deadline=0.1).task(queue="q")(note)

        def commit(owner: object, begin: Callable[[], Any]) -> None:
            with begin():
                for number in range(3):
                    down.options(on_commit=owner).send(number)

        for owner, begin in ((django.db.connection, transaction.atomic), (session := Session(self.engine), session.begin)):
            # The fixture would lead the client to its node.
            with patch.object(PerLoop, "detour", None), self.assertRaises(trine.NotSent) as raised, self.assertLogs("trine", "ERROR"):
                await sync_to_async(commit)(owner, begin)
            self.assertEqual(["not tried" in str(unsent.error) for unsent in raised.exception.unsent], [False, True, True])

    async def test_a_signal_follows_its_job(self) -> None:
        with Session(self.engine) as session, session.begin():
            sender = self.synchronous.options(on_commit=session, unique="u")
            sender.signal(sender.send("x"), "paid", 5)
        self.assertFalse(await self.task.signal("u", "paid"))

    async def test_a_signal_fails_with_its_job(self) -> None:
        await self.task.options(unique="u").send("dead")
        job = await self.t.queue("q").get()
        assert job
        await job.reject()
        await self.t.queue("q").drain()
        with self.assertRaisesRegex(trine.NotSent, "2 of its") as raised, self.assertLogs("trine"), Session(self.engine) as session:
            sender = self.synchronous.options(on_commit=session, unique="u")
            sender.signal(sender.send("x"), "paid", 5)
            session.commit()
        await self.t.queue("q").resume()
        raised.exception.retry()
        self.assertEqual((await self.task.signal("u", "paid"), await self.finish()), (False, ["x"]))

    async def test_a_signal_that_no_job_would_see_is_not_sent(self) -> None:
        @self.t.task(queue="q", name="order")
        async def order(job: trine.Job) -> None:
            await job.wait("paid", 3600)

        await order.options(unique="late", max_deliveries=1).send()
        await self.node.arun(self.t, advance=7200, check=False)
        for key, expected in (("late", "had timed out"), ("unknown", "NoSuchJob")):
            with self.assertRaisesRegex(trine.NotSent, expected), self.assertLogs("trine"), Session(self.engine) as session, session.begin():
                self.synchronous.options(on_commit=session).signal(key, "paid")

    async def test_a_listener_swallows_an_error_of_the_database(self) -> None:
        def swallow(session: Session, *_: object) -> None:
            with suppress(sqlalchemy.exc.DBAPIError):
                session.execute(sqlalchemy.text("SELECT 1 / 0"))

        def commit(connection: sqlalchemy.Connection) -> None:
            for name in ("before_commit", "after_flush"):
                with Session(connection) as session:
                    event.listen(session, name, swallow)
                    session.add(Order())
                    self.send(session, name)
                    if name == "before_commit":
                        session.flush()
                    self.assertRaises(sqlalchemy.exc.DBAPIError, session.commit)
                    session.rollback()
                    self.assertIsNone(session.scalar(sqlalchemy.select(Order)))

        with self.engine.connect() as connection:
            commit(connection)
        async with self.async_engine("asyncpg").connect() as async_connection:
            await async_connection.run_sync(commit)
        self.assertEqual(await self.finish(), [])


class Interruptions(WithOrders):
    async def request(self, driver: str = "asyncpg", priority: int = 0) -> None:
        async with AsyncSession(self.async_engine(driver)) as session, session.begin():
            session.add(Order())
            for number in range(3):
                await self.task.options(on_commit=session, priority=priority).send(number)

    async def test_a_request_is_cancelled_during_each_send(self) -> None:
        async def cancel() -> None:
            request.cancel()

        self.before_each_send(cancel)
        await asyncio.wait([request := asyncio.create_task(self.request())])
        self.assertEqual((request.cancelled(), await self.finish()), (True, [0, 1, 2]))
        with self.assertRaisesRegex(trine.NotSent, "3 of its sends"), self.assertLogs("trine", "ERROR"):
            await (request := asyncio.create_task(self.request(priority=99)))

    async def cancel_in_commit(self, driver: str) -> asyncio.Task[None]:
        """The COMMIT goes on once this test has released its advisory lock."""
        self.db.execute("""SELECT pg_advisory_lock(1); DROP TRIGGER IF EXISTS hold ON orders;
            CREATE OR REPLACE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold()""")
        request = asyncio.create_task(self.request(driver))
        await until(lambda: self.column("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()"))
        request.cancel()
        return request

    async def test_a_request_is_cancelled_during_its_commit(self) -> None:
        for driver in ("asyncpg", "psycopg"):
            request = await self.cancel_in_commit(driver)
            self.db.execute("SELECT pg_advisory_unlock(1)")
            await asyncio.wait([request])
            self.assertEqual((request.cancelled(), await self.finish()), (True, [0, 1, 2]))

    async def test_a_commit_that_hangs_can_still_be_cancelled(self) -> None:
        with patch("trine.transactions.with_sqlalchemy.COMMIT_GRACE_S", 0), self.assertLogs("trine", "ERROR"):
            await asyncio.wait([request := await self.cancel_in_commit("psycopg")])
        self.assertEqual((request.cancelled(), await self.finish()), (True, []))

    async def test_a_signal_handler_interrupts_the_sends(self) -> None:
        interrupted, thread = threading.Event(), threading.get_ident()

        def handle(*_: object) -> None:
            if not interrupted.is_set():
                interrupted.set()
                raise Undo

        def interrupt() -> bool:
            # A signal that comes just before the thread blocks does not wake it.
            signal.pthread_kill(thread, signal.SIGUSR1)
            return interrupted.is_set()

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handle))
        self.before_each_send(lambda: until(interrupt))
        with self.assertRaises(Undo), Session(self.engine) as session, session.begin():
            for number in range(3):
                self.send(session, number)
        self.assertEqual(await self.finish(), [0, 1, 2])


class Binds(WithOrders):
    async def test_a_routing_session_depends_on_its_primary(self) -> None:
        primary = self.engine
        replica = sqlalchemy.create_engine(primary.url.set(database="postgres"), isolation_level="AUTOCOMMIT")
        self.addCleanup(replica.dispose)

        class Routing(Session):
            def get_bind(self, mapper: Any = None, *, clause: Any = None, **_: Any) -> sqlalchemy.Engine:
                return primary if isinstance(clause, (sqlalchemy.Update, sqlalchemy.Delete)) else replica

        with Routing() as session:
            session.execute(sqlalchemy.select(1))
            self.send(session, "rolled back")
            session.rollback()
            self.synchronous.options(via=session).send("x")
            session.commit()
        self.assertEqual((self.rows(), await self.finish()), (["x"], []))

    async def test_an_aborted_transaction_of_any_bind_sends_nothing(self) -> None:
        for is_from_listener in (False, True):
            with Session(binds={Order: self.engine}) as session:
                if is_from_listener:
                    event.listen(session, "before_commit", lambda owner: self.send(owner, "x"))
                else:
                    self.send(session, "x")
                with suppress(sqlalchemy.exc.IntegrityError):
                    session.execute(sqlalchemy.insert(Order).values([{"id": 1}, {"id": 1}]))
                self.assertRaises(sqlalchemy.exc.DBAPIError, session.commit)
        self.assertEqual(await self.finish(), [])

    async def test_in_autocommit_mode_a_job_exists_if_its_data_does(self) -> None:
        engine = self.engine.execution_options(isolation_level="AUTOCOMMIT")
        for session in (Session(engine), Session(binds={Order: engine})):
            with session:
                self.send(session, "at once")
                session.add(Order())
                self.send(session, "flushed")
                self.assertEqual(await self.finish(), ["at once"])
                session.flush()
                self.send(session, "behind it")
                session.add(Order())
                self.send(session, "never flushed")
            self.assertEqual(await self.finish(), ["flushed", "behind it"])
