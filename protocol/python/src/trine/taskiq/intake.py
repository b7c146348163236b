"""Brings messages from the client's thread, where they are held, to the event loop of a taskiq worker.

A task may block that loop for any time. So even the receive runs in the client's thread: its answer would otherwise wait unread until
another worker gets the message too. What the loop does not pick up in time goes back, for a worker that can run it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from contextlib import suppress
from functools import partial

from .._client.client import Caller
from .._client.routes import Backoff
from .._deliveries.holder import Held, Holder, Outcome
from .._deliveries.pace import AHEAD_S, Pace
from .._leases.hold import Duration
from .._runtime.portal import PORTAL
from ..errors import NotDone, Unknown
from ..jobs import POLL_S
from ..jobs.partitions import Partitions
from ..jobs.queue import Taker
from .joining import Joining

log = logging.getLogger("trine.taskiq")

PICK_UP_S = 3 * AHEAD_S
# Under a longer lease, a task need not wait for the keeper to start.
KEEPER_START_MS = 10_000


class Intake:
    """Its caller is the worker's event loop. What goes through `PORTAL` runs in the client's."""

    def __init__(self, caller: Caller, queue: str, visibility: Duration | None) -> None:
        self._caller, self._queue, self._visibility = caller, queue, visibility
        self._holder = Holder(caller, log)
        self._taker: Taker | None = None
        self._pace = Pace()
        self._inbox: deque[Held] = deque()
        self._expiry: asyncio.TimerHandle | None = None
        self._acks = Joining[Held](lambda finished: PORTAL.run(partial(self._holder.report, finished)))

    def open(self) -> None:
        self._taker = self._taker or Taker(Partitions(self._caller, self._queue))
        self._holder.start_keeper()

    async def next(self) -> Held:
        backoff = Backoff()
        while True:
            with suppress(IndexError):  # The other thread takes from the inbox too.
                held = self._inbox.popleft()
                await self._await_keeper(held)
                if held.may_start:
                    return held
                self.settle(held, "give back")
                continue
            try:
                await PORTAL.run(self._fill)
            except (NotDone, Unknown) as error:
                log.warning("cannot take messages from '%s': %s", self._queue, error)
                await asyncio.sleep(backoff.next())

    async def _await_keeper(self, held: Held) -> None:
        keeper = self._holder.keeper
        if keeper and not keeper.is_ready and held.visibility_ms < KEEPER_START_MS:
            await keeper.await_ready()

    async def acknowledge(self, held: Held) -> None:
        """For a task that has ended. If that is too late and the message comes here again, it does not run again."""
        self._pace.note_end()
        if held.is_reported or held.outcome:
            log.warning("message %d of '%s' has gone back to its queue, and cannot be acknowledged any more", held.id, held.queue)
            return
        held.outcome = "ack"
        await self._acks.send(held)

    async def acknowledge_early(self, held: Held) -> bool:
        """For a task that has not ended. Returns False if another worker has the message, or it was removed."""
        self._pace.note_end()
        return bool(await PORTAL.run(partial(self._acknowledge_early, held)))

    def settle(self, held: Held, outcome: Outcome, reason: str = "") -> None:
        if not held.outcome and not held.is_reported:
            held.outcome, held.reason = outcome, reason
            PORTAL.soon(lambda: self._caller.spawn(self._holder.report([held])))

    def drop(self, held: Held) -> None:
        """Lets a message that taskiq has forgotten return after its visibility timeout. Any thread may call this."""
        if not held.outcome and not held.is_reported:
            PORTAL.soon(partial(self._holder.let_go, [held]))

    async def close(self) -> None:
        if self._taker:
            await PORTAL.run(self._close)
            self._holder.stop_keeper()

    async def _fill(self) -> None:
        assert self._taker
        self._inbox.extend(await self._holder.take(self._taker, max(self._pace.ahead, 1), POLL_S, self._visibility, self._caller.name))
        if self._expiry:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(PICK_UP_S, self._empty_inbox)

    def _empty_inbox(self) -> None:
        left = []
        with suppress(IndexError):
            while True:
                left.append(self._inbox.pop())
        self._holder.give_back(left)

    async def _acknowledge_early(self, held: Held) -> bool:
        if held.is_reported or held.outcome:
            return False
        held.outcome = "ack"
        try:
            while held.early_ack in (None, "not sent"):
                await self._holder.ack_early([held])
        finally:
            if not held.is_reported:
                self._holder.give_back([held])
        return held.early_ack != "refused"

    async def _close(self) -> None:
        # The node has to know that we take no more. Otherwise a message that is returned could come to us again.
        await self._caller.settle()
        self._inbox.clear()
        self._holder.give_back([held for held in self._holder.held.values() if not held.outcome])
        if finished := [held for held in self._holder.held.values() if held.outcome == "ack" and not held.early_ack]:
            self._caller.spawn(self._holder.report(finished))  # taskiq has stopped waiting for these.
        await self._caller.close()
        self._holder.let_go(list(self._holder.held.values()))
