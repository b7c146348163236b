"""The outbox relay, which turns the committed rows of a Postgres table into jobs.

This is its outer loop: it waits until it has won the election (`Passage`), leads for one `Term`, and starts over after any failure of
Postgres or Trine.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn

from .._runtime.portal import bare
from .._runtime.within import within
from ..app import Trine
from ..errors import Forbidden, TrineError
from ..jobs.reasons import describe
from ..worker.logs import log_event
from .connection import Address, Error, Unusable
from .passage import Passage
from .table import explain, open_table
from .term import Term

# The pause after a failure doubles within these bounds.
RETRY_S_MIN, RETRY_S_MAX = 0.1, 2.0
# How often the same failure is logged.
LOG_AGAIN_S = 60
MEASURE_S = 2.0
# After this time, the locks are left to their leases.
LEAVE_S = 2.0


class Relay:
    """Makes one job of each committed row of an outbox. Any number may run: one leads."""

    def __init__(self, dsn: str) -> None:
        self._address = Address(dsn)
        self.samples: dict[str, float] = {"outbox_up": 0, "outbox_leader": 0, "outbox_sent_total": 0}
        """Its metrics."""

    async def run(self, t: Trine) -> None:
        """Runs until it is cancelled."""
        # The table is measured apart from the election, because its age matters most while Trine is down.
        measuring = asyncio.create_task(_for_ever("cannot measure the outbox", self._measure))
        try:
            await _for_ever("cannot relay the outbox", lambda: self._win_and_lead(bare(t)))
        finally:
            measuring.cancel()
            await asyncio.wait([measuring])

    async def _win_and_lead(self, t: Trine) -> None:
        address = self._address
        async with open_table(address) as table:
            name, prefix = table.identity.name, table.identity.prefix
        passage = Passage(t, await t.caller.groups(), name, prefix)
        try:
            await _win(passage, prefix)
            async with open_table(address) as reader, open_table(address) as writer, open_table(address) as listener:
                # The address may lead to another database by now, or the table may have another prefix.
                if (writer.identity.name, writer.identity.prefix) == (name, prefix) and reader.identity == writer.identity == listener.identity:
                    self.samples["outbox_leader"] = 1
                    await Term(passage, reader, writer, listener, self.samples).run()
        finally:
            self.samples["outbox_leader"] = 0
            with suppress(asyncio.TimeoutError):
                await within(passage.leave(), LEAVE_S)

    async def _measure(self) -> None:
        try:
            async with open_table(self._address) as table:
                while True:
                    age_s, parked = await table.measure()
                    self.samples.update(outbox_up=1, outbox_oldest_seconds=age_s, outbox_parked_rows=parked)
                    await asyncio.sleep(MEASURE_S)
                    await table.check()
        finally:
            self.samples["outbox_up"] = 0


async def _win(passage: Passage, prefix: str) -> None:
    try:
        await passage.win()
    except Forbidden as error:
        raise Unusable(
            f"grant the relay `lock:hold,look,force {{{prefix}outbox.*`, or give the table a prefix that the relay's role covers, "
            f"with the statement of `trine.outbox.prefix_sql('shop.')` for `worker shop.*`: {error}"
        ) from None


async def _for_ever(event: str, work: Callable[[], Awaitable[None]]) -> NoReturn:
    """Runs the work again and again, with a pause that grows while it fails quickly. The same failure is logged once a minute."""
    loop = asyncio.get_running_loop()
    pause_s = RETRY_S_MIN
    logged_text, logged_at = "", 0.0
    while True:
        begun = loop.time()
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - the rows wait for nobody else
            is_known = isinstance(error, (Error, TrineError))
            if isinstance(error, Error):
                text = explain(error)
            else:
                text = str(error) if is_known else describe(error)
            if text != logged_text or loop.time() > logged_at + LOG_AGAIN_S:
                logged_text, logged_at = text, loop.time()
                log_event(event, logging.ERROR, None if is_known else error, error=text)
        pause_s = RETRY_S_MIN if loop.time() > begun + RETRY_S_MAX else min(2 * pause_s, RETRY_S_MAX)
        await asyncio.sleep(pause_s)
