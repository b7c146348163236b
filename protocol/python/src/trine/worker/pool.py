"""The slots of a worker, and the jobs that occupy them.

A job has one of the `concurrency` slots only while its function runs. It stays *held*, with an entry in the journal, until the cluster has
its outcome. So the next job can run while the previous one is being reported.

`Intake` fetches jobs for the free slots, and each job runs as an `Attempt`. A job that has crashed a process gets a *head start*, in which
no other job starts, so that a second crash has one culprit. To *retire* is to take no more jobs, so that the supervisor starts a successor.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from .. import wire
from .._reporting.attempts import Reporting, elapsed_ms
from .._runtime.portal import Portal
from ..app import Trine
from ..jobs import Job
from ..jobs.reasons import cut
from ..jobs.steps.known import KnownSteps
from ..placement import partition
from .attempt import Attempt, Report
from .clock import Clock
from .deaths import Deaths
from .elections import Elections
from .journal import Journal, State
from .logs import log_event
from .memory import resident_mb
from .metrics import Metrics
from .permissions import Permissions
from .replays import HEAD_START_S
from .reports import Reporter
from .stalls import Stalls
from .suspects import Suspects
from .threads import Threads

# If no other process can take over, a job that has crashed one waits this long for the other jobs to end, and has a head start as long.
# The other slots are empty meanwhile.
ALONE_S = 10.0
# Jobs that were taken together and end within this time are acknowledged and replaced together.
LINGER_S = 0.002


class Pool:
    portal: Portal

    def __init__(self, t: Trine, permissions: Permissions, concurrency: int, max_jobs: int, max_memory: float, clock: Clock) -> None:
        self.t = t
        self.permissions = permissions
        self.clock = clock
        self.concurrency = concurrency
        self._max_jobs = max_jobs
        self._max_memory = max_memory
        self.metrics = Metrics(concurrency)
        self.why_retired = ""
        # The cluster keeps suspects apart by this name, and the supervisor finds deliveries by it, so no other worker may have it.
        suffix = f"-{secrets.token_hex(4)}"
        self.consumer = cut(t.caller.name, wire.CONSUMER_BYTES_MAX - len(suffix)) + suffix

        # `trine-worker` sets these: its process ends with the worker, and a supervisor may read the journal.
        self.journal = Journal(concurrency)
        self.is_replaceable = False
        self.is_supervised: Callable[[], bool] = lambda: False
        self.tell_supervisor: Callable[..., None] = lambda **_: None
        # The slots that the jobs of retired processes occupy.
        self.busy_elsewhere = 0
        # When the process began to load its program, and how long that and the start hooks took.
        self.began_at = clock.now()
        self.start_up_s = 0.0

        self.reporter = Reporter(t.caller, self.metrics, clock)
        self.reporting = Reporting(t.caller, self.consumer, "python")
        self.elections = Elections(t.caller)
        self.threads = Threads()
        self.suspects = Suspects(self)
        self._stalls = Stalls("all slots have been busy for unusually long")
        self.deaths = Deaths(t.caller, t.program.dead_hooks, clock)

        # Whether the history gets the logged lines of the tasks that do not decide that themselves.
        self.collects_logs = False

        self.known_steps = KnownSteps()
        # The queues that the worker takes from, without the numbers of partitions.
        self.own_queues: set[str] = set()
        # A test's worker turns this off, because it moves the clock only while no job runs.
        self.waits_for_calls = True

        self.free_journal_slots: list[int] = []
        self.held: dict[Attempt, asyncio.Task[None]] = {}
        # The attempts that occupy a slot, each with its queue as the worker names it, which is never a partition.
        self._running: dict[Attempt, str] = {}
        self.running_by_queue: Counter[str] = Counter()
        # Attempts that are reported only when the worker ends, because their code may still be running.
        self.interrupted: list[Attempt] = []
        # The attempts that are still running of those that were last started together.
        self._batch: set[Attempt] = set()
        # While this attempt runs, no other one starts.
        self._alone: Attempt | None = None
        # The task that ends the head start of `_alone`.
        self._head_start: asyncio.Task[None] | None = None
        self._started = 0
        # The scheduled call of `_refill`.
        self._refill_handle: asyncio.Handle | None = None
        self.renewal_timer: asyncio.TimerHandle | None = None
        self._changed = asyncio.Event()
        # Called when there may be more free slots.
        self.on_free_slot: Callable[[], None] = lambda: None

        # The three stages of a shutdown: no new job starts, the grace period is cut short, the remaining jobs are being interrupted.
        self.stopping = asyncio.Event()
        self.hurrying = asyncio.Event()
        self.is_ending = False

    def note_poll_error(self, queue: str, error: Exception) -> None:
        self.metrics.add("poll_errors_total", queue=queue)
        log_event("cannot take jobs", logging.WARNING, queue=queue, error=str(error))

    # Starting jobs.

    @property
    def free_slots(self) -> int:
        """How many jobs may start now."""
        if self._alone or self.stopping.is_set():
            return 0
        free = min(self.concurrency - self.busy_elsewhere - len(self._running), len(self.free_journal_slots))
        if self._max_jobs:
            free = min(free, self._max_jobs - self._started)
        return max(free, 0)

    @property
    def has_slot_for_replay(self) -> bool:
        """Whether a replay may start, which is a job that an earlier process has left to this one."""
        # A process that takes no new jobs is told that all slots are busy. The supervisor has reserved those of its replays.
        slots = self.concurrency - self.busy_elsewhere
        return len(self._running) < (slots if slots > 0 else self.concurrency)

    def may_wait_for(self, queue: str) -> bool:
        """Whether a job may keep its slot while it waits for a job of this queue. That job may need the slot."""
        needs_slot = partition(queue)[0] in self.own_queues and not self.free_slots
        return self.waits_for_calls and not self.stopping.is_set() and not needs_slot

    def set_busy_elsewhere(self, slots: int) -> None:
        self.busy_elsewhere = slots
        self._changed.set()
        self.on_free_slot()

    def start(self, jobs: list[Job], queue: str, replays: int = 0) -> None:
        loop = asyncio.get_running_loop()
        self.reporter.send_results()
        self._batch = set()
        for job in jobs:
            journal_slot = self.free_journal_slots.pop()
            attempt = Attempt(self, job, journal_slot, replays)
            # After a crash, the supervisor gives an unfinished job back, and lets the next process run one that is taken.
            self.journal.enter(journal_slot, attempt.entry, State.UNFINISHED if job.claim.must_not_start else State.TAKEN)
            self._running[attempt] = queue
            self._batch.add(attempt)
            self.held[attempt] = loop.create_task(self._work(attempt))
        self.metrics.counters["jobs_running"] = len(self._running)
        self.running_by_queue[queue] += len(jobs)
        self._started += len(jobs)
        if jobs:
            # A twentieth of the visibility timeout, in seconds.
            delay_s = jobs[0].claim.visibility_ms / 20_000
            self._start_renewals_within(min(delay_s, 1.0))
        if 0 < self._max_jobs <= self._started:
            self.retire(f"it has taken {self._started} jobs")

    def _start_renewals_within(self, seconds: float) -> None:
        """Most jobs end before their first renewal, so they share one timer until then."""
        loop = asyncio.get_running_loop()
        if self.renewal_timer is not None:
            if self.renewal_timer.when() <= loop.time() + seconds:
                return
            self.renewal_timer.cancel()
        self.renewal_timer = loop.call_later(seconds, self._start_renewals)

    def _start_renewals(self) -> None:
        self.renewal_timer = None
        for attempt in (*self.held, *self.interrupted):
            attempt.start_renewing()

    # Jobs that may crash the process.

    async def isolate(self, attempt: Attempt) -> bool:
        """Lets a job run alone. Returns False if it has to do so in another process."""
        if self._alone:
            return False
        self._alone = attempt
        await self._until_or_room(lambda: self.is_only_job(attempt), ALONE_S)
        if self.has_room_for_successor and not self.is_only_job(attempt):
            return False
        if self.is_supervised():
            self._head_start = asyncio.create_task(self._end_isolation(attempt))
        return True

    async def _end_isolation(self, attempt: Attempt) -> None:
        await self.give_head_start({attempt}, ALONE_S)
        if self._alone is attempt:
            self._alone = None
            self.on_free_slot()

    async def give_head_start(self, group: set[Attempt], seconds: float) -> None:
        """Waits for jobs that may crash the process. If they take long, a new process gets the other slots, if there is room for one."""
        await self._until_or_room(lambda: group.isdisjoint(self.held), seconds)
        if self.has_room_for_successor and self.concurrency > 1 and not group.isdisjoint(self._running):
            self.retire("a job that may crash it runs apart")

    async def _until_or_room(self, condition: Callable[[], bool], seconds: float) -> None:
        """Waits up to that long for a condition, but only briefly if a new process could take over."""
        await self._wait_up_to(HEAD_START_S, condition)
        await self._wait_up_to(seconds - HEAD_START_S, lambda: condition() or self.has_room_for_successor)

    @property
    def has_room_for_successor(self) -> bool:
        """Whether there is a supervisor, and no retired process is left. One of those occupies at least one slot until it has ended."""
        return self.is_supervised() and not self.busy_elsewhere

    @property
    def has_running_jobs(self) -> bool:
        return bool(self._running)

    def running_jobs(self) -> list[wire.RunningJob]:
        now = self.clock.now()
        return [wire.RunningJob(each.job.queue, each.job.id, each.entry.task, elapsed_ms(now - each.begun)) for each in self._running]

    def look_for_stall(self) -> None:
        is_full = len(self._running) + self.busy_elsewhere >= self.concurrency
        self._stalls.look(self.running_jobs(), is_full=is_full)

    def is_only_job(self, attempt: Attempt) -> bool:
        return all(other is attempt for other in self._running)

    def pass_on(self, attempt: Attempt) -> bool:
        """Leaves the job that waits to run alone to a new process, which runs it first. Returns False if none will take it."""
        if self._alone is not attempt or self.stopping.is_set():
            return False
        self.leave_to_successor(attempt, head_start_s=ALONE_S)
        return True

    def leave_to_successor(self, attempt: Attempt, *, head_start_s: float) -> None:
        self.journal.enter(attempt.journal_slot, attempt.entry._replace(replays=1, head_start_s=head_start_s), State.SUSPECT)
        self.retire("a job that may crash it has to run alone")

    # The end of a job.

    async def _work(self, attempt: Attempt) -> None:
        try:
            report = await attempt.run()
            if report is Report.NOW:
                self.forget(attempt)
            elif report is Report.AFTER_THE_WORKER:
                self.interrupted.append(attempt)
                self.release(attempt)
            else:
                attempt.end()
                self.release(attempt)
        except Exception as error:  # noqa: BLE001 - the other jobs go on
            log_event("a job failed in an unexpected way", logging.ERROR, error)
            self.forget(attempt)  # Otherwise its delivery would be renewed for ever, and nobody else would get it.
        finally:
            del self.held[attempt]
            self._changed.set()

    def release(self, attempt: Attempt) -> None:
        """Frees the slot of an attempt whose function has ended, or is left to the end of the process. Further calls do nothing."""
        queue = self._running.pop(attempt, None)
        if queue is None:
            return
        self.running_by_queue[queue] -= 1
        self._batch.discard(attempt)
        self.metrics.counters["jobs_running"] = len(self._running)
        if self._alone is attempt:
            self._alone = None
        self.suspects.release(attempt)
        self._changed.set()

        # The refill lingers for the rest of the batch, so that one request acknowledges and replaces all of it.
        is_lingering = isinstance(self._refill_handle, asyncio.TimerHandle)
        if self._refill_handle and is_lingering and not self._batch:
            self._refill_handle.cancel()
            self._refill_handle = None
        loop = asyncio.get_running_loop()
        if self._batch and attempt.verdict and attempt.verdict.result:
            loop.call_soon(self._send_results_if_lingering)
        if self._refill_handle:
            return
        if self._batch:
            self._refill_handle = loop.call_later(LINGER_S, self._refill)
        else:
            self._refill_handle = loop.call_soon(self._refill)

    def _send_results_if_lingering(self) -> None:
        """Sends the results now if the refill lingers. Otherwise they go with its request for jobs, and share one sync of the disk."""
        if isinstance(self._refill_handle, asyncio.TimerHandle):
            self.reporter.send_results()

    def _refill(self) -> None:
        """Offers the free slots to the intake, and has the waiting acknowledgements sent."""
        self._refill_handle = None
        if self._max_memory:
            used_mb = resident_mb()
            if used_mb >= self._max_memory:
                self.retire(f"it has {used_mb:.0f} MiB")
        self.on_free_slot()
        self.reporter.flush()
        # In this order, the reports are still in the connection's buffer when the acknowledgements join them.
        self.reporting.flush()

    def forget(self, attempt: Attempt) -> None:
        """Removes an attempt that needs no further report from the journal."""
        self.release(attempt)
        attempt.end()
        self.journal.mark(attempt.journal_slot, State.FREE)
        # Unless a full journal has kept jobs from starting, the refill after `release` has offered every slot.
        was_journal_full = len(self.free_journal_slots) < self.concurrency - len(self._running)
        self.free_journal_slots.append(attempt.journal_slot)
        if was_journal_full and not self._refill_handle:
            self.on_free_slot()

    # The end of the worker.

    def retire(self, why: str, level: int = logging.INFO) -> None:
        """Stops taking jobs, so that a new process can replace this one. The running jobs have as long as they need."""
        if self.stopping.is_set():
            return
        log_event("retiring", level, why=why)
        self.why_retired = why
        self.stopping.set()
        self.tell_supervisor(retiring=True)

    async def _wait_up_to(self, seconds: float, condition: Callable[[], bool]) -> None:
        with suppress(asyncio.TimeoutError):
            await self.clock.within(self.until(condition), seconds)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Waits for a condition, which is checked whenever a job ends, here or in a predecessor."""
        while not condition():
            self._changed.clear()
            await self._changed.wait()
