"""The worker of one process: starts, decides when it ends, and ends in order."""

from __future__ import annotations

import asyncio
import inspect
import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .. import wire
from ..app import Trine
from ..clock import lease_time
from ..errors import TrineError
from ..jobs import Job
from ..jobs.job import give_back_all
from ..jobs.reasons import describe
from ..portal import Portal
from ..within import within
from .attempt import CANCEL_S, Attempt
from .crons import Crons
from .history import in_flight
from .intake import Intake
from .journal import Record, State
from .logs import say
from .pool import Pool

# The time for the last reports of a worker that ends.
REPORTS_S = 5.0
WEIGHT_MAX = 1_000_000


class Worker:
    """Runs the tasks of a program until `stop`, or until it has run `max_jobs` jobs or its process has `max_memory` MiB.

    weights: By queue, its part of the places while several queues have jobs; 1 for one that is not named.
    """

    def __init__(
        self,
        t: Trine,
        *,
        queues: Sequence[str] = (),
        weights: Mapping[str, int] | None = None,
        concurrency: int = 8,
        grace: float = 30.0,
        max_jobs: int = 0,
        max_memory: float = 0,
        prune_schedules: bool = False,
    ) -> None:
        if concurrency < 1:
            raise ValueError(f"the concurrency is {concurrency}, at least 1 is needed")
        self.queues = list(dict.fromkeys(queues)) or sorted({task.settings.queue for task in t.tasks.values()})
        if not self.queues:
            raise ValueError("there is no task, so there is no queue to work on")
        self._weights = {**dict.fromkeys(self.queues, 1), **(weights or {})}
        for queue, weight in self._weights.items():
            if queue not in self.queues:
                raise ValueError(f"'{queue}' has a weight, and is none of the worker's queues {self.queues}")
            if not isinstance(weight, int) or not 1 <= weight <= WEIGHT_MAX:
                raise ValueError(f"the weight of '{queue}' is {weight!r}, a whole number from 1 to {WEIGHT_MAX} is needed")
        self._t, self._grace = t, grace
        self._crons = Crons(t, self.queues, prune=prune_schedules)
        self.pool = Pool(t, concurrency, grace, max_jobs, max_memory)
        self.metrics = self.pool.metrics
        self._is_asked_to_stop = False

    @property
    def why_retired(self) -> str:
        """Why the worker has ended unasked, so that a new one should take its place."""
        return self.pool.why_retired

    def stop(self) -> None:
        """Takes no new jobs. Called again, it gives back those that run."""
        if self._is_asked_to_stop:
            self.pool.hurrying.set()
        self.drain()

    def drain(self) -> None:
        """Takes no new jobs, however often it is called."""
        if not self._is_asked_to_stop and self.pool.stopping.is_set():
            asyncio.get_running_loop().call_later(self._grace, self.pool.hurrying.set)
        self._is_asked_to_stop = True
        self.pool.stopping.set()

    @property
    def is_busy(self) -> bool:
        """Whether a function goes on that could not be stopped."""
        return any(attempt.is_running for attempt in (*self.pool.held, *self.pool.interrupted))

    async def run(self) -> None:
        """Works until `stop`. Raises the error of a queue that cannot be worked on, of a wrong schedule, or of a hook for the start."""
        self.pool.portal = Portal(asyncio.get_running_loop())
        if not await self._prepare():
            say("stopped before its start hooks had ended", logging.WARNING)
            return
        self.pool.deaths.may_begin.set()
        say("started", queues=self.queues, concurrency=self.pool.concurrency, tasks=sorted(self._t.tasks))
        taking, stopping = asyncio.create_task(self._take()), asyncio.create_task(self.pool.stopping.wait())
        try:
            either: list[asyncio.Task[Any]] = [taking, stopping]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if taking.done():
                taking.result()
        finally:
            self.pool.stopping.set()
            taking.cancel()
            await asyncio.gather(stopping, taking, return_exceptions=True)
            await self._finish()
            self.pool.threads.close()
            self.pool.on_finished()
            await self.pool.deaths.finish()
            for hook in reversed(self._t.program.stop_hooks):
                try:
                    await _call_hook(hook)
                except Exception as error:  # noqa: BLE001 - the other hooks have their turn
                    say("a hook failed", logging.ERROR, error, error=describe(error))
            say("stopped")

    async def _prepare(self) -> bool:
        """Calls the start hooks, which a stop interrupts as it does a job. Returns whether they have all ended."""
        # The hooks run in this task, so that the jobs inherit the context variables that they set.
        preparing = asyncio.current_task()
        assert preparing

        async def interrupt() -> None:
            await self.pool.stopping.wait()
            with suppress(asyncio.TimeoutError):
                await within(self.pool.hurrying.wait(), self._grace)
            preparing.cancel()

        interrupting = asyncio.create_task(interrupt())
        try:
            for hook in self._t.program.start_hooks:
                await _call_hook(hook)
        except asyncio.CancelledError:
            if not interrupting.done():
                raise
            if sys.version_info >= (3, 11):
                preparing.uncancel()
            return False
        finally:
            interrupting.cancel()
        return True

    async def _take(self) -> None:
        for record in list(self.pool.journal.records()):
            await self._try_suspect(record)
        self.pool.slots = list(range(self.pool.journal.slots))
        polls = Intake(self.pool, self._weights).start()
        polls.append(asyncio.create_task(self._crons.run()))
        try:
            await asyncio.gather(*polls)
        finally:
            for poll in polls:
                poll.cancel()
            await asyncio.gather(*polls, return_exceptions=True)

    async def _try_suspect(self, record: Record) -> None:
        """Runs a job of the previous process by itself. The delivery goes on, so the attempt stays the same."""
        entry, caller = record.entry, self._t.caller
        message = await in_flight(caller, entry.queue, entry.id, entry.token)
        delivery = wire.Delivery(entry.id, entry.token, entry.attempt, message.body if message else b"", message and message.attributes)
        job = Job(caller, entry.queue, delivery, lease_time(), entry.visibility_ms)
        try:
            await job.claim.extend()
        except TrineError:
            message = None
        if self.pool.stopping.is_set():
            return
        if message:
            self.pool.slots.append(record.slot)
            self.pool.start([job], job.queue)
            await asyncio.wait(self.pool.held.values())
        else:
            await give_back_all([job])
            self.pool.journal.mark(record.slot, State.FREE)

    async def _finish(self) -> None:
        if self.pool.held:
            # A process that is recycled interrupts no job.
            grace = None if self.why_retired and not self._is_asked_to_stop else self._grace
            say("finishing", jobs=len(self.pool.held), grace_s=grace)
            either: list[asyncio.Task[Any]] = [asyncio.create_task(wait) for wait in (self.pool.hurrying.wait(), self.pool.until(lambda: not self.pool.held))]
            await asyncio.wait(either, timeout=grace, return_when=asyncio.FIRST_COMPLETED)
            for wait in either:
                wait.cancel()
        self.pool.is_ending = True
        if self.pool.held or self.pool.interrupted:
            # The node has to know that we take no more. Otherwise a job that is given back could come to us again.
            await self._t.caller.settle()
        left = dict(self.pool.held)
        for attempt in left:
            attempt.stop()
        if left:
            _, late = await asyncio.wait(left.values(), timeout=CANCEL_S + 1)
            self.pool.interrupted += [attempt for attempt, work in left.items() if work in late and work.cancel()]
        # A supervisor reports these once the process has ended, and with it all their threads and children.
        if not self.pool.is_supervised():
            await asyncio.gather(*map(self._report_last, self.pool.interrupted))
        for attempt in self.pool.interrupted:
            attempt.job.claim.hold.stop()
        if self.pool.renewing:
            self.pool.renewing.cancel()

    async def _report_last(self, attempt: Attempt) -> None:
        try:
            await within(attempt.report(), REPORTS_S)
        except asyncio.TimeoutError:
            say("cannot report", logging.ERROR, queue=attempt.job.queue, job=attempt.job.id)
            self._t.caller.spawn(give_back_all([attempt.job]))


async def _call_hook(hook: Callable[[], object]) -> None:
    # A plain function runs beside the event loop, as a task does.
    value = hook() if inspect.iscoroutinefunction(hook) else await asyncio.to_thread(hook)
    if inspect.isawaitable(value):
        await value
