"""Keeps the schedules of `t.cron` in the cluster, with any number of workers and across a rolling deploy.

Two versions of a program run side by side during a deploy, and neither knows which is newer. So the workers with one definition share a
lock, and a worker that finds another definition in the cluster, in this queue or in another one, decides so:

| the worker | |
| --- | --- |
| has just started, and is the first with its definition | puts it: this is a deploy, or a rollback |
| any other, while a worker with the stored definition runs | leaves it: that definition came later |
| any other, once no such worker runs | puts its own |

So an old worker that restarts late changes nothing while others of its version run, and otherwise only until it ends. Without permission
for the lock, the versions take turns while both run.

That needs the certainty that the other definition is of the same program. Without a name from `connect`, two programs may have the same
source, such as `python:app`, and the other one then looks just like the last version of this one. To remove its schedule could lose its
jobs, and to leave it could fill a queue that nobody reads. So a worker refuses to create the second schedule. The exception is a schedule
in a queue that this program serves: that one is its own. It stays the only one until no worker has it, and then moves.

A schedule in the own queue whose source is another program is never replaced.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Sequence
from contextlib import suppress

from .. import wire
from .._client.levels import needs_upgrade
from ..app import Trine
from ..errors import InvalidArgument, TooLarge, TrineError
from ..jobs.forbidden import if_permitted
from ..locks import Held
from ..schedules import Defined, elsewhere, is_held, move, stored
from .clock import Clock
from .logs import log_event

# The time between two checks of the schedules.
ROUND_S = 15.0
# If a schedule is up to date, the other queues are searched for copies of it only once in this many rounds.
SEARCH_ROUNDS = 8
# The lease of the lock of a definition, and how long a worker that ends tries to release it.
LEASE_S = 30.0
RELEASE_S = 1.0


class Crons:
    def __init__(self, t: Trine, queues: Sequence[str], clock: Clock, *, prune: bool) -> None:
        self._t = t
        self._clock = clock
        self._schedules = t.schedules
        self._prune = prune
        self._own = [own for own in t.program.crons.values() if own.queue in queues]
        self._locks: dict[str, Held] = {}
        # By name, whether no other worker had this definition when this one started. False once `_reconcile` has completed.
        self._is_first: dict[str, bool] = {}
        # The names of the schedules that this worker has seen in their own queue.
        self._established: set[str] = set()
        self._served_queues = t.program.queues
        self._has_started = False
        self._logged: set[tuple[str, ...]] = set()

    async def run(self) -> None:
        """Raises `ValueError` for a schedule that no cluster accepts, or that another program has or may have."""
        try:
            for round_number in itertools.count():
                search = round_number % SEARCH_ROUNDS == 0
                for own in self._own:
                    try:
                        await self._reconcile(own, search=search)
                    except TrineError as error:
                        if isinstance(error, (InvalidArgument, TooLarge)) and not needs_upgrade(error):
                            raise ValueError(f"the schedule of {own.name} is wrong: {error.message}") from error
                        self._log_once("cannot put a schedule", logging.ERROR, own.queue, own.name, error=str(error))
                self._has_started = True
                # The scan is repeated, because the old workers of a deploy end at some time after this start. A listing may be long, so
                # it runs only in the rounds 0, 1, 2, 4, 8 and so on.
                if round_number.bit_count() <= 1:
                    await self._scan_for_stale()
                await self._clock.sleep(ROUND_S)
        finally:
            releases = [held.release() for held in self._locks.values()]
            with suppress(asyncio.TimeoutError):  # The locks expire.
                await self._clock.within(asyncio.gather(*releases, return_exceptions=True), RELEASE_S)

    async def _reconcile(self, own: Defined, *, search: bool) -> None:
        """Applies the table at the top of this module to one schedule. `search` looks in other queues even if it is up to date."""
        caller = self._t.caller
        if own.name not in self._is_first:
            self._is_first[own.name] = not await is_held(caller, own)
        await self._hold_lock(own)

        current = await stored(caller, own.queue, own.name)
        # The name of the lock is derived from the definition.
        is_up_to_date = current is not None and current.locks == own.locks
        if current and current.is_of_another_program(own.definition.source) and not await self._may_take_over(current, own):
            return
        in_other_queues = []
        if search or not is_up_to_date:
            in_other_queues = await elsewhere(self._schedules, caller, own)
        if not self._t.program.is_named:
            if current is None and own.name not in self._established:
                self._refuse_namesakes(own, in_other_queues)
            self._established.add(own.name)
            in_other_queues = [line for line in in_other_queues if line.queue in self._served_queues]

        is_deploy = self._is_first[own.name]
        rivals = [] if is_up_to_date or is_deploy else [current]
        # The old workers of a program without a name would not know a moved schedule as theirs, and would put it back.
        if not is_deploy or not self._t.program.is_named:
            rivals += [await stored(caller, line.queue, own.name) for line in in_other_queues]
        for rival in rivals:
            if rival and await is_held(caller, rival):
                self._log_once("other workers define a schedule differently", logging.WARNING, rival.queue, own.name)
                return

        if not is_up_to_date:
            await own.put(caller)
            log_event("schedule put", schedule=own.name, queue=own.queue)
        elif search:
            shown = await caller.call(wire.ShowSchedule(own.queue, own.name))
            last_error = shown.line.runs.trouble
            if last_error:
                # A schedule sends with the permissions of whoever put it last, and that identity may be gone.
                await own.put(caller)
        for line in in_other_queues:
            has_moved = await move(caller, line, own.queue)
            if has_moved:
                log_event("schedule moved", logging.WARNING, schedule=own.name, queue=own.queue, former_queue=line.queue)
        self._is_first[own.name] = False

    async def _may_take_over(self, current: Defined, own: Defined) -> bool:
        """Decides about a schedule in the own queue that has another program's source. Raises `ValueError` at the start if they conflict."""
        owner = current.definition.source
        function = self._t.program.tasks[own.name].function
        if owner == self._t.program.package_source(function):  # This program has been given a name since.
            return not await is_held(self._t.caller, current)
        sends_own_job = own._replace(definition=own.definition._replace(source=owner)).locks == current.locks
        if sends_own_job:
            return False
        why = (
            f"the schedule {own.name} of queue '{own.queue}' belongs to {owner}, and this program is {own.definition.source}: give the task "
            f"another name or queue, or if the program was renamed, run `trine schedule rm {own.name} --queue {own.queue}`"
        )
        if not self._has_started:
            raise ValueError(why)
        self._log_once("cannot put a schedule", logging.ERROR, own.queue, own.name, error=why)
        return False

    def _refuse_namesakes(self, own: Defined, in_other_queues: Sequence[wire.ScheduleLine]) -> None:
        """Raises `ValueError` if a schedule in another queue may be of this program, which has no name, or of another one."""
        for line in in_other_queues:
            if line.queue not in self._served_queues:
                raise ValueError(
                    f"queue '{line.queue}' already has a schedule {own.name} of {line.source}, and this worker would add one to '{own.queue}'. "
                    "If that is another program, name this one, as in `trine.connect(program='shop')`. If the task has moved, "
                    f"stop its old workers and run `trine schedule rm {own.name} --queue {line.queue}`"
                )

    async def _hold_lock(self, own: Defined) -> None:
        """Takes the shared lock that tells other workers that this definition is in use."""
        held = self._locks.get(own.name)
        if held is None or held.is_lost:
            with suppress(TrineError):  # The schedule matters more than its lock.
                if names := await own.permitted_locks(self._t.caller, "hold"):
                    lock = self._t.lock(names[0], shared=True, wait=0, lease=LEASE_S)
                    self._locks[own.name] = await if_permitted(self._t.caller, ("", "acquire"), lock.acquire)

    async def _scan_for_stale(self) -> None:
        """Removes the schedules that are no longer in the code, or warns of them."""
        try:
            if self._prune:
                removed = await self._schedules.prune()
                for line in removed:
                    log_event("schedule removed", logging.WARNING, schedule=line.schedule, queue=line.queue)
            else:
                stale = await if_permitted(self._t.caller, ("", "list"), self._schedules.stale)
                remedy = "trine-worker --prune-schedules, or t.schedules.prune()"
                for line in stale:
                    event = "a schedule has left the code and still sends"
                    self._log_once(event, logging.WARNING, line.queue, line.schedule, remedy=remedy)
        except TrineError as error:
            # A program without schedules does not need their permissions.
            level = logging.WARNING if self._prune else logging.DEBUG
            log_event("cannot look for stale schedules", level, error=str(error))

    def _log_once(self, event: str, level: int, queue: str, name: str, **fields: str) -> None:
        key = (event, queue, name)
        if key not in self._logged:
            self._logged.add(key)
            log_event(event, level, None, schedule=name, queue=queue, **fields)
