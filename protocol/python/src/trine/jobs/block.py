"""The `with` block of a job: renews the delivery, and reports how the body has ended.

| the body | the report |
| --- | --- |
| returns | `ack` |
| raises `Snooze`, or waits at a step | `snooze`, and the exception goes no further |
| raises `Reject` or `StepNotStored` | `reject` |
| fails because of an outage, or is stopped by one | the job goes back without using an attempt |
| raises anything else | `nack` |

The block ends only when the cluster has the report, unless its body was interrupted.

`trine._leases.scope` calls `_leave` at the end of the block, and `_abandon` if an interruption keeps that from running to its end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from .._leases.guards import Guard
from .._leases.scope import Scope
from .._reporting.tracing import Processing, task_of
from ..errors import Lost, NotInFlight, Refused, StaleReceipt, TrineError, Unknown
from .claim import give_back
from .endings import Reject, Snooze
from .outages import SNOOZE_S, causes, through_outage
from .reasons import reason_of
from .state import CANCELLED
from .steps import StepNotStored

if TYPE_CHECKING:
    from .job import Job


class Block:
    def __init__(self, job: Job) -> None:
        self._job, self._claim = job, job.claim
        self._processing: Processing | None = None
        self._may_be_reported = False

    def begin(self, scope: Scope) -> None:
        job, claim = self._job, self._claim
        scope.own(self._abandon, claim.visibility_ms / 1000)
        claim.hold.start(asyncio.current_task())
        claim.task = claim.task or asyncio.current_task()
        self._processing = Processing(job.queue, job.id, job.attempt, job.headers, task_of([job.body]))
        scope.leave = partial(self._leave, scope.guard(claim.check_unless_settled))
        if scope.is_in_stack:
            scope.drop_frames = self._drop_tracebacks

    def _drop_tracebacks(self) -> None:
        if steps := self._claim.steps:
            steps.control.drop_tracebacks()

    def _abandon(self) -> None:
        self._claim.hold.stop()
        self._end_span(None)
        # `_leave` may have been interrupted with its acknowledgement on the way. A nack from here could arrive first, and the finished job
        # would run again.
        if not (self._claim.outcome or self._may_be_reported):
            self._claim.caller.spawn(self._return_interrupted())

    async def _leave(self, guard: Guard, body_error: BaseException | None) -> bool:
        """Reports the job. Returns whether the body's exception is suppressed, as `__exit__` does."""
        if self._claim.steps:
            await self._claim.steps.finish(body_error)
            await self._claim.try_to_flush_events()
        guard.end()
        error = self._claim.ending(body_error)
        try:
            await self._report(error)
        except BaseException as raised:
            self._end_span(raised)
            raise
        is_snooze = isinstance(error, Snooze)
        self._end_span(None if is_snooze else error)
        if isinstance(error, Exception) and not is_snooze and error is not body_error:
            raise error  # The body has only seen the suspension of the step that has failed.
        return is_snooze

    def _end_span(self, error: BaseException | None) -> None:
        processing, self._processing = self._processing, None
        if processing:
            processing.end(error, _failure(error))

    async def _report(self, error: BaseException | None) -> None:
        job, claim = self._job, self._claim
        if claim.outcome:
            claim.hold.stop()  # The job may have been settled before its block.
            return
        self._may_be_reported = True
        try:
            claim.hold.leave(error)
        except Lost:
            await self._give_back_lost()  # After an outage, its receipt is still valid.
            raise
        if isinstance(error, Snooze):
            try:
                await self._send(partial(job.snooze, error.delay, hold=error.hold), "snoozed")
            except (NotInFlight, StaleReceipt) as refused:
                claim.note(refused)
                raise Lost(f"job {job.id} of '{job.queue}' was lost before it was put off: {refused}") from refused
        elif error is None:
            try:
                await self._send(job.ack, "done")
            except Refused as refused:
                claim.note(refused)
                raise Lost(f"job {job.id} of '{job.queue}' was lost before it was acknowledged: {refused}") from refused
        elif isinstance(error, (Reject, StepNotStored)):
            await self._send(partial(job.reject, _failure(error)), "rejected")
        elif job.is_lost and any(isinstance(cause, Lost) for cause in causes(error)):
            await self._give_back_lost()
        elif await claim.is_due_to_outage(error):
            with suppress(TrineError, Reject):
                await self._send(partial(job.snooze, SNOOZE_S), "snoozed")
        elif failure := _failure(error):
            with suppress(TrineError):  # It returns after its visibility timeout.
                await self._send(partial(job.nack, failure), "returned")
        else:
            await self._return_interrupted()

    async def _send(self, report: Callable[[], Awaitable[None]], outcome: str) -> None:
        """Repeats a report through any outage."""
        may_have_arrived = False

        async def try_once() -> None:
            nonlocal may_have_arrived
            try:
                await report()
            except Unknown:
                may_have_arrived = True
                raise
            except NotInFlight as refused:
                if not may_have_arrived or refused.hint == CANCELLED:
                    raise
                self._claim.end(outcome)

        await through_outage(try_once)

    async def _give_back_lost(self) -> None:
        claim = self._claim
        giving_back = give_back(claim.caller, claim.queue, [claim.delivery])
        if claim.is_cancelled:  # Until then, it counts towards the limits of its queue.
            await giving_back
        else:
            claim.caller.spawn(giving_back)  # No node may be answering, and the program has to learn of the loss.

    async def _return_interrupted(self) -> None:
        with suppress(TrineError):  # It returns after its visibility timeout.
            # The job is not to blame.
            await self._job.nack("the worker stops", delay=0)


def _failure(error: BaseException | None) -> str:
    """The reason to report; empty for success, and for an interruption such as a cancellation."""
    return reason_of(error) if isinstance(error, Exception) else ""
