"""The worker of one process: counts its places, decides when it ends, and ends in order."""

from __future__ import annotations

import asyncio
import inspect
import logging
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from .. import wire
from ..app import Trine
from ..clock import lease_time
from ..errors import TrineError
from ..jobs import Job, give_back
from ..jobs.reasons import cut, describe
from ..portal import Portal
from ..within import within
from .attempt import CANCEL_S, Attempt
from .crons import Crons
from .history import in_flight
from .intake import Intake
from .journal import Journal, Record, State
from .logs import say
from .memory import resident_mb
from .metrics import Metrics
from .reports import Reporter
from .threads import Threads

# The time that the other jobs have to finish beside a task that cannot be stopped. Then they go back, uncounted.
NEIGHBOURS_S = 5.0
# A job that has cost a process waits this long for the other jobs to end. A longer wait would leave all other places empty.
ALONE_WAIT_S = 10.0
# Jobs that were taken together and end within this time are acknowledged and replaced together.
LINGER_S = 0.002
# The time for the last reports of a worker that ends.
REPORTS_S = 5.0


class Worker:
    """Runs the tasks of a program until `stop`, or until it has run `max_jobs` jobs or its process has `max_memory` MiB."""

    def __init__(
        self,
        t: Trine,
        *,
        queues: Sequence[str] = (),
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
        self._t, self._concurrency, self._grace, self._max_jobs, self._max_memory = t, concurrency, grace, max_jobs, max_memory
        self._crons = Crons(t, self.queues, prune=prune_schedules)
        self.metrics = Metrics(concurrency)
        self.why_retired = ""
        """Why the worker has ended unasked, so that a new one should take its place."""

        # `trine-worker` sets these: its process ends with the worker, and a supervisor may read the journal.
        self._journal, self._consumer = Journal(concurrency), cut(t._caller.name, wire.CONSUMER_BYTES_MAX)
        self._is_replaceable = False
        self._is_supervised: Callable[[], bool] = lambda: False
        self._on_finished: Callable[[], None] = lambda: None

        self._reporter, self._threads = Reporter(t._caller, self.metrics), Threads()
        self._slots: list[int] = []
        # A job is held until the cluster has its outcome. It takes a place only while it runs.
        self._held: dict[Attempt, asyncio.Task[None]] = {}
        self._running: set[Attempt] = set()
        self._interrupted: list[Attempt] = []
        self._batch: set[Attempt] = set()
        self._alone: Attempt | None = None
        self._started = 0
        self._turning: asyncio.Handle | None = None
        self._renewing: asyncio.TimerHandle | None = None
        self._is_ending = False
        self._fewer = asyncio.Event()
        self._stopping = asyncio.Event()
        self._hurrying = asyncio.Event()
        self._is_asked_to_stop = False

    def stop(self) -> None:
        """Takes no new jobs. Called again, it gives back those that run."""
        if self._is_asked_to_stop:
            self._hurrying.set()
        self.drain()

    def drain(self) -> None:
        """Takes no new jobs, however often it is called."""
        if not self._is_asked_to_stop and self._stopping.is_set():
            asyncio.get_running_loop().call_later(self._grace, self._hurrying.set)
        self._is_asked_to_stop = True
        self._stopping.set()

    @property
    def is_busy(self) -> bool:
        """Whether a function goes on that could not be stopped."""
        return any(attempt.is_running for attempt in (*self._held, *self._interrupted))

    async def run(self) -> None:
        """Works until `stop`. Raises the error of a queue that cannot be worked on, of a wrong schedule, or of a hook for the start."""
        self._portal, self._intake = Portal(asyncio.get_running_loop()), Intake(self, self._consumer)
        if not await self._prepare():
            say("stopped before its start hooks had ended", logging.WARNING)
            return
        say("started", queues=self.queues, concurrency=self._concurrency, tasks=sorted(self._t.tasks))
        taking, stopping = asyncio.create_task(self._take()), asyncio.create_task(self._stopping.wait())
        try:
            either: list[asyncio.Task[Any]] = [taking, stopping]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if taking.done():
                taking.result()
        finally:
            self._stopping.set()
            taking.cancel()
            await asyncio.gather(stopping, taking, return_exceptions=True)
            await self._finish()
            self._threads.close()
            self._on_finished()
            for hook in reversed(self._t._on_worker_stop):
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
            await self._stopping.wait()
            with suppress(asyncio.TimeoutError):
                await within(self._hurrying.wait(), self._grace)
            preparing.cancel()

        interrupting = asyncio.create_task(interrupt())
        try:
            for hook in self._t._on_worker_start:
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

    # Taking jobs.

    @property
    def _room(self) -> int:
        if self._alone or self._stopping.is_set():
            return 0
        room = min(self._concurrency - len(self._running), len(self._slots))
        return min(room, self._max_jobs - self._started) if self._max_jobs else room

    async def _take(self) -> None:
        for record in list(self._journal.records()):
            await self._try_suspect(record)
        self._slots = list(range(self._journal.slots))
        polls = [asyncio.create_task(self._intake.poll(queue)) for queue in self.queues]
        polls.append(asyncio.create_task(self._crons.run()))
        try:
            await asyncio.gather(*polls)
        finally:
            for poll in polls:
                poll.cancel()
            await asyncio.gather(*polls, return_exceptions=True)

    async def _try_suspect(self, record: Record) -> None:
        """Runs a job of the previous process by itself. The delivery goes on, so the attempt stays the same."""
        entry, caller = record.entry, self._t._caller
        message = await in_flight(caller, entry.queue, entry.id, entry.token)
        delivery = wire.Delivery(entry.id, entry.token, entry.attempt, message.body if message else b"", message and message.attributes)
        job = Job(caller, entry.queue, delivery, lease_time(), entry.visibility_ms)
        try:
            await job._extend()
        except TrineError:
            message = None
        if self._stopping.is_set():
            return
        if message:
            self._slots.append(record.slot)
            self._start([job])
            await asyncio.wait(self._held.values())
        else:
            await give_back(caller, entry.queue, [delivery])
            self._journal.mark(record.slot, State.FREE)

    def _start(self, jobs: list[Job]) -> None:
        self._batch = set()
        for job in jobs:
            attempt = Attempt(self, job, self._slots.pop())
            self._journal.enter(attempt.slot, attempt.entry)
            self._running.add(attempt)
            self._batch.add(attempt)
            self._held[attempt] = asyncio.create_task(self._work(attempt))
        self.metrics.samples["jobs_running"] = len(self._running)
        self._started += len(jobs)
        if jobs:
            self._renew_within(min(jobs[0]._visibility_ms / 20_000, 1.0))
        if 0 < self._max_jobs <= self._started:
            self._retire(f"it has taken {self._started} jobs")

    def _renew_within(self, seconds: float) -> None:
        """Most jobs end before their first renewal, so they share one timer until then."""
        loop = asyncio.get_running_loop()
        if self._renewing is None or loop.time() + seconds < self._renewing.when():
            if self._renewing:
                self._renewing.cancel()
            self._renewing = loop.call_later(seconds, self._renew)

    def _renew(self) -> None:
        self._renewing = None
        for attempt in (*self._held, *self._interrupted):
            attempt.keep_hidden()

    async def _make_room_for(self, attempt: Attempt) -> bool:
        """Lets a job run alone, unless another one does."""
        if self._alone:
            return False
        self._alone = attempt
        with suppress(asyncio.TimeoutError):
            await within(self._until(lambda: len(self._running) <= 1), ALONE_WAIT_S)
        return True

    # The end of a job.

    async def _work(self, attempt: Attempt) -> None:
        try:
            if await attempt.run():
                self._forget(attempt)
            elif attempt.verdict:
                self._interrupted.append(attempt)
        except Exception as error:  # noqa: BLE001 - the other jobs go on
            say("a job failed in an unexpected way", logging.ERROR, error)
            self._forget(attempt)  # Otherwise nobody else would ever get it.
        finally:
            del self._held[attempt]
            self._fewer.set()

    async def _decline(self, attempt: Attempt) -> bool:
        await give_back(self._t._caller, attempt.job.queue, [attempt.job._delivery])
        return True

    def _release(self, attempt: Attempt) -> None:
        """The function has ended, so its place is free."""
        self._running.remove(attempt)
        self._batch.discard(attempt)
        self.metrics.samples["jobs_running"] = len(self._running)
        if self._alone is attempt:
            self._alone = None
        self._fewer.set()
        if not self._batch and isinstance(self._turning, asyncio.TimerHandle):
            self._turning.cancel()
            self._turning = None
        if not self._turning:
            loop = asyncio.get_running_loop()
            self._turning = loop.call_later(LINGER_S, self._turn) if self._batch else loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._turning = None
        if self._max_memory and (used := resident_mb()) >= self._max_memory:
            self._retire(f"it has {used:.0f} MiB")
        self._intake.changed.set()
        self._reporter.flush()

    def _forget(self, attempt: Attempt) -> None:
        if attempt in self._running:
            self._release(attempt)
        attempt.end()
        self._journal.mark(attempt.slot, State.FREE)
        self._slots.append(attempt.slot)
        if not self._turning:
            self._intake.changed.set()

    # The end of the worker.

    def _retire(self, why: str, *, hurry: bool = False) -> None:
        if not self._stopping.is_set():
            say("retiring", logging.WARNING if hurry else logging.INFO, why=why)
            self.why_retired = why
            self._stopping.set()
        if hurry:
            asyncio.get_running_loop().call_later(min(self._grace, NEIGHBOURS_S), self._hurrying.set)

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._fewer.clear()
            await self._fewer.wait()

    async def _finish(self) -> None:
        if self._held:
            # A process that is recycled interrupts no job.
            grace = None if self.why_retired and not self._is_asked_to_stop else self._grace
            say("finishing", jobs=len(self._held), grace_s=grace)
            either: list[asyncio.Task[Any]] = [asyncio.create_task(wait) for wait in (self._hurrying.wait(), self._until(lambda: not self._held))]
            await asyncio.wait(either, timeout=grace, return_when=asyncio.FIRST_COMPLETED)
            for waiting in either:
                waiting.cancel()
        self._is_ending = True
        if self._held or self._interrupted:
            # The node has to know that we take no more. Otherwise a job that is given back could come to us again.
            await self._t._caller.settle()
        left = dict(self._held)
        for attempt in left:
            attempt.stop()
        if left:
            _, late = await asyncio.wait(left.values(), timeout=CANCEL_S + 1)
            self._interrupted += [attempt for attempt, work in left.items() if work in late and work.cancel()]
        # A supervisor reports these once the process has ended, and with it all their threads and children.
        if not self._is_supervised():
            await asyncio.gather(*map(self._report_last, self._interrupted))
        for attempt in self._interrupted:
            attempt.job._hold.stop()
        if self._renewing:
            self._renewing.cancel()

    async def _report_last(self, attempt: Attempt) -> None:
        try:
            await within(attempt.report(), REPORTS_S)
        except asyncio.TimeoutError:
            say("cannot report", logging.ERROR, queue=attempt.job.queue, job=attempt.job.id)
            self._t._caller.spawn(give_back(self._t._caller, attempt.job.queue, [attempt.job._delivery]))


async def _call_hook(hook: Callable[[], object]) -> None:
    # A plain function runs beside the event loop, as a task does.
    value = hook() if inspect.iscoroutinefunction(hook) else await asyncio.to_thread(hook)
    if inspect.isawaitable(value):
        await value
