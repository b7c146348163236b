"""A schedule outlives the identity that has put it. The nodes know the token `old` for the first test, and only `new` for the second."""

from __future__ import annotations

import asyncio
import unittest

import trine
from trine.worker import Worker

from .cluster import ADDRESSES, until


async def work_until_it_fires(t: trine.Trine) -> None:
    ran: list[None] = []
    t.cron(every=0.2, queue="reports", name="often", timeout=3600)(lambda: ran.append(None))
    worker = Worker(t)
    running = asyncio.create_task(worker.run())
    try:
        await until(lambda: ran)
    finally:
        worker.stop()
        await running


class Before(unittest.IsolatedAsyncioTestCase):
    async def test_a_worker_puts_its_schedule(self) -> None:
        async with trine.connect(ADDRESSES, credentials="old") as t:
            await work_until_it_fires(t)


class After(unittest.IsolatedAsyncioTestCase):
    async def test_a_worker_of_another_identity_puts_the_refused_schedule_again(self) -> None:
        async def is_refused() -> None:
            while not (await t.schedules.list("often"))[0].runs.trouble:
                await asyncio.sleep(0.02)

        async with trine.connect(ADDRESSES, credentials="new") as t:
            await asyncio.wait_for(is_refused(), 30)
            await t.queue("reports").purge()
            await work_until_it_fires(t)
