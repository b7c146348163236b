"""The places of a worker, and the jobs that have them."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from .. import wire
from ..app import Trine
from ..jobs import Job
from ..jobs.reasons import cut
from ..portal import Portal
from ..within import within
from .attempt import Attempt, Report
from .deaths import Deaths
from .journal import Journal, State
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


class Pool:
    portal: Portal

    def __init__(self, t: Trine, concurrency: int, grace: float, max_jobs: int, max_memory: float) -> None:
        self.t, self.concurrency, self.grace, self._max_jobs, self._max_memory = t, concurrency, grace, max_jobs, max_memory
        self.metrics = Metrics(concurrency)
        self.why_retired = ""

        # `trine-worker` sets these: its process ends with the worker, and a supervisor may read the journal.
        self.journal, self.consumer = Journal(concurrency), cut(t.caller.name, wire.CONSUMER_BYTES_MAX)
        self.is_replaceable = False
        self.is_supervised: Callable[[], bool] = lambda: False
        self.on_finished: Callable[[], None] = lambda: None

        self.reporter, self.threads = Reporter(t.caller, self.metrics), Threads()
        self.deaths = Deaths(t.caller, t.program.dead_hooks)
        self.slots: list[int] = []
        # A job is held until the cluster has its outcome. It takes a place only while it runs.
        self.held: dict[Attempt, asyncio.Task[None]] = {}
        self._running: dict[Attempt, str] = {}
        self.running_of: Counter[str] = Counter()
        """By the queue, as the worker names it."""
        self.interrupted: list[Attempt] = []
        self._batch: set[Attempt] = set()
        self._alone: Attempt | None = None
        self._started = 0
        self._turning: asyncio.Handle | None = None
        self.renewing: asyncio.TimerHandle | None = None
        self.is_ending = False
        self._fewer = asyncio.Event()
        self.on_free_place: Callable[[], None] = lambda: None
        """Called when there may be more free places."""
        self.stopping = asyncio.Event()
        self.hurrying = asyncio.Event()

    # Taking jobs.

    @property
    def free_places(self) -> int:
        if self._alone or self.stopping.is_set():
            return 0
        free = min(self.concurrency - len(self._running), len(self.slots))
        return min(free, self._max_jobs - self._started) if self._max_jobs else free

    def start(self, jobs: list[Job], queue: str) -> None:
        self._batch = set()
        for job in jobs:
            attempt = Attempt(self, job, self.slots.pop())
            self.journal.enter(attempt.slot, attempt.entry)
            self._running[attempt] = queue
            self._batch.add(attempt)
            self.held[attempt] = asyncio.create_task(self._work(attempt))
        self.metrics.samples["jobs_running"] = len(self._running)
        self.running_of[queue] += len(jobs)
        self._started += len(jobs)
        if jobs:
            self._renew_within(min(jobs[0].claim.visibility_ms / 20_000, 1.0))
        if 0 < self._max_jobs <= self._started:
            self.retire(f"it has taken {self._started} jobs")

    def _renew_within(self, seconds: float) -> None:
        """Most jobs end before their first renewal, so they share one timer until then."""
        loop = asyncio.get_running_loop()
        if self.renewing is None or loop.time() + seconds < self.renewing.when():
            if self.renewing:
                self.renewing.cancel()
            self.renewing = loop.call_later(seconds, self._renew)

    def _renew(self) -> None:
        self.renewing = None
        for attempt in (*self.held, *self.interrupted):
            attempt.keep_hidden()

    async def isolate(self, attempt: Attempt) -> bool:
        """Lets a job run alone, unless another one does."""
        if self._alone:
            return False
        self._alone = attempt
        with suppress(asyncio.TimeoutError):
            await within(self.until(lambda: len(self._running) <= 1), ALONE_WAIT_S)
        return True

    # The end of a job.

    async def _work(self, attempt: Attempt) -> None:
        try:
            if await attempt.run() is Report.NOW:
                self.forget(attempt)
            else:
                self.interrupted.append(attempt)
        except Exception as error:  # noqa: BLE001 - the other jobs go on
            say("a job failed in an unexpected way", logging.ERROR, error)
            self.forget(attempt)  # Otherwise nobody else would ever get it.
        finally:
            del self.held[attempt]
            self._fewer.set()

    def release(self, attempt: Attempt) -> None:
        """The function has ended, so its place is free."""
        self.running_of[self._running.pop(attempt)] -= 1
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
            self.retire(f"it has {used:.0f} MiB")
        self.on_free_place()
        self.reporter.flush()

    def forget(self, attempt: Attempt) -> None:
        if attempt in self._running:
            self.release(attempt)
        attempt.end()
        self.journal.mark(attempt.slot, State.FREE)
        self.slots.append(attempt.slot)
        if not self._turning:
            self.on_free_place()

    # The end of the worker.

    def retire(self, why: str, *, hurry: bool = False) -> None:
        if not self.stopping.is_set():
            say("retiring", logging.WARNING if hurry else logging.INFO, why=why)
            self.why_retired = why
            self.stopping.set()
        if hurry:
            asyncio.get_running_loop().call_later(min(self.grace, NEIGHBOURS_S), self.hurrying.set)

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._fewer.clear()
            await self._fewer.wait()
