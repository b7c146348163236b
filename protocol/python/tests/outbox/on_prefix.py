"""A table whose relays begin their locks and fences with its application's prefix."""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing

import psycopg

import trine
from tests.guarded import PATIENCE_S, GuardedNode
from trine.fixture.outbox import TAKE_ALL, send_rows
from trine.outbox import SCHEMA, prefix_sql
from trine.outbox.connection import Address, Unusable
from trine.outbox.relay import Relay
from trine.outbox.table import Table, open_table

from .base import postgres, until
from .on_relay import WithRelay
from .postgres import PgBouncer, Replicated

LONGEST = "p" * 50


class Prefix(WithRelay):
    async def test_relays_that_run_follow_each_change(self) -> None:
        self.start()
        self.start(self.enterContext(closing(PgBouncer(postgres()))).url(self.database))
        for number, prefix in enumerate(("", "shop.", LONGEST, "")):
            self.db.execute(prefix_sql(prefix))
            before = await self.t.fences(f"{{{prefix}outbox.")
            self.write("q", number)
            await self.emptied()
            self.assertEqual(len(await self.t.fences(f"{{{prefix}outbox.")), len(before) + 1)
        self.assertEqual(await self.finish(), [0, 1, 2, 3])

    async def test_a_change_after_a_crash_is_refused_until_the_rows_are_deleted(self) -> None:
        for number, prefix in enumerate(("shop.", "store.", "")):
            self.write("q", number)
            await self.die_at(Table, "delete")
            with self.assertRaisesRegex(psycopg.Error, "only while it is empty"):
                self.db.execute(prefix_sql(prefix))
            self.start()
            await self.emptied()
            await self.stop()
            self.db.execute(prefix_sql(prefix))
        self.assertEqual(await self.finish(), [0, 1, 2])

    async def test_a_change_sees_a_row_that_its_snapshot_lacks(self) -> None:
        migration = self.connect()
        migration.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT FROM trine_outbox")
        self.write("q", 0)
        with self.assertRaisesRegex(psycopg.Error, "only while it is empty"):
            migration.execute(prefix_sql("shop."))

    async def test_a_migration_may_run_again(self) -> None:
        self.db.execute(prefix_sql("shop."))
        self.write("q", 0)
        self.db.execute(SCHEMA + prefix_sql("shop."))

    async def test_a_relay_that_has_missed_the_change_reads_no_row(self) -> None:
        for prefix in ("shop.", "store.", ""):
            async with open_table(Address(self.url)) as stale:
                await stale.prepare_to_take()
                for _ in range(10):  # By now, the statement is prepared.
                    await stale.take(10, (), (), ())
                self.db.execute(prefix_sql(prefix))
                self.write("q", 0)
                with self.assertRaises(psycopg.errors.UndefinedColumn):
                    await stale.take(10, (), (), ())
            self.db.execute("DELETE FROM trine_outbox")

    async def test_a_failover_to_before_a_change_sends_no_row_twice(self) -> None:
        pair = self.enterContext(closing(await asyncio.to_thread(Replicated, "fsync=off")))
        url = pair.url(pair.primary.new_database(SCHEMA))
        self.use(url)
        self.write("q", 0)
        await asyncio.to_thread(pair.cut_off_standby)
        self.start()
        await self.emptied()
        self.db.execute(prefix_sql("shop."))
        self.write("q", 1)
        await self.emptied()
        await asyncio.to_thread(pair.fail_over)
        self.use(url)
        await self.emptied()
        self.assertEqual(await self.finish(), [0, 1])

    async def test_the_role_of_a_worker_is_enough(self) -> None:
        self.db.execute(prefix_sql("shop."))
        self.node.close()  # It redirects all clients.
        with GuardedNode({"shop": ["worker shop.*"]}) as node:
            self.start_as_shop(node)
            self.write("shop.q", 1)
            await self.emptied()
            await self.stop()
            self.assertEqual((node.admin.queue("shop.q").size(), node.refusals("shop")), (1, []))

    async def test_a_relay_without_the_permission_tells_of_the_prefix(self) -> None:
        self.node.close()
        with GuardedNode({"shop": ["worker shop.*"]}) as node, self.assertLogs("trine.worker", logging.ERROR) as logs:
            self.start_as_shop(node)
            await until(lambda: any("prefix_sql" in str(vars(record)) for record in logs.records))
            self.db.execute(prefix_sql("shop."))
            self.write("shop.q", 1)
            await self.emptied()
            await self.stop()

    def start_as_shop(self, node: GuardedNode) -> None:
        self.clients.append(trine.connect(node.address, credentials="shop", deadline=PATIENCE_S))
        self.running.append(asyncio.create_task(Relay(self.url).run(self.clients[0])))

    async def test_the_fixture_relays_it_too(self) -> None:
        self.db.execute(prefix_sql("shop."))
        self.write("q", 0)
        await send_rows(self.db.execute(TAKE_ALL).fetchall())
        self.assertEqual(await self.finish(), [0])

    async def test_an_unclear_prefix_is_refused(self) -> None:
        for wrong in ("shop.*", "it's", LONGEST + "p"):
            with self.assertRaisesRegex(ValueError, "such as 'shop.'"):
                prefix_sql(wrong)
        for change in ('RENAME uuid TO "uuid:shop.*"', "ADD uuid uuid"):
            self.db.execute(f"ALTER TABLE trine_outbox {change}")
            with self.assertRaisesRegex(Unusable, "needs one column"):
                async with open_table(Address(self.url)):
                    pass
