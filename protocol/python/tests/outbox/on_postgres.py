"""The relay with poolers, failovers and unusual settings of Postgres."""

from __future__ import annotations

import asyncio
import signal
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psycopg

import trine.outbox
from trine.errors import Overloaded
from trine.outbox import connection, history, relay, table, term
from trine.outbox.history import Generations
from trine.outbox.table import Table

from .base import PATIENCE_S, postgres, until
from .on_relay import MONTH, WithRelay
from .postgres import PgBouncer, Replicated

SESSION_STATE = """SELECT pg_backend_pid(), ARRAY(SELECT name || '=' || setting FROM pg_settings), ARRAY(SELECT pg_listening_channels()),
    ARRAY(SELECT name FROM pg_prepared_statements), ARRAY(SELECT mode FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())"""


class WithQuickChecks(WithRelay):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(patch.object(term, "CHECK_S", 0.05))
        self.enterContext(patch.object(relay, "MEASURE_S", 0.05))

    def pooler(self) -> PgBouncer:
        return self.enterContext(closing(PgBouncer(postgres())))

    async def send(self, numbers: range) -> None:
        await self.task.options(via=self.db).send_many([(number,) for number in numbers])


class Sessions(WithQuickChecks):
    async def test_nothing_stays_in_a_pooled_session(self) -> None:
        pooled = self.pooler().url(self.database)
        application = self.enterContext(psycopg.connect(pooled, autocommit=True, prepare_threshold=None))
        before = application.execute(SESSION_STATE).fetchall()
        self.start(pooled)
        self.write("q", "wrong", {"it's 100%s \\": 1})
        pending = await self.task.options(via=self.db, unique="u").send(0)
        await self.task.options(via=self.db).signal(pending, "paid")
        for number in range(1, 8):  # psycopg would prepare a statement at its sixth use.
            await self.emptied()
            self.write("q", number)
            self.assertEqual(application.execute(SESSION_STATE).fetchall(), before)
        await self.emptied()
        self.assertEqual((await self.finish(), self.rows()), (list(range(8)), ["wrong"]))

    async def test_no_serializable_transaction_is_aborted(self) -> None:
        self.db.execute(f"CREATE TABLE prices AS SELECT 1 AS cents; ALTER DATABASE {self.database} SET default_transaction_isolation = serializable")
        order, other = self.connect(), self.connect(autocommit=True)
        for url in (self.url, self.pooler().url(self.database)):
            order.execute("SELECT cents FROM prices")
            other.execute("UPDATE prices SET cents = cents + 1")
            self.write("q", "read by the relay")
            self.start(url)
            await self.emptied()
            await self.task.options(via=order).send("order")
            order.commit()
            await self.emptied()
            await self.stop()
            self.assertEqual(await self.finish(), ["read by the relay", "order"])

    async def test_a_leader_whose_proxy_hangs_makes_way(self) -> None:
        pooler = self.pooler()
        first = self.start(pooler.url(self.database))
        await until(lambda: first.samples["outbox_leader"] and first.samples["outbox_up"])
        with patch.object(connection, "SILENT_S", 0.3 - connection.STATEMENT_S):
            pooler.process.send_signal(signal.SIGSTOP)
            await until(lambda: not first.samples["outbox_leader"])
        self.write("q", "x")
        self.start()
        await self.emptied()
        self.assertEqual(await self.finish(), ["x"])

    async def test_a_slow_server_gets_more_time(self) -> None:
        self.db.execute("""CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.2); RETURN OLD; END';
            CREATE TRIGGER slow BEFORE DELETE ON trine_outbox FOR EACH ROW EXECUTE FUNCTION slow()""")
        self.write("q", "x")
        with patch.object(connection, "STATEMENT_S", 0.1):
            self.start()
            await self.emptied()
        self.assertEqual(await self.finish(), ["x"])

    async def test_row_security_must_allow_every_row(self) -> None:
        role = self.database
        self.db.execute(f"CREATE ROLE {role} LOGIN; GRANT SELECT, UPDATE, DELETE ON trine_outbox TO {role}")
        samples = self.start(postgres().url(self.database, role)).samples
        await until(lambda: samples["outbox_leader"])
        self.db.execute("ALTER TABLE trine_outbox ENABLE ROW LEVEL SECURITY")
        await until(lambda: not samples["outbox_leader"] and not samples["outbox_up"])
        for policy in ("FOR SELECT USING (true)", "USING (queue = 'q')", "TO test USING (true)", "AS RESTRICTIVE USING (true)"):
            self.db.execute(f"DROP POLICY IF EXISTS partial ON trine_outbox; CREATE POLICY partial ON trine_outbox {policy}")
            with self.assertRaisesRegex(connection.Unusable, "row-level security"):
                async with table.open_table(connection.Address(postgres().url(self.database, role))):
                    pass
        self.write("q", "x")
        self.db.execute(f"CREATE POLICY whole ON trine_outbox TO {role} USING (true)")
        await self.emptied()
        self.assertEqual(await self.finish(), ["x"])

    async def test_a_row_that_has_no_form_in_utf8_is_parked(self) -> None:
        for encoding in ("SQL_ASCII", "WIN1252"):
            self.use(postgres().url(postgres().new_database(trine.outbox.SCHEMA, encoding)))
            self.write("q", "before")
            self.db.execute(r"""INSERT INTO trine_outbox (queue, body, options)
                VALUES (E'\201', '', '{}'), ('q', E'\201', '{}'), ('q', '', E'{"key": "\201"}')""")
            self.write("q", "after")
            self.start()
            await self.emptied()
            self.assertEqual(await self.finish(), ["before", "after"])
            self.assertEqual(self.column("SELECT error LIKE 'the row cannot be read%0x81%' FROM trine_outbox"), 3 * [True])


class Failover(WithQuickChecks):
    def setUp(self) -> None:
        super().setUp()
        self.enterContext(patch.object(term, "GENERATION_ROWS", 40))
        self.enterContext(patch.object(history, "SUMMARY_ROWS_MIN", 40))
        self.enterContext(patch.object(table, "PAGE_ROWS", 30))
        self.db.execute("CREATE TABLE backup (LIKE trine_outbox)")

    async def send_with_backup(self, count: int) -> None:
        """Each 40 rows are one generation."""
        for start in range(0, count, 40):
            with self.db.transaction():
                await self.send(range(start, start + 40))
                self.db.execute("INSERT INTO backup TABLE trine_outbox")
            await self.emptied()

    def restore(self, newest: int) -> None:
        self.db.execute("INSERT INTO trine_outbox OVERRIDING SYSTEM VALUE SELECT * FROM backup ORDER BY id DESC LIMIT %s", [newest])

    async def until_fences(self, count: int) -> None:
        async def are_so_many() -> bool:
            return len(await self.t.fences()) == count

        await until(are_so_many)

    async def test_a_standby_that_lacks_the_deletions_doubles_nothing(self) -> None:
        pair = self.enterContext(closing(Replicated("fsync=off")))
        self.use(pair.url(pair.primary.new_database(trine.outbox.SCHEMA)))
        await self.send(range(600))
        pair.cut_off_standby()
        self.start()
        await self.emptied()
        # Neither a deploy nor a long outage may forget the rows.
        await self.stop()
        self.node.advance(MONTH)
        self.start()
        await self.asleep()
        pair.fail_over()
        self.use(self.url)
        await self.send(range(600, 610))
        self.assertEqual(len(self.rows()), 610)
        await self.emptied()
        self.assertEqual(sorted(await self.finish()), list(range(610)))

    async def test_the_relay_leaves_an_old_primary_that_stays_up(self) -> None:
        pair = self.enterContext(closing(Replicated("fsync=off", synchronous=True)))
        database = pair.primary.new_database(trine.outbox.SCHEMA)
        # The link stands for a name in DNS.
        name = Path(self.enterContext(tempfile.TemporaryDirectory()), "db")
        name.symlink_to(pair.primary.folder)
        samples = self.start(f"postgresql://test@/{database}?host={name}").samples
        await until(lambda: samples["outbox_leader"] and samples["outbox_up"])
        pair.promote()
        name.unlink()
        name.symlink_to(pair.standby.folder)
        self.use(pair.standby.url(database))
        self.write("q", "x")
        with patch.object(table, "REDIAL_S", 0):
            await self.emptied()
        self.assertEqual(await self.finish(), ["x"])
        with self.assertLogs("trine.worker", "ERROR") as logged:
            pair.standby.configure("default_transaction_read_only", "on")
            await until(lambda: not samples["outbox_leader"] and not samples["outbox_up"])
            await until(lambda: any("is read-only" in str(vars(record)) for record in logged.records))

    async def test_few_fences_remember_rows_that_come_back_during_a_term(self) -> None:
        with patch.object(history, "REMEMBERED_ROWS", 80):
            self.start()
            await self.send_with_backup(240)
            # The newest generation, and two summaries of two fences each.
            await self.until_fences(40 + 2 * 2)
            self.restore(120)
            await self.emptied()
        self.assertEqual(sorted(await self.finish()), list(range(240)))

    async def test_a_restore_under_another_name_doubles_nothing(self) -> None:
        self.start()
        await self.send_with_backup(80)
        await self.until_fences(40 + 2)
        await self.stop()
        self.restore(80)
        self.db.execute("CREATE SCHEMA moved; ALTER TABLE trine_outbox SET SCHEMA moved; SET search_path = moved")
        self.start(self.url + "&options=-csearch_path%3Dmoved")
        await self.emptied()
        self.assertEqual(sorted(await self.finish()), list(range(80)))

    async def test_a_summary_gets_the_room_of_the_fences_that_it_replaces(self) -> None:
        real = Generations._store

        async def store(*arguments: Any) -> BaseException | None:
            return Overloaded("no room") if len(await self.t.fences()) >= 80 else await real(*arguments)

        with patch.object(Generations, "_store", store):
            self.start()
            await self.send_with_backup(80)
            await self.until_fences(40 + 2)

    async def test_a_new_row_is_not_deleted_in_place_of_a_sent_one_with_its_id(self) -> None:
        self.write("q", "first")
        with self.stall(Table, "delete") as (reached, go):
            self.start()
            await asyncio.wait_for(reached.wait(), PATIENCE_S)
            self.db.execute("TRUNCATE trine_outbox RESTART IDENTITY")
            self.write("q", "second")
            go.set()
            await self.emptied()
        self.assertEqual(await self.finish(), ["first", "second"])
