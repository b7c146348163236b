"""One delivery in a worker: finds its task, runs the function within its time, and reports the outcome."""

from __future__ import annotations

import asyncio
import enum
import functools
import json
import logging
import math
import time
from typing import TYPE_CHECKING, Any

from .. import tracing
from ..errors import Lost
from ..guards import Guard, unguarded
from ..jobs import Job
from ..jobs.job import give_back_all
from ..jobs.joins import CALLER_HEADER, MEMBER_KEEP_S
from ..jobs.limits import DEFAULTS, Limits
from ..jobs.reasons import cut, describe, with_frames
from ..sync import Job as SyncJob
from ..tasks import LIMIT, Task
from .deaths import why_dead
from .execution import Execution
from .history import REPLACED, TIMED_OUT, earlier_ends, is_dangerous
from .journal import TASK_BYTES_MAX, Entry, State
from .logs import ABOUT, say
from .middleware import Layers
from .reports import DONE, Verdict

if TYPE_CHECKING:
    from .pool import Pool

# The time for the `finally` of an interrupted function. A thread that needs longer is nearly always in a call that nothing interrupts.
CANCEL_S, CANCEL_THREAD_S = 2.0, 0.2
DEFAULT_LIMITS = Limits.of(DEFAULTS)


def overdue(timeout_s: float) -> str:
    return f"TimeoutError: the task took longer than {timeout_s:g} s"


class Renewal(enum.Enum):
    """Most jobs end before their delivery needs a renewal."""

    NOT_BEGUN = enum.auto()
    RUNNING = enum.auto()
    ENDED = enum.auto()


class Report(enum.Enum):
    """When the cluster gets the outcome. The job stays in the journal until then."""

    NOW = enum.auto()
    AFTER_THE_WORKER = enum.auto()


class Attempt:
    def __init__(self, pool: Pool, job: Job, slot: int) -> None:
        self._pool, self.job, self.slot = pool, job, slot
        self._about: dict[str, Any] = {"queue": job.queue, "job": job.id, "attempt": job.attempt}
        self._task: Task[Any, Any, Any] | None = None
        self._message: Any = None
        self._execution: Execution | None = None
        self._begun = time.monotonic()
        self.verdict: Verdict | None = None
        self._renewal = Renewal.NOT_BEGUN
        self._is_reported = False
        self._read()
        task, claim = self._task, job.claim
        # Only the names of known tasks are labels of metrics: anybody may send others.
        self._label = cut(task.name, TASK_BYTES_MAX) if task else ""
        self._timeout_s = task.definition.timeout_s if task else None
        self.entry = Entry(job.queue, job.id, job.token, job.attempt, claim.taken, claim.visibility_ms, self._label, self._timeout_s, claim.limits)
        claim.renewed_elsewhere = functools.partial(pool.journal.renewed, slot, self.entry)

    def _read(self) -> None:
        try:
            message = self._message = json.loads(self.job.body)
            if not isinstance(message.setdefault("args", []), list) or not isinstance(message.setdefault("kwargs", {}), dict):
                raise TypeError("`args` is a list, and `kwargs` an object")
            name = str(message["task"])
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            self.verdict = Verdict(State.REJECTED, f"no task: {describe(error)}")
            return
        self._about["task"], self._task = name[:TASK_BYTES_MAX], self._pool.t.tasks.get(name)
        limits, claimed = self._task.definition.limits if self._task else DEFAULT_LIMITS, message.get(LIMIT)
        self.job.claim.limits = Limits(*limits[:3], claimed) if type(claimed) is int and 0 < claimed < 2**32 else limits
        if self._task is None:
            # A newer worker may know it.
            self.verdict = Verdict(State.FAILED, describe(LookupError(f"no task {name!r:.200} in this worker")))

    @property
    def _is_last(self) -> bool:
        limits = self.job.claim.limits or DEFAULT_LIMITS
        return Limits(limits.claimed or limits.deliveries_max, 0, 0).is_last(self.job.attempt)

    @property
    def is_running(self) -> bool:
        """Whether the function goes on although it was interrupted."""
        return self._execution is not None and self._execution.is_interrupted and self._execution.is_running

    def keep_hidden(self) -> None:
        """Renews the delivery from now on."""
        if self._renewal is Renewal.NOT_BEGUN and not self.job.claim.outcome:
            self._renewal = Renewal.RUNNING
            self.job.claim.hold.on_lost = self._lose
            self.job.claim.hold.start(None, within_s=0)

    def end(self) -> None:
        if self._renewal is Renewal.RUNNING:
            self.job.claim.hold.stop()
            self.job.claim.hold.on_lost = None
        self._renewal = Renewal.ENDED
        # Without a cycle of references, the arguments are freed now and not by the garbage collector.
        self._execution = None

    def stop(self) -> None:
        """The worker ends: the job goes back to its queue."""
        verdict = Verdict(State.UNFINISHED)
        if self._execution is None:
            self.verdict = self.verdict or verdict
        else:
            self._execution.interrupt(verdict)

    async def run(self) -> Report:
        job = self.job
        ABOUT.set(self._about)
        if job.attempt > 1 and not self.verdict and not await self._prepare_retry():
            await give_back_all([job])
            return Report.NOW
        if self._renewal is Renewal.RUNNING and job.is_lost:  # It has waited for the cluster or for a place, and may run elsewhere by now.
            self.verdict = Verdict(State.UNFINISHED, str(job.claim.hold.lost()))
        processing = tracing.Processing(job.queue, job.id, job.attempt, job.headers if job.claim.delivery.attributes else {})
        try:
            if tracing.is_on() and (traceparent := tracing.headers().get("traceparent")):
                self._about["trace_id"] = traceparent[3:35]
            if self._task and not self.verdict:
                self._begun = time.monotonic()
                if await self._execute(self._task) is Report.AFTER_THE_WORKER:
                    return Report.AFTER_THE_WORKER
            self._pool.release(self)
            await self.report(batched=True)
            return Report.NOW
        finally:
            verdict = self.verdict or DONE
            processing.end(verdict.error, verdict.reason)

    async def report(self, *, batched: bool = False) -> None:
        if self._is_reported or self.verdict is None:
            return
        reporter = self._pool.reporter
        with unguarded():  # The work is done, also if the worker runs in the body of a lock that is lost by now.
            outcome, self.verdict = await reporter.report(self.job, self.verdict, batched=batched)
        self._is_reported = True
        reporter.tell(self._label, outcome, self.verdict, time.monotonic() - self._begun, self._about)
        if self._pool.deaths.hooks and (reason := await why_dead(self.job, outcome, self.verdict)) is not None:
            self._pool.deaths.announce(self.job, self._task.name if self._task else self._about.get("task", ""), reason, self.verdict.error)

    async def _prepare_retry(self) -> bool:
        """Looks at how the earlier attempts have ended. Returns whether this worker can run the job."""
        job, ends = self.job, await earlier_ends(self.job)
        if job.claim.limits and ends[-1:] == [TIMED_OUT] and await job.claim.has_used_up(job.attempt - 1):
            self.verdict = Verdict(State.REJECTED, "WorkerLost: the worker of the last attempt has never reported")
            return True
        return not is_dangerous(ends, self._is_last) or await self._pool.isolate(self)

    async def _execute(self, task: Task[Any, Any, Any]) -> Report:
        pool, job = self._pool, self.job
        guard = Guard(job.claim.check_unless_settled)
        keep = task.settings.keep
        if keep is None and job.claim.delivery.attributes and CALLER_HEADER in job.headers:
            keep = MEMBER_KEEP_S
        result = None if keep is None else lambda value: (task.definition.pack_result(value), keep)
        middleware = pool.t.program.middleware
        layers = Layers(middleware, self._job_for(task), task.name) if middleware else None
        execution = self._execution = Execution(job.claim, self._call, result, pool.journal, self.slot, layers)
        guard.leave_context()
        timer = None if self._timeout_s is None else asyncio.get_running_loop().call_later(self._timeout_s, self._time_out)
        execution.start(None if task.is_async else pool.threads)
        verdict = self.verdict = await execution.verdict
        if timer:
            timer.cancel()
        if not execution.is_interrupted:
            guard.end()
            if isinstance(verdict.error, Lost) and job.is_lost:
                self.verdict = Verdict(State.UNFINISHED, str(verdict.error))
            return Report.NOW
        if not execution.is_in_thread:
            await execution.ends_within(CANCEL_S)
        if job.is_cancelled and verdict.state is State.UNFINISHED and not pool.is_ending:
            # No attempt follows, so work in a thread may end by itself, and need not cost the process.
            await execution.ends_within(self._timeout_s or math.inf)
        guard.check = self._refuse_write
        return await self._outlast(execution, verdict)

    async def _outlast(self, execution: Execution, verdict: Verdict) -> Report:
        """Keeps the job of an interrupted function from its next attempt while code of this one may run."""
        pool = self._pool
        if pool.is_ending:
            await execution.ends_within(CANCEL_THREAD_S)
            return Report.AFTER_THE_WORKER
        if not execution.is_in_thread and not execution.is_running:
            pool.journal.mark(self.slot, State.FAILED if verdict.state is State.OVERDUE else verdict.state, verdict.reason)
            return Report.NOW
        if pool.is_replaceable:
            # Even a thread that has ended may have left a lock of Python held, or a child process behind.
            pool.retire("a task cannot be stopped", hurry=True)
            if verdict.state is State.OVERDUE:
                head = overdue(self._timeout_s or 0)
                self.verdict = verdict._replace(reason=cut(head + REPLACED + verdict.reason[len(head) :]))
                pool.journal.mark(self.slot, State.OVERDUE, self.verdict.reason)
            await execution.ends_within(CANCEL_THREAD_S)
            return Report.AFTER_THE_WORKER
        if not await execution.ends_within(CANCEL_THREAD_S):
            say("cannot stop a task", logging.ERROR, error=verdict.reason)
            if self._is_last:  # No attempt follows. The function keeps its place among those that run.
                await self.report()
            await execution.ends_within(math.inf)
        return Report.NOW

    def _call(self) -> object:
        task = self._task
        assert task
        bound = task.definition.unpack(self._message["args"], self._message["kwargs"])
        if not task.takes_job:
            return task.function(*bound.args, **bound.kwargs)
        return task.function(self._job_for(task), *bound.args, **bound.kwargs)

    def _job_for(self, task: Task[Any, Any, Any]) -> Job | SyncJob:
        return self.job if task.definition.awaits else SyncJob(self.job, self._pool.portal)

    def _time_out(self) -> None:
        assert self._execution and self._timeout_s is not None
        self._execution.interrupt(Verdict(State.OVERDUE, with_frames(overdue(self._timeout_s), self._execution.frames())))

    def _lose(self) -> None:
        # A thread goes on, and its guard stops its writes. An interruption would cost the process.
        if self._execution and not self._execution.is_in_thread:
            self._execution.interrupt(Verdict(State.UNFINISHED, str(self.job.claim.hold.lost())))

    def _refuse_write(self) -> None:
        raise Lost(f"job {self.job.id} of '{self.job.queue}' is lost: the worker has given it up")
