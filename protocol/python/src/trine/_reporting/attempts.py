"""Tells the cluster what only a worker knows: the details of its attempts for the history of jobs, and that it is there.

Trine's worker and Celery's both use this. No job depends on it, so it runs in the background, keeps a bounded backlog, and raises no error.
A command that the client lacks the permission for is tried again only now and then (see `trine.jobs.forbidden`).
"""

from __future__ import annotations

import asyncio
import heapq
import logging
import math
import secrets
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._client.connection import Request, corked
from .._client.levels import needs_upgrade
from .._runtime.background import detached
from .._runtime.within import within
from ..errors import NotDone, TrineError
from ..jobs.forbidden import if_permitted
from ..jobs.reasons import cut

LOG = logging.getLogger("trine.history")
# The package may run from a copy without its metadata. A test compares this with pyproject.toml.
VERSION = "0.6.0"
ANNOUNCE_S = 5.0
# Reports wait this long for others, because each request is a commit.
GATHER_S = 0.1
# Beyond this, the oldest reports are dropped. With the longest tracebacks and logs, they take about 70 MiB.
WAITING_MAX = 4096
# The reports that are sent at the same time. Their requests share a sync, and leave room for those of the jobs.
ROUND_MAX = 8 * wire.REPORTS_MAX
# While this many flushes have no answer, further reports wait for the next round.
FLUSHES_MAX = 8
# After a cluster has refused logs for its feature level, it gets none for this long.
WITHOUT_LOGS_S = 60.0
# How long the death of a job waits for its report.
AHEAD_S = 1.0
# How long the last reports may delay the end of a worker.
STOP_S = 1.0


class Activity(NamedTuple):
    """What a worker does now."""

    queues: Sequence[str]
    concurrency: int
    running: Iterable[wire.RunningJob]


class _Waiting(NamedTuple):
    queue: str
    report: wire.AttemptReport
    ended_at: float


def elapsed_ms(seconds: float) -> int:
    """A measured time, within the range of a report's fields."""
    return min(max(round(seconds * 1000), 0), 2**32 - 1)


class Reporting:
    """The reports and announcements of one worker. Any thread may call `add`. All else belongs to the event loop that has called `start`."""

    def __init__(self, caller: Caller, name: str, library: str) -> None:
        self._caller = caller
        self._announced = wire.WorkerProcess(secrets.token_hex(8), cut(name, wire.CONSUMER_BYTES_MAX), f"{library} {VERSION}", ())
        self._waiting: deque[_Waiting] = deque(maxlen=WAITING_MAX)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_news = asyncio.Event()
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._wants_flush = False
        self._flushes: set[asyncio.Task[None]] = set()
        self._without_logs_until = -math.inf

    def start(self, activity: Callable[[], Activity]) -> None:
        """Further calls do nothing."""
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
            self._tasks = [detached(self._keep_reporting()), detached(self._keep_announcing(activity))]

    def add(self, queue: str, report: wire.AttemptReport) -> None:
        """Takes the report on an attempt that has just ended."""
        self._waiting.append(_Waiting(queue, report, time.monotonic()))
        if self._loop and not self._has_news.is_set():
            self._loop.call_soon_threadsafe(self._has_news.set)

    def add_beside_outcome(self, queue: str, report: wire.AttemptReport) -> None:
        """Takes a report that the next `flush` sends, so that it shares a sync of the node's disk with its job's outcome."""
        self._wants_flush = True
        self.add(queue, report)

    def flush(self) -> None:
        if self._wants_flush and len(self._flushes) < FLUSHES_MAX:
            self._wants_flush = False
            for batch in self._take_batches():
                sending = detached(self._send_corked(batch))
                self._flushes.add(sending)
                sending.add_done_callback(self._flushes.discard)

    async def send_ahead(self, queue: str, report: wire.AttemptReport) -> None:
        """Sends the report on an attempt that its job will die of. Only before that is the traceback sure to be stored with the job."""
        with suppress(asyncio.TimeoutError):
            error = await within(self._try_reports(queue, [report]), AHEAD_S)
            if not isinstance(error, NotDone):
                return
        self.add(queue, report)

    async def stop(self) -> None:
        """Sends the waiting reports and leaves the list of workers, as far as that takes no longer than `STOP_S`."""
        self._stopping.set()
        self._has_news.set()
        try:
            if self._tasks:
                await asyncio.wait([*self._tasks, *self._flushes], timeout=STOP_S)
        finally:
            self.cancel()

    def cancel(self) -> None:
        while self._tasks:
            self._tasks.pop().cancel()
        while self._flushes:
            self._flushes.pop().cancel()

    async def _pause(self, seconds: float) -> None:
        with suppress(asyncio.TimeoutError):
            await within(self._stopping.wait(), seconds)

    async def _keep_reporting(self) -> None:
        while True:
            # This comes before the look at `_waiting`. So another thread's report is either seen there, or sets the event again.
            self._has_news.clear()
            if not self._waiting:
                if self._stopping.is_set():
                    return
                await self._has_news.wait()
            self._has_news.set()  # Further reports need not wake the event loop.
            if len(self._waiting) < ROUND_MAX:
                await self._pause(GATHER_S)
            await asyncio.gather(*map(self._send, self._take_batches()))

    def _take_batches(self) -> list[list[_Waiting]]:
        by_queue: dict[str, list[_Waiting]] = {}
        for _ in range(min(len(self._waiting), ROUND_MAX)):
            waiting = self._waiting.popleft()
            by_queue.setdefault(waiting.queue, []).append(waiting)
        return [same[start : start + wire.REPORTS_MAX] for same in by_queue.values() for start in range(0, len(same), wire.REPORTS_MAX)]

    async def _send_corked(self, batch: list[_Waiting]) -> None:
        with corked():
            await self._send(batch)

    async def _send(self, batch: list[_Waiting]) -> None:
        queue, now = batch[0].queue, time.monotonic()
        reports = [waiting.report._replace(ago_ms=elapsed_ms(now - waiting.ended_at)) for waiting in batch]
        error = await self._try_reports(queue, reports)
        if isinstance(error, NotDone) and not self._stopping.is_set():
            # After an unknown outcome, a second report could count a task twice.
            self._waiting.extend(batch)
            self._has_news.set()
            await self._pause(GATHER_S)

    async def _try_reports(self, queue: str, reports: list[wire.AttemptReport]) -> TrineError | None:
        """A cluster that is too old for logs gets the rest of the reports."""
        if time.monotonic() >= self._without_logs_until:
            error = await self._try(queue, wire.ReportAttempts(queue, reports))
            if error is None or not needs_upgrade(error) or not any(report.log for report in reports):
                return error
            self._without_logs_until = time.monotonic() + WITHOUT_LOGS_S
        rest = [report._replace(log="") for report in reports if report.traceback or report.outcome]
        return await self._try(queue, wire.ReportAttempts(queue, rest)) if rest else None

    async def _keep_announcing(self, activity: Callable[[], Activity]) -> None:
        began_at = time.monotonic()
        while not self._stopping.is_set():
            queues, concurrency, running = activity()
            if queues:
                self._announced = self._announced._replace(
                    queues=queues[: wire.WORKER_ITEMS_MAX],
                    concurrency=concurrency,
                    uptime_ms=round((time.monotonic() - began_at) * 1000),
                    running=heapq.nlargest(wire.WORKER_ITEMS_MAX, running, key=attrgetter("for_ms")),
                )
                await self._try("", wire.AnnounceWorker(self._announced))
            await self._pause(ANNOUNCE_S)
        if self._announced.queues:
            await self._try("", wire.AnnounceWorker(self._announced._replace(running=()), stopped=True))

    async def _try(self, queue: str, request: Request[Any]) -> TrineError | None:
        command = type(request).__name__
        try:
            await if_permitted(self._caller, (queue, command), partial(self._caller.call, request))
        except TrineError as error:
            LOG.debug("%s has failed: %s", command, error)
            return error
        return None
