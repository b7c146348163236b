"""Keeps the schedules of `t.cron` in the cluster, with any number of workers and across a rolling deploy.

Two versions of a program run side by side during a deploy, and neither knows which is newer. So the workers with one definition share a
lock, and a worker that finds another definition in the cluster, in this queue or in another one, decides so:

| the worker | |
| --- | --- |
| has just started, and is the first with its definition | puts it: this is a deploy, or a rollback |
| any other, while a worker with the stored definition runs | leaves it: that definition came later |
| any other, once no such worker runs | puts its own |

So an old worker that restarts late changes nothing while others of its version run, and otherwise only until it ends. Without grants for
the lock, the versions take turns while both run.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Sequence
from contextlib import suppress

from .. import wire
from ..app import Trine
from ..errors import InvalidArgument, TooLarge, TrineError
from ..jobs.offers import if_offered, is_too_old
from ..locks import Held
from ..schedules import Defined, elsewhere, is_held, move, stored
from ..within import within
from .logs import say

# The time between two looks at the schedules.
ROUND_S = 15.0
# A schedule that is as it should be is looked for in other queues in one of so many rounds.
SEARCH_ROUNDS = 8
LEASE_S, RELEASE_S = 30.0, 1.0


class Crons:
    def __init__(self, t: Trine, queues: Sequence[str], *, prune: bool) -> None:
        self._t, self._schedules, self._prune = t, t.schedules, prune
        self._own = [own for own in t.program.crons.values() if own.queue in queues]
        self._locks: dict[str, Held] = {}
        # By name, whether no other worker had this definition when this one came; False once that has had its effect.
        self._is_first: dict[str, bool] = {}
        self._said: set[tuple[str, ...]] = set()

    async def run(self) -> None:
        """Raises `ValueError` for a schedule that no cluster accepts."""
        try:
            for number in itertools.count():
                for own in self._own:
                    try:
                        await self._keep(own, search=number % SEARCH_ROUNDS == 0)
                    except TrineError as error:
                        if isinstance(error, (InvalidArgument, TooLarge)) and not is_too_old(error):
                            raise ValueError(f"the schedule of {own.name} is wrong: {error.message}") from error
                        self._say_once("cannot put a schedule", logging.ERROR, own.queue, own.name, error=str(error))
                # The old workers of a deploy end at some time after this start, and a listing may be long.
                if number & (number - 1) == 0:
                    await self._look_for_stale()
                await asyncio.sleep(ROUND_S)
        finally:
            with suppress(asyncio.TimeoutError):  # The locks expire.
                await within(asyncio.gather(*(held.release() for held in self._locks.values()), return_exceptions=True), RELEASE_S)

    async def _keep(self, own: Defined, *, search: bool) -> None:
        schedules, caller = self._schedules, self._t.caller
        if own.name not in self._is_first:
            self._is_first[own.name] = not await is_held(caller, own)
        await self._hold(own)
        current = await stored(caller, own.queue, own.name)
        is_right = current is not None and current.lock == own.lock
        former = await elsewhere(schedules, caller, own) if search or not is_right else []
        others = [] if is_right else [current]
        others += [await stored(caller, line.queue, own.name) for line in former]
        for other in filter(None, () if self._is_first[own.name] else others):
            if await is_held(caller, other):
                self._say_once("other workers define a schedule differently", logging.WARNING, other.queue, own.name)
                return
        if not is_right:
            await own.put(caller)
            say("schedule put", schedule=own.name, queue=own.queue)
        elif search and (await caller.call(wire.ShowSchedule(own.queue, own.name))).line.runs.trouble:
            # A schedule sends with the grants of whoever put it last, and that identity may be gone.
            await own.put(caller)
        for line in former:
            if await move(caller, line, own.queue):
                say("schedule moved", logging.WARNING, schedule=own.name, queue=own.queue, former_queue=line.queue)
        self._is_first[own.name] = False

    async def _hold(self, own: Defined) -> None:
        if own.name not in self._locks or self._locks[own.name].is_lost:
            lock = self._t.lock(own.lock, shared=True, wait=0, lease=LEASE_S)
            with suppress(TrineError):  # The schedule matters more than its lock.
                self._locks[own.name] = await if_offered(self._t.caller, ("", "acquire"), lock.acquire)

    async def _look_for_stale(self) -> None:
        try:
            if self._prune:
                for line in await self._schedules.prune():
                    say("schedule removed", logging.WARNING, schedule=line.schedule, queue=line.queue)
            else:
                for line in await if_offered(self._t.caller, ("", "list"), self._schedules.stale):
                    remedy = "trine-worker --prune-schedules, or t.schedules.prune()"
                    self._say_once("a schedule has left the code and still sends", logging.WARNING, line.queue, line.schedule, remedy=remedy)
        except TrineError as error:
            # A program without schedules needs neither their grants nor their feature level.
            say("cannot look for stale schedules", logging.WARNING if self._prune else logging.DEBUG, error=str(error))

    def _say_once(self, event: str, level: int, queue: str, name: str, **fields: str) -> None:
        if (event, queue, name) not in self._said:
            self._said.add((event, queue, name))
            say(event, level, None, schedule=name, queue=queue, **fields)
