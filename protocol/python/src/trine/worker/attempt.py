"""One delivery in a worker: finds its task, runs the function within its time, and reports the outcome."""

from __future__ import annotations

import asyncio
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
from ..jobs.limits import DEFAULTS, Limits
from ..jobs.reasons import cut, describe, with_frames
from ..sync import Job as SyncJob
from ..tasks import LIMIT, Task
from .execution import Execution
from .history import REPLACED, TIMED_OUT, earlier_ends, is_dangerous
from .journal import TASK_BYTES_MAX, Entry, State
from .logs import ABOUT, say
from .reports import DONE, Verdict

if TYPE_CHECKING:
    from .runner import Worker

# The time for the `finally` of an interrupted function. A thread that needs longer is nearly always in a call that nothing interrupts.
CANCEL_S, CANCEL_THREAD_S = 2.0, 0.2
DEFAULT_LIMITS = Limits.of(DEFAULTS)


def overdue(timeout_s: float) -> str:
    return f"TimeoutError: the task took longer than {timeout_s:g} s"


class Attempt:
    def __init__(self, worker: Worker, job: Job, slot: int) -> None:
        self._worker, self.job, self.slot = worker, job, slot
        self._about: dict[str, Any] = {"queue": job.queue, "job": job.id, "attempt": job.attempt}
        self._task: Task[Any, Any, Any] | None = None
        self._message: Any = None
        self._execution: Execution | None = None
        self._begun = time.monotonic()
        self.verdict: Verdict | None = None
        self._is_hidden = False
        self._read()
        task = self._task
        # Only the names of known tasks are labels of metrics: anybody may send others.
        self._label, self._timeout_s = (cut(task.name, TASK_BYTES_MAX), task._timeout_s) if task else ("", None)
        self.entry = Entry(job.queue, job.id, job.token, job.attempt, job._taken, job._visibility_ms, self._label, self._timeout_s, job._limits)
        job._renewed_elsewhere = functools.partial(worker._journal.renewed, slot, self.entry)

    def _read(self) -> None:
        try:
            message = self._message = json.loads(self.job.body)
            if not isinstance(message["args"], list) or not isinstance(message["kwargs"], dict):
                raise TypeError("`args` is a list, and `kwargs` an object")
            name = str(message["task"])
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            self.verdict = Verdict(State.REJECTED, f"no task: {describe(error)}")
            return
        self._about["task"], self._task = name[:TASK_BYTES_MAX], self._worker._t.tasks.get(name)
        if type(message.get(LIMIT)) is not int:
            self.job._limits = self._task._limits if self._task else DEFAULT_LIMITS
        if self._task is None:
            # A newer worker may know it.
            self.verdict = Verdict(State.FAILED, describe(LookupError(f"no task {name!r:.200} in this worker")))

    @property
    def _is_last(self) -> bool:
        return (self.job._limits or Limits(self._message[LIMIT], 0, 0)).is_last(self.job.attempt)

    @property
    def is_running(self) -> bool:
        """Whether the function goes on although it was interrupted."""
        return self._execution is not None and self._execution.is_interrupted and self._execution.is_running

    def keep_hidden(self) -> None:
        """Renews the delivery from now on."""
        if not self._is_hidden and not self.job._is_settled:
            self._is_hidden, self.job._hold.on_lost = True, self._lose
            self.job._hold.start(None, within_s=0)

    def end(self) -> None:
        if self._is_hidden:
            self.job._hold.stop()
            self.job._hold.on_lost = None
        # Without a cycle of references, the arguments are freed now and not by the garbage collector.
        self._is_hidden, self._execution = True, None

    def stop(self) -> None:
        """The worker ends: the job goes back to its queue."""
        verdict = Verdict(State.UNFINISHED)
        if self._execution is None:
            self.verdict = self.verdict or verdict
        else:
            self._execution.interrupt(verdict)

    async def run(self) -> bool:
        """Returns whether the cluster has the outcome. Otherwise the job stays in the journal until the worker has ended."""
        job = self.job
        ABOUT.set(self._about)
        if job.attempt > 1 and not self.verdict and not await self._prepare_retry():
            return await self._worker._decline(self)
        if self._is_hidden and job.is_lost:  # It has waited for the cluster or for room, and may run elsewhere by now.
            self.verdict = Verdict(State.UNFINISHED, str(job._hold.lost()))
        processing = tracing.Processing(job.queue, job.id, job.attempt, job.headers if job._delivery.attributes else {})
        try:
            if tracing.is_on() and (traceparent := tracing.headers().get("traceparent")):
                self._about["trace_id"] = traceparent[3:35]
            if self._task and not self.verdict:
                self._begun = time.monotonic()
                if not await self._execute(self._task):
                    return False
            self._worker._release(self)
            await self.report(batched=True)
            return True
        finally:
            verdict = self.verdict or DONE
            processing.end(verdict.error, verdict.reason)

    async def report(self, *, batched: bool = False) -> None:
        if self.verdict is None:  # The cluster has it already, and the function goes on.
            return
        reporter = self._worker._reporter
        with unguarded():  # The work is done, also if the worker runs in the body of a lock that is lost by now.
            outcome, self.verdict = await reporter.report(self.job, self.verdict, batched=batched)
        reporter.tell(self._label, outcome, self.verdict, time.monotonic() - self._begun, self._about)

    async def _prepare_retry(self) -> bool:
        """Looks at how the earlier attempts have ended. Returns whether this worker can run the job."""
        job, ends = self.job, await earlier_ends(self.job)
        if job._limits and ends[-1:] == [TIMED_OUT] and await job._has_used_up(job.attempt - 1):
            self.verdict = Verdict(State.REJECTED, "WorkerLost: the worker of the last attempt has never reported")
            return True
        return not is_dangerous(ends, self._is_last) or await self._worker._make_room_for(self)

    async def _execute(self, task: Task[Any, Any, Any]) -> bool:
        worker, job = self._worker, self.job
        guard = Guard(job._check_unless_settled)
        keep = task.settings.keep
        result = None if keep is None else lambda value: (task._pack_result(value), keep)
        execution = self._execution = Execution(self._call, result, worker._journal, self.slot)
        guard.leave_context()
        timer = None if self._timeout_s is None else asyncio.get_running_loop().call_later(self._timeout_s, self._time_out)
        execution.start(None if task.is_async else worker._threads)
        verdict = self.verdict = await execution.verdict
        if timer:
            timer.cancel()
        if not execution.is_interrupted:
            guard.end()
            if isinstance(verdict.error, Lost) and job.is_lost:
                self.verdict = Verdict(State.UNFINISHED, str(verdict.error))
            return True
        if not execution.is_in_thread:
            await execution.ends_within(CANCEL_S)
        if job.is_cancelled and verdict.state is State.UNFINISHED and not worker._is_ending:
            # No attempt follows, so work in a thread may end by itself, and need not cost the process.
            await execution.ends_within(self._timeout_s or math.inf)
        guard.check = self._refuse_write
        return await self._outlast(execution, verdict)

    async def _outlast(self, execution: Execution, verdict: Verdict) -> bool:
        """Keeps the job of an interrupted function from its next attempt while code of this one may run. Returns whether to report now."""
        worker = self._worker
        if worker._is_ending:
            await execution.ends_within(CANCEL_THREAD_S)
            return False
        if not execution.is_in_thread and not execution.is_running:
            worker._journal.mark(self.slot, State.FAILED if verdict.state is State.OVERDUE else verdict.state, verdict.reason)
            return True
        if worker._is_replaceable:
            # Even a thread that has ended may have left a lock of Python held, or a child process behind.
            worker._retire("a task cannot be stopped", hurry=True)
            if verdict.state is State.OVERDUE:
                head = overdue(self._timeout_s or 0)
                self.verdict = verdict._replace(reason=cut(head + REPLACED + verdict.reason[len(head) :]))
                worker._journal.mark(self.slot, State.OVERDUE, self.verdict.reason)
            await execution.ends_within(CANCEL_THREAD_S)
            return False
        if not await execution.ends_within(CANCEL_THREAD_S):
            say("cannot stop a task", logging.ERROR, error=verdict.reason)
            if self._is_last:  # No attempt follows. The function keeps its place among those that run.
                await self.report()
                self.verdict = None
            await execution.ends_within(math.inf)
        if self.verdict is None:
            worker._forget(self)
        return self.verdict is not None

    def _call(self) -> object:
        task = self._task
        assert task
        bound = task._unpack(self._message["args"], self._message["kwargs"])
        if not task.takes_job:
            return task.function(*bound.args, **bound.kwargs)
        return task.function(self.job if task._awaits else SyncJob(self.job, self._worker._portal), *bound.args, **bound.kwargs)

    def _time_out(self) -> None:
        assert self._execution and self._timeout_s is not None
        self._execution.interrupt(Verdict(State.OVERDUE, with_frames(overdue(self._timeout_s), self._execution.frames())))

    def _lose(self) -> None:
        # A thread goes on, and its guard stops its writes. An interruption would cost the process.
        if self._execution and not self._execution.is_in_thread:
            self._execution.interrupt(Verdict(State.UNFINISHED, str(self.job._hold.lost())))

    def _refuse_write(self) -> None:
        raise Lost(f"job {self.job.id} of '{self.job.queue}' is lost: the worker has given it up")
