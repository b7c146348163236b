"""One delivery in a worker: finds its task, runs the function within its timeout, and reports the outcome.

    parse the message --> keep it apart, if it may have crashed a worker --> execute --> report

Each stage may set the `Verdict`, which skips to the report. Python cannot always stop a function that has timed out. Its report then waits
until the function or its process has ended, because the retry would otherwise run beside it.

The *supervisor* is the parent process, which replaces this one with a *successor*. The *journal* tells it the state of each job here, and
survives a crash of this process. To *retire* the process is to have it replaced. A function's *guard* refuses its writes once the job is
lost. A *replay* runs a job again within the same delivery, after its process has died. A *suspect* is a job whose earlier deliveries
have timed out, so it may crash its machine (see `suspects`).
"""

from __future__ import annotations

import asyncio
import enum
import functools
import json
import logging
import math
from typing import TYPE_CHECKING, Any

from .. import wire
from .._client.phrases import unknown_task_reason
from .._leases.guards import unguarded
from .._reporting import tracing
from .._reporting.permissions import decline_reason
from .._runtime.clock import lease_time
from ..errors import Lost
from ..jobs import Job
from ..jobs.job import give_back_all
from ..jobs.joins import CALLER_HEADER, ITEM_HEADER, MEMBER_KEEP_S
from ..jobs.limits import DEFAULTS, Limits
from ..jobs.outages import causes
from ..jobs.reasons import cut, describe, traceback_at, traceback_of, with_frames
from ..jobs.sending import keep_to_wire
from ..jobs.steps.known import KnownSteps
from ..sync import Job as SyncJob
from ..tasks import Task
from ..values import UnknownField, UnknownMember
from .attempt_log import AttemptLog
from .deaths import why_dead
from .execution import END_POLL_S, Execution, PackResult
from .history import earlier_outcomes, has_ended_process, timeouts_in_a_row
from .journal import TASK_BYTES_MAX, Entry, State
from .logs import JOB_FIELDS, log_event
from .middleware import Layers
from .reports import DONE, Declined, Verdict
from .suspects import Admission

if TYPE_CHECKING:
    from .pool import Pool

# The time for the `finally` of an interrupted function.
CLEAN_UP_S = 5.0
# The longest that a retry waits for a function that cannot be stopped, while other jobs keep its process alive. It is long, because
# the job is then dead.
RETRY_WAIT_S = 3_600.0
# After these outcomes, no run of the job follows.
FINAL_OUTCOMES = ("done", "dead", "rejected", "cancelled")
DEFAULT_LIMITS = Limits.of(DEFAULTS)
# Where the trace id is in the header `traceparent`.
_TRACE_ID = slice(3, 35)


def timeout_reason(timeout_s: float) -> str:
    return f"TimeoutError: the task took longer than {timeout_s:g} s"


def _unknown_field_reason(task: str, name: str, *, can_be_ignored: bool) -> str:
    alternative = "give the task ignore_unknown_fields=True" if can_be_ignored else "cancel the job"
    return f"unknown field {name!r:.100} in a job of task {task!r}: deploy a worker whose task takes it, or {alternative}"


def _unknown_member_reason(task: str, value: str) -> str:
    return f"unknown field value {value!r:.100} in a job of task {task!r}: deploy a worker whose task takes it, or cancel the job"


def _pack_for_map(task: Task[Any, Any, Any], value: object) -> tuple[object, None] | None:
    """A map takes a plain acknowledgement for the result null."""
    result = task.definition.pack_result(value)
    return None if result == b"null" else (result, None)


class Renewal(enum.Enum):
    """Whether a delivery is being renewed. Most jobs end before they need that."""

    NOT_BEGUN = enum.auto()
    RUNNING = enum.auto()
    ENDED = enum.auto()


class Report(enum.Enum):
    """When the cluster gets the outcome. The job stays in the journal until then."""

    NOW = enum.auto()
    # Once this worker has ended, because the interrupted function may run until then.
    AFTER_THE_WORKER = enum.auto()
    # The job has not begun here. The next process runs and reports it.
    BY_THE_SUCCESSOR = enum.auto()


class Attempt:
    def __init__(self, pool: Pool, job: Job, journal_slot: int, replays: int) -> None:
        self._pool = pool
        self._clock = pool.clock
        self.job = job
        self.journal_slot = journal_slot
        claim = job.claim
        delivery = claim.delivery
        self._log_fields: dict[str, Any] = {"queue": claim.queue, "job": delivery.id, "attempt": delivery.deliveries}
        self._task: Task[Any, Any, Any] | None = None
        self._message: Any = None
        self._execution: Execution | None = None
        # Exists from the start of the function until the report, if the task or the worker asks for the lines.
        self._log: AttemptLog | None = None
        # Exists while the function runs under a timeout.
        self._timer: asyncio.Handle | None = None
        self.begun = self._clock.now()
        # If this is set before `run` gets to the function, the function is not called.
        self.verdict: Verdict | None = None
        self._renewal = Renewal.NOT_BEGUN
        self._is_reported = False
        self._is_traceback_reported = False
        self._parse_message()

        # Only the names of known tasks are labels of metrics: anybody may send others.
        self._label = ""
        self._timeout_s: float | None = None
        if self._task:
            self._label = cut(self._task.name, TASK_BYTES_MAX)
            self._timeout_s = self._task.definition.timeout_s
        self.entry = Entry(
            claim.queue, delivery.id, delivery.token, delivery.deliveries, claim.taken, claim.visibility_ms, self._label, self._timeout_s, claim.limits
        )
        if replays:
            self.entry = self.entry._replace(replays=replays)
        # The supervisor renews the delivery while this process is blocked.
        claim.renewed_elsewhere = functools.partial(pool.journal.renewed, journal_slot, self.entry)

    def _parse_message(self) -> None:
        """Finds the task and its limits, or sets the verdict for a message that cannot run."""
        try:
            self._message = json.loads(self.job.body)
            args = self._message.setdefault("args", [])
            kwargs = self._message.setdefault("kwargs", {})
            if not isinstance(args, list) or not isinstance(kwargs, dict):
                raise TypeError("`args` is a list, and `kwargs` an object")
            name = str(self._message["task"])
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            self.verdict = Verdict(State.REJECTED, f"no task: {describe(error)}")
            return
        self._log_fields["task"] = name[:TASK_BYTES_MAX]
        self._task = self._pool.t.tasks.get(name)

        limits = self._task.definition.limits if self._task else DEFAULT_LIMITS
        self.job.claim.limits = limits.with_claims(self._message)

        if self._task is None:
            self.verdict = Verdict(State.DECLINED, unknown_task_reason(name))
            return
        permissions = self._pool.permissions
        # The result of a called job goes into its caller's steps, and not into the cache.
        if self._task.settings.keep is not None and not permissions.may_store(self.job.queue) and CALLER_HEADER not in self.job.headers:
            self.verdict = Verdict(State.DECLINED, decline_reason(permissions.need_to_store(self.job.queue)))
            return
        calls = self._task.definition.calls
        if len(args) > calls.positional_max:
            # It is never ignored, because nothing says which of the arguments the function lacks.
            self.verdict = Verdict(State.DECLINED, _unknown_field_reason(name, f"args[{calls.positional_max}]", can_be_ignored=False))
        elif kwargs and not self._task.settings.ignore_unknown_fields:
            unknown = calls.unknown_keywords(kwargs)
            if unknown:
                self.verdict = Verdict(State.DECLINED, _unknown_field_reason(name, unknown[0], can_be_ignored=True))

    @property
    def is_running(self) -> bool:
        """Whether the function goes on although it was interrupted."""
        return self._execution is not None and self._execution.is_interrupted and self._execution.is_running

    # For the job's steps, this is the `Host`.

    @property
    def known_steps(self) -> KnownSteps:
        return self._pool.known_steps

    @property
    def keep_ms(self) -> int:
        return keep_to_wire(self._task.settings.keep) if self._task else 0

    def may_wait_for(self, queue: str) -> bool:
        return self._pool.may_wait_for(queue)

    def restart_timeout(self, extra_s: float) -> None:
        if self._timer and self._timeout_s is not None and not self.job.claim.is_interrupted:
            self._timer.cancel()
            self._timer = self._clock.call_later(self._timeout_s + extra_s, self._on_timeout)
            # The supervisor allows for more than the extra time anyway.
            self._pool.journal.restart(self.journal_slot, lease_time())

    def note_emitted(self) -> None:
        self._pool.journal.note_emitted(self.journal_slot)

    def start_renewing(self) -> None:
        """Renews the delivery from now on, so that the job stays hidden from other workers."""
        if self._renewal is Renewal.NOT_BEGUN and not self.job.claim.outcome:
            self._renewal = Renewal.RUNNING
            self.job.claim.hold.on_lost = self._on_lost
            self.job.claim.hold.start(None, within_s=0)

    def end(self) -> None:
        if self._renewal is Renewal.RUNNING:
            self.job.claim.hold.stop()
            self.job.claim.hold.on_lost = None
        self._renewal = Renewal.ENDED
        # Without a cycle of references, the arguments are freed now and not by the garbage collector.
        self._execution = None
        self.job.claim.host = None

    def stop(self) -> None:
        """Interrupts the job because the worker ends. It goes back to its queue."""
        unfinished = Verdict(State.UNFINISHED)
        if self._execution is not None:
            self._execution.interrupt(unfinished)
        elif self.verdict is None:
            self.verdict = unfinished

    async def run(self) -> Report:
        job = self.job
        JOB_FIELDS.set(self._log_fields)
        # A retry may have crashed a worker before. A first attempt needs keeping apart only if it has arrived beside a suspect.
        if (job.attempt > 1 or self._pool.suspects.guarded or job.claim.must_not_start) and not self.verdict:
            report = await self._prepare()
            if report:
                return report
        # The job may have waited for the cluster or for its turn to run alone, and may be running elsewhere by now.
        if self._renewal is Renewal.RUNNING and job.is_lost:
            self.verdict = Verdict(State.UNFINISHED, str(job.claim.hold.lost()))

        # Headers travel in a delivery's attributes, which most jobs lack.
        headers = job.headers if job.claim.delivery.attributes else {}
        processing = tracing.Processing(job.queue, job.id, job.attempt, headers, self._label)
        try:
            if tracing.is_on():
                self._add_trace_id()
            if self._task and not self.verdict:
                self.begun = self._clock.now()
                report = await self._execute(self._task)
                if report is Report.AFTER_THE_WORKER:
                    return report
            self._pool.release(self)
            await self.report(batched=True)
            return Report.NOW
        finally:
            verdict = self.verdict or DONE
            processing.end(verdict.error, verdict.reason)

    def _add_trace_id(self) -> None:
        traceparent = tracing.headers().get("traceparent")
        if traceparent:
            self._log_fields["trace_id"] = traceparent[_TRACE_ID]

    async def report(self, *, batched: bool = False) -> None:
        """Sends the verdict to the cluster, logs it, and has the hooks called if the job is dead. Further calls do nothing."""
        if self._is_reported or self.verdict is None:
            return
        reporter = self._pool.reporter
        with unguarded():  # The work is done, even if the worker runs in the body of a lock that is lost by now.
            if self.verdict is not DONE and self._will_die(self.verdict):
                if details := self._unreported_details(self.verdict):
                    await self._pool.reporting.send_ahead(self.job.queue, details)
            elif self._log and (details := self._unreported_details(self.verdict)):
                self._pool.reporting.add_beside_outcome(self.job.queue, details)
            outcome, self.verdict = await reporter.report(self.job, self.verdict, batched=batched)
        self._is_reported = True
        if self.job.claim.host and outcome in FINAL_OUTCOMES:
            self.known_steps.forget(self.job.queue, self.job.id)
        if self.verdict.is_unstored:
            self._pool.permissions.check_soon()
        self._report_traceback(self.verdict)
        seconds = self._clock.now() - self.begun
        log_fields = self._log_fields
        if self.job.claim.reason:  # The function may have called `reject` or `nack` itself.
            log_fields = {**log_fields, "error": self.job.claim.reason}
        reporter.record(self._label, outcome, self.verdict, seconds, log_fields)

        deaths = self._pool.deaths
        if not deaths.hooks:
            return
        reason = await why_dead(self.job, outcome, self.verdict)
        if reason is not None:
            task_name = self._task.name if self._task else self._log_fields.get("task", "")
            deaths.announce(self.job, task_name, reason, self.verdict.error)

    def _will_die(self, verdict: Verdict) -> bool:
        claim = self.job.claim
        is_last = claim.steps.is_last_attempt if claim.steps else claim.is_last_attempt
        return not claim.outcome and (verdict.state is State.REJECTED or (verdict.is_failure and is_last))

    def _report_traceback(self, verdict: Verdict) -> None:
        if traceback := self._unreported_traceback(verdict):
            self._pool.reporting.add(self.job.queue, wire.AttemptReport(self.job.claim.receipt, traceback))

    def _unreported_details(self, verdict: Verdict) -> wire.AttemptReport | None:
        """The traceback and the logged lines. None if there are neither."""
        traceback = self._unreported_traceback(verdict)
        lines = self._log.end() if self._log else ""
        return wire.AttemptReport(self.job.claim.receipt, traceback, log=lines) if traceback or lines else None

    def _unreported_traceback(self, verdict: Verdict) -> str:
        """The traceback of the failure, or else that of a step whose failure the function has caught. It is returned only once."""
        if self._is_traceback_reported or verdict.state is State.DECLINED:
            return ""
        claim = self.job.claim
        traceback = (verdict.traceback or claim.step_traceback) if verdict.error is None else traceback_of(verdict.error)
        self._is_traceback_reported = bool(traceback)
        return traceback

    async def _prepare(self) -> Report | None:
        """Keeps the job apart from others, as far as earlier crashes call for that. Returns None unless it has left this process."""
        job = self.job
        pool = self._pool
        outcomes = await earlier_outcomes(job) if job.attempt > 1 else []
        timeouts = timeouts_in_a_row(outcomes)
        # A worker that never reports cannot reject its job either, so the next one does that.
        if timeouts and await job.claim.has_used_up(job.attempt - 1):
            self.verdict = Verdict(State.REJECTED, "WorkerLost: the worker of the last attempt has never reported")
            return None
        admission = await pool.suspects.admit(self, timeouts)
        if admission is not Admission.STARTS:
            return Report.BY_THE_SUCCESSOR if admission is Admission.PASSED_ON else Report.NOW

        # The supervisor has planned beside which jobs a replay runs.
        must_run_alone = outcomes and has_ended_process(outcomes[-1]) and not self.entry.replays
        if not must_run_alone or await pool.isolate(self):
            return None
        if pool.pass_on(self):
            return Report.BY_THE_SUCCESSOR
        await give_back_all([job])
        return Report.NOW

    async def _execute(self, task: Task[Any, Any, Any]) -> Report:
        """Runs the function until it has a verdict."""
        pool = self._pool
        job = self.job
        pack_result = self._result_packer(task)
        middleware = pool.t.program.middleware
        layers = Layers(middleware, self._job_for(task), task.name) if middleware else None
        execution = Execution(job.claim, self._call, pack_result, pool.journal, self.journal_slot, layers, pool.threads)
        self._execution = execution
        if pool.collects_logs if task.settings.logs is None else task.settings.logs:
            self._log = AttemptLog(functools.partial(pool.journal.note_log, self.journal_slot, self.entry))
            execution.log_to(self._log)

        began = 0.0
        if self._timeout_s is not None:
            began = pool.elections.begin_attempt(job.queue)
            self._timer = self._clock.call_later(self._timeout_s, self._on_timeout)
        execution.start(is_async=task.is_async)
        verdict = await execution.verdict
        self.verdict = verdict
        if self._timer:
            self._timer.cancel()
            self._timer = None

        if not execution.is_interrupted:
            execution.guard.end()
            # A write that the guard has refused is no failure of the task.
            if verdict.state is State.FAILED and job.is_lost and any(isinstance(cause, Lost) for cause in causes(verdict.error)):
                self.verdict = Verdict(State.UNFINISHED, str(verdict.error))
            return Report.NOW

        if execution.is_in_thread:
            # Even a thread that ends may leave a lock of Python held, or a child process behind.
            self._retire_process("a synchronous task was interrupted")
        if verdict.state is State.OVERDUE:
            await self._clean_up_after_timeout(execution, verdict, began)
        else:
            await self._clean_up(execution, verdict)
        return await self._after_interruption(execution, verdict)

    async def _clean_up(self, execution: Execution, verdict: Verdict) -> None:
        """Gives an interrupted function its time to end, and refuses its writes from then on."""
        await execution.ends_within(CLEAN_UP_S, self._clock)
        if self.job.is_cancelled and verdict.state is State.UNFINISHED and not self._pool.is_ending:
            # No attempt follows, so work in a thread may end by itself, and the process need not be replaced.
            await execution.ends_within(self._timeout_s or math.inf, self._clock)
        execution.guard.check = self._refuse_write

    def _result_packer(self, task: Task[Any, Any, Any]) -> PackResult | None:
        """None if the result is not stored."""
        keep = task.settings.keep
        headers = self.job.headers if self.job.claim.delivery.attributes else {}
        if ITEM_HEADER in headers and (keep is None or not self._pool.permissions.may_store(self.job.queue)):
            return functools.partial(_pack_for_map, task)
        if keep is None and CALLER_HEADER in headers:
            # A step of another job waits for the result.
            keep = MEMBER_KEEP_S
        if keep is None:
            return None
        return lambda value: (task.definition.pack_result(value), keep)

    async def _after_interruption(self, execution: Execution, verdict: Verdict) -> Report:
        """Holds the report back while code of this attempt may be running, so that the next attempt does not overlap with it."""
        pool = self._pool
        if pool.is_ending:
            return Report.AFTER_THE_WORKER

        if execution.is_running:
            self._retire_process("a task cannot be stopped")
        if pool.is_replaceable:
            # An interrupted thread may have left child processes, which end with this process. The report waits for that only if
            # no other job keeps the process alive.
            ends_process_now = execution.is_in_thread and pool.is_only_job(self)
            if ends_process_now:
                return Report.AFTER_THE_WORKER
            if execution.is_running:
                has_ended = await self._wait_beside_other_jobs(execution, verdict)
                if not has_ended:
                    return Report.AFTER_THE_WORKER
        elif execution.is_running:
            # The process belongs to the application, so all that the worker can do is wait.
            log_event("cannot stop a task", logging.ERROR, error=verdict.reason)
            if self.job.claim.is_last_attempt:  # No attempt follows. The function still keeps its slot.
                await self.report()
            await execution.ends_within(math.inf, self._clock)

        # In the journal, OVERDUE would tell the supervisor that the function may still be running.
        state = State.FAILED if verdict.state is State.OVERDUE else verdict.state
        pool.journal.mark(self.journal_slot, state, verdict.reason)
        return Report.NOW

    async def _wait_beside_other_jobs(self, execution: Execution, verdict: Verdict) -> bool:
        """Waits for a function that cannot be stopped, while other jobs keep its process alive. Returns whether it has ended.

        One of those jobs may be waiting for this one, so the wait has a limit. The job is then dead: a retry would overlap with the
        function, and ending the process would repeat the work of healthy jobs.
        """
        pool = self._pool
        log_event("cannot stop a task", logging.ERROR, error=verdict.reason)
        pool.release(self)
        would_be_retried = not self.job.claim.is_last_attempt
        report_at = self._clock.now() + (RETRY_WAIT_S if would_be_retried else 0)
        while pool.has_running_jobs and not pool.is_ending:
            if self._clock.now() >= report_at:
                if would_be_retried and verdict.state is State.OVERDUE:
                    self.verdict = Verdict(State.REJECTED, f"not retried, because it is still running: {verdict.reason}")
                await self.report()
                pool.journal.mark(self.journal_slot, State.ABANDONED)
                break
            if await execution.ends_within(END_POLL_S, self._clock):
                return True
        return False

    def _retire_process(self, why: str) -> None:
        if self._pool.is_replaceable:
            self._pool.retire(why, logging.WARNING)

    def _call(self) -> object:
        task = self._task
        assert task
        try:
            bound = task.definition.unpack(self._message["args"], self._message["kwargs"])
        except UnknownField as unknown:
            raise Declined(_unknown_field_reason(task.settings.name, unknown.name, can_be_ignored=unknown.can_be_ignored)) from unknown
        except UnknownMember as unknown:
            raise Declined(_unknown_member_reason(task.settings.name, unknown.value)) from unknown
        if not task.takes_job:
            return task.function(*bound.args, **bound.kwargs)
        return task.function(self._job_for(task), *bound.args, **bound.kwargs)

    def _job_for(self, task: Task[Any, Any, Any]) -> Job | SyncJob:
        self.job.claim.host = self
        return self.job if task.definition.awaits else SyncJob(self.job, self._pool.portal)

    def _on_timeout(self) -> None:
        assert self._execution and self._timeout_s is not None
        self._note_known_outage()
        text, frames = timeout_reason(self._timeout_s), list(self._execution.frames())
        verdict = Verdict(State.OVERDUE, with_frames(text, frames), traceback=traceback_at(text, frames))
        if self._execution.interrupt(verdict):
            # The outcome may be left to the supervisor, which knows only its reason.
            self._report_traceback(verdict)

    async def _clean_up_after_timeout(self, execution: Execution, verdict: Verdict, began: float) -> None:
        """Also finds out whether the function has spent its time waiting for the cluster, or for one of its groups."""
        claim = self.job.claim
        looking = asyncio.create_task(self._look_for_outage(began))
        try:
            await self._clean_up(execution, verdict)
            # A function that goes on may slow this process down so much that a healthy cluster seems silent.
            if not self._pool.is_ending and not self.is_running:
                await claim.finds_outage()
            if not self._pool.is_ending and not claim.has_met_outage:
                await looking
        finally:
            looking.cancel()
            self._note_known_outage()

    async def _look_for_outage(self, began: float) -> None:
        claim = self.job.claim
        if not claim.has_met_outage and await self._pool.elections.was_group_away(claim.queue, began):
            claim.has_met_outage = True
            self._note_known_outage()

    def _note_known_outage(self) -> None:
        # The process may end with its function, and the supervisor then reports the timeout.
        if self.job.claim.has_met_outage:
            self._pool.journal.note_outage(self.journal_slot)

    def _on_lost(self) -> None:
        # A thread goes on, and its guard stops its writes. After an interruption, the process would have to be replaced.
        if self._execution and not self._execution.is_in_thread:
            reason = str(self.job.claim.hold.lost())
            self._execution.interrupt(Verdict(State.UNFINISHED, reason))

    def _refuse_write(self) -> None:
        raise Lost(f"job {self.job.id} of '{self.job.queue}' is lost: the worker has given it up")
