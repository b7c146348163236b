"""A relay whose locks and fences begin with its application's prefix."""

from __future__ import annotations

import asyncio

import trine
from tests.guarded import PATIENCE_S, GuardedNode
from trine import wire
from trine.outbox.relay import Relay
from trine.outbox.table import Table

from .base import until
from .on_relay import WithRelay


class Prefix(WithRelay):
    async def test_a_switch_sends_no_row_twice_even_if_a_failover_brings_it_back(self) -> None:
        prefix = "p" * 100
        for number in range(50):
            self.write("q", number)
        self.db.execute("CREATE TABLE standby AS TABLE trine_outbox")
        await self.die_at(Table, "delete")
        self.write("q", 50)
        self.start(prefix=prefix)
        await self.emptied()
        await self.stop()
        self.assertEqual(await self.t.fences("{outbox."), [])
        self.db.execute("INSERT INTO trine_outbox OVERRIDING SYSTEM VALUE TABLE standby")
        self.start(prefix=prefix)
        await self.emptied()
        self.assertEqual(sorted(await self.finish()), list(range(51)))

    async def test_it_waits_for_a_relay_without_the_prefix(self) -> None:
        async def has_waiter() -> bool:
            return any(lock.waiters for lock in (await self.t.call(wire.ListLocks(0, "{outbox.", ""))).locks)

        self.start()
        await self.asleep()
        successor = self.start(prefix="shop.")
        await until(has_waiter)
        self.assertFalse(successor.samples["outbox_leader"])
        self.running[0].cancel()
        await until(lambda: successor.samples["outbox_leader"])

    async def test_the_role_of_a_worker_is_enough(self) -> None:
        self.node.close()  # It redirects all clients.
        with GuardedNode({"shop": ["worker shop.*"]}) as node:
            self.clients.append(trine.connect(node.address, credentials="shop", deadline=PATIENCE_S))
            self.running.append(asyncio.create_task(Relay(self.url, prefix="shop.").run(self.clients[0])))
            self.write("shop.q", 1)
            await self.emptied()
            await self.stop()
            self.assertEqual((node.admin.queue("shop.q").size(), node.refusals("shop")), (1, []))

    async def test_a_pattern_is_no_prefix(self) -> None:
        with self.assertRaisesRegex(ValueError, "such as 'shop.'"):
            Relay(self.url, prefix="shop.*")
