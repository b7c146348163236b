"""`Worker`, the life cycle of the worker in one process.

1. It calls the start hooks, and checks its permissions.
2. It resumes the *suspects*: the jobs of a process that has died, which the supervisor has entered in this one's journal.
3. `Intake` fills the slots of the `Pool` with new jobs, until a stop is requested or the pool retires.
4. The running jobs get their grace period. The rest are interrupted and given back, and the stop hooks run.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from .. import wire
from .._client.routes import Backoff
from .._reporting.attempts import Activity
from .._runtime.clock import lease_time
from .._runtime.portal import Portal
from .._runtime.threads import in_own_thread
from ..app import Trine
from ..errors import NotDone, TrineError, Unknown
from ..jobs import Job, give_back
from ..jobs.job import give_back_all
from ..jobs.reasons import cut, describe
from ..jobs.state import show
from ..placement import partition
from . import deadlines
from .attempt import CLEAN_UP_S, Attempt
from .clock import Clock
from .crons import Crons
from .history import peek_delivery
from .intake import Intake
from .journal import TASK_BYTES_MAX, Entry, Record, State
from .logs import log_event
from .permissions import Permissions
from .pool import Pool

# How long the worker tries to continue the delivery of a suspect. That outlasts a failover.
RESUME_S = 10.0
# The time for the last reports of a worker that ends.
REPORTS_S = 5.0
# How long the default drain waits for the cluster before it interrupts the jobs.
SETTLE_S = 0.5
WEIGHT_MAX = 1_000_000


class Worker:
    """Runs the tasks of a program until `stop`, or until it has run `max_jobs` jobs or its process has `max_memory` MiB.

    weights: By queue, its share of the slots while several queues have jobs; 1 for one that is not named.
    grace: The seconds that jobs have to finish after `stop`. By default they have 20, and `run` returns within 28.
    logs: Keeps the last lines that each attempt logs in the history of its job, unless its task has `logs=False`.

    To run a worker inside your own event loop, call `await trine.worker.Worker(t).run()`. Nothing can replace the process in this setup. A
    synchronous function never runs in the main thread. One that has timed out keeps its job and its slot until it returns, and a crash
    costs every running job an attempt.
    """

    # The package's tests replace this in a subclass.
    _clock = Clock()

    def __init__(
        self,
        t: Trine,
        *,
        queues: Sequence[str] = (),
        weights: Mapping[str, int] | None = None,
        concurrency: int = 8,
        grace: float | None = None,
        max_jobs: int = 0,
        max_memory: float = 0,
        prune_schedules: bool = False,
        logs: bool = False,
    ) -> None:
        if concurrency < 1:
            raise ValueError(f"the concurrency is {concurrency}, at least 1 is needed")
        self.queues = list(dict.fromkeys(queues))  # Without duplicates, in the given order.
        if not self.queues:
            self.queues = sorted({task.settings.queue for task in t.tasks.values()})
        if not self.queues:
            raise ValueError("there is no task, so there is no queue to work on")
        self._weights = _checked_weights(self.queues, weights or {})
        self._t = t
        self._grace = deadlines.grace_s(grace)
        self._has_deadline = grace is None
        self._crons = Crons(t, self.queues, self._clock, prune=prune_schedules)
        self.pool = Pool(t, Permissions(t, self.queues), concurrency, max_jobs, max_memory, self._clock)
        self.pool.own_queues = {partition(queue)[0] for queue in self.queues}
        self.pool.collects_logs = logs
        self.metrics = self.pool.metrics
        for task in t.tasks.values():
            if task.settings.queue in self.queues:
                self.metrics.expect(cut(task.name, TASK_BYTES_MAX))
        self._asked_to_stop = asyncio.Event()

    @property
    def why_retired(self) -> str:
        """Why the worker has ended unasked, so that a new one should replace it."""
        return self.pool.why_retired

    def stop(self) -> None:
        """Takes no new jobs. Called again, it gives back those that run."""
        if self._asked_to_stop.is_set():
            self.pool.hurrying.set()
        self.drain()

    def drain(self) -> None:
        """Takes no new jobs, however often it is called."""
        is_retiring = self.pool.stopping.is_set() and not self._asked_to_stop.is_set()
        if is_retiring:
            # `_finish` may be waiting without a timeout, so the grace period has to begin here.
            self._clock.call_later(self._grace, self.pool.hurrying.set)
        self._asked_to_stop.set()
        self.pool.stopping.set()

    @property
    def is_busy(self) -> bool:
        """Whether a function goes on that could not be stopped."""
        return any(attempt.is_running for attempt in (*self.pool.held, *self.pool.interrupted))

    async def run(self) -> None:
        """Works until `stop`. Raises the error of a queue that cannot be worked on, of a wrong schedule, or of a hook for the start."""
        try:
            with _interrupted_after(self._default_drain):
                await self._run()
        finally:
            self._stop_renewals()
            self.pool.reporting.cancel()

    async def _default_drain(self) -> None:
        """Returns when the time for the whole drain is over. An explicit grace period sets no such limit."""
        if not self._has_deadline:
            await asyncio.Event().wait()
        await self._asked_to_stop.wait()
        await self._clock.sleep(deadlines.GRACE_S)
        self.pool.hurrying.set()
        await self._clock.sleep(deadlines.GIVE_UP_S - deadlines.GRACE_S)
        log_event("stopping before its reports and hooks have ended", logging.ERROR)

    async def _run(self) -> None:
        self.pool.portal = Portal(asyncio.get_running_loop())
        is_prepared = await self._prepare()
        if not is_prepared:
            log_event("stopped before its start hooks had ended", logging.WARNING)
            return
        self.pool.start_up_s = self._clock.now() - self.pool.began_at
        self.pool.deaths.may_begin.set()
        self.pool.tell_supervisor(started=True)
        log_event("started", queues=self.queues, concurrency=self.pool.concurrency, tasks=sorted(self._t.tasks))
        taking = asyncio.create_task(self._check_and_take())
        stopping = asyncio.create_task(self.pool.stopping.wait())
        try:
            either: list[asyncio.Task[Any]] = [taking, stopping]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if taking.done():
                taking.result()  # Raises its error.
        finally:
            self.pool.stopping.set()
            taking.cancel()
            await asyncio.gather(stopping, taking, return_exceptions=True)
            await self._finish()
            await self.pool.reporting.stop()
            self.pool.threads.close()
            await self.pool.threads.bring_loop_back()
            self.pool.tell_supervisor(ends_within=self._grace)
            await self.pool.deaths.finish()
            await self._call_stop_hooks()
            log_event("stopped")

    async def _call_stop_hooks(self) -> None:
        for hook in reversed(self._t.program.stop_hooks):
            try:
                await _call_hook(hook)
            except Exception as error:  # noqa: BLE001 - the other hooks still run
                log_event("a hook failed", logging.ERROR, error, error=describe(error))

    async def _prepare(self) -> bool:
        """Calls the start hooks, which a stop interrupts as it does a job. Returns whether they have all ended."""
        # The hooks run in this task, so that the jobs inherit the context variables that they set.
        with _interrupted_after(self._grace_period):
            for hook in self._t.program.start_hooks:
                await _call_hook(hook)
            return True
        return False

    async def _grace_period(self) -> None:
        await self.pool.stopping.wait()
        with suppress(asyncio.TimeoutError):
            await self._clock.within(self.pool.hurrying.wait(), self._grace)

    async def _check_and_take(self) -> None:
        pool, permissions = self.pool, self.pool.permissions
        backoff = Backoff()
        while not permissions.is_checked:
            try:
                await permissions.check()
            except TrineError as error:
                for queue in self.queues:
                    pool.note_poll_error(queue, error)
                await asyncio.sleep(backoff.next())
        permissions.ensure_fit()
        pool.reporting.start(self._activity)
        await pool.deaths.give_head_start()
        await self._take()

    def _activity(self) -> Activity:
        """Called for each announcement."""
        pool = self.pool
        pool.look_for_stall()
        return Activity(list(filter(pool.permissions.may_take, self.queues)), pool.concurrency, pool.running_jobs())

    async def _take(self) -> None:
        """Starts the suspects that the supervisor has entered in the journal, and then takes jobs until it is cancelled."""
        suspects = list(self.pool.journal.records())
        used_slots = {record.slot for record in suspects}
        self.pool.free_journal_slots = [slot for slot in range(self.pool.journal.slots) if slot not in used_slots]
        for group in _groups(suspects):
            await self._replay(group)
        intake = Intake(self.pool, self._weights)
        tasks = [*intake.start(), asyncio.create_task(self.pool.permissions.keep_checking())]
        crons = asyncio.create_task(self._crons.run())
        try:
            # Without the shield, a stop would cancel `crons` twice: through `gather`, whereupon it begins to release its locks, and again
            # below, which would interrupt that release.
            await asyncio.gather(*tasks, asyncio.shield(crons))
        finally:
            tasks.append(crons)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _replay(self, group: list[Record]) -> None:
        """Starts jobs of an earlier process, and returns after their head start."""
        pool = self.pool
        resumed = await asyncio.gather(*(self._resume(record.entry) for record in group))
        earlier = set(pool.held)
        for record, job in zip(group, resumed, strict=True):
            await pool.until(lambda: pool.has_slot_for_replay)
            if pool.stopping.is_set():  # The jobs stay in the journal, for the supervisor to give back or pass on.
                return
            # The pool takes the slot that was added last, so the job keeps the one that it has.
            pool.free_journal_slots.append(record.slot)
            if job:
                queue, _ = partition(job.queue)
                pool.start([job], queue, record.entry.replays)
            else:
                pool.journal.mark(record.slot, State.FREE)
        head_start_s = group[0].entry.head_start_s
        if head_start_s:
            await pool.give_head_start(set(pool.held) - earlier, head_start_s)

    async def _resume(self, entry: Entry) -> Job | None:
        """Continues a delivery, so that the attempt stays the same. Returns None if it is over, or cannot be continued."""
        backoff = Backoff()
        # The other queues of this process wait meanwhile, although their groups may be healthy.
        give_up_at = self._clock.now() + RESUME_S
        while self._clock.now() < give_up_at:
            try:
                job = await self._read_job(entry)
                if job is None:
                    break
                await job.claim.extend()
                return job
            except (NotDone, Unknown) as error:
                # If the job went back to its queue, it would run beside new jobs again.
                log_event("cannot resume a job yet", logging.WARNING, queue=entry.queue, job=entry.id, error=str(error))
                await asyncio.sleep(backoff.next())
            except TrineError:
                break
        # Even a cancelled job counts towards the limits of its queue until it is given back.
        delivery = wire.Delivery(entry.id, entry.token, entry.attempt, b"")
        await give_back(self._t.caller, entry.queue, [delivery])
        return None

    async def _read_job(self, entry: Entry) -> Job | None:
        caller = self._t.caller
        message = await peek_delivery(caller, entry.queue, entry.id, entry.token)
        if message is None:
            return None
        terms = None
        with suppress(TrineError):
            shown = await show(caller, entry.queue, {"Id": entry.id}, as_consumer=True)
            terms = shown.run.terms if shown.run else None
        delivery = wire.Delivery(entry.id, entry.token, entry.attempt, message.body, message.attributes, terms)
        return Job(caller, entry.queue, delivery, lease_time(), entry.visibility_ms)

    async def _finish(self) -> None:
        """Gives the jobs their grace period, and interrupts those that are left."""
        pool = self.pool
        if pool.held:
            await self._wait_for_jobs()
        pool.is_ending = True
        if pool.held or pool.interrupted:
            # The node has to know that we take no more. Otherwise a job that is given back could come to us again.
            with suppress(asyncio.TimeoutError):
                await self._clock.within(self._t.caller.settle(), SETTLE_S if self._has_deadline else None)
        if pool.held:
            await self._interrupt_jobs()
        # A supervisor reports these once the process has ended, and with it all their threads and children.
        if not pool.is_supervised():
            reports = [self._report_last(attempt) for attempt in pool.interrupted]
            await asyncio.gather(*reports)
        self._stop_renewals()

    def _stop_renewals(self) -> None:
        pool = self.pool
        for attempt in pool.interrupted:
            attempt.job.claim.hold.stop()
        if pool.renewal_timer:
            pool.renewal_timer.cancel()

    async def _wait_for_jobs(self) -> None:
        """Returns when no job is left, the grace period is over, or the worker has to hurry."""
        pool = self.pool
        # The jobs of a process that retires have no time limit.
        is_retiring = self.why_retired and not self._asked_to_stop.is_set()
        grace = None if is_retiring else self._grace
        log_event("finishing", jobs=len(pool.held), grace_s=grace)
        hurrying = asyncio.create_task(pool.hurrying.wait())
        all_ended = asyncio.create_task(pool.until(lambda: not pool.held))
        either: list[asyncio.Task[Any]] = [hurrying, all_ended]
        await self._clock.wait(either, timeout=grace, return_when=asyncio.FIRST_COMPLETED)
        hurrying.cancel()
        all_ended.cancel()

    async def _interrupt_jobs(self) -> None:
        remaining = dict(self.pool.held)
        for attempt in remaining:
            attempt.stop()
        await self._clock.wait(remaining.values(), timeout=CLEAN_UP_S + 1)
        for attempt, task in remaining.items():
            was_running = task.cancel()
            if was_running:
                self.pool.interrupted.append(attempt)

    async def _report_last(self, attempt: Attempt) -> None:
        try:
            await self._clock.within(attempt.report(), REPORTS_S)
        except asyncio.TimeoutError:
            log_event("cannot report", logging.ERROR, queue=attempt.job.queue, job=attempt.job.id)
            self._t.caller.spawn(give_back_all([attempt.job]))


@contextmanager
def _interrupted_after(wait: Callable[[], Awaitable[None]]) -> Iterator[None]:
    """Leaves the block, without an error, once `wait` has returned."""
    task = asyncio.current_task()
    assert task

    async def interrupt() -> None:
        await wait()
        task.cancel()

    interrupting = asyncio.create_task(interrupt())
    try:
        yield
    except asyncio.CancelledError:
        if not interrupting.done() or interrupting.cancelled():  # Somebody else has cancelled the worker.
            raise
        if sys.version_info >= (3, 11):
            task.uncancel()
    finally:
        interrupting.cancel()


def _groups(suspects: Iterable[Record]) -> list[list[Record]]:
    """Splits the suspects into the groups that start together."""
    groups: list[list[Record]] = []
    for record in suspects:
        if groups and record.entry.joins_previous:
            groups[-1].append(record)
        else:
            groups.append([record])
    return groups


def _checked_weights(queues: list[str], given: Mapping[str, int]) -> dict[str, int]:
    """The weight of each queue. Raises `ValueError` for one that is not valid."""
    weights = dict.fromkeys(queues, 1)
    weights.update(given)
    for queue, weight in weights.items():
        if queue not in queues:
            raise ValueError(f"'{queue}' has a weight, and is none of the worker's queues {queues}")
        if not isinstance(weight, int) or not 1 <= weight <= WEIGHT_MAX:
            raise ValueError(f"the weight of '{queue}' is {weight!r}, a whole number from 1 to {WEIGHT_MAX} is needed")
    return weights


async def _call_hook(hook: Callable[[], object]) -> None:
    value: object
    if inspect.iscoroutinefunction(hook):
        value = hook()
    else:
        # A synchronous function runs beside the event loop, as a task does.
        value = await in_own_thread(hook, "trine-hook")
    if inspect.isawaitable(value):
        await value
