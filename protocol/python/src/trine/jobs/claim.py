"""`Claim`, the internal state of one delivery: its receipt, its renewal, its attempts, and what has become of it.

`Job` is the public face of a delivery. The worker, the steps and the `with` block work on `job.claim`, which keeps their state out of the
public class.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Protocol

from .. import wire
from .._client.call import AWAY_S, FOUND_AWAY
from .._client.client import Caller
from .._client.levels import needs_upgrade
from .._leases.hold import Hold
from .._runtime.clock import lease_time
from .._runtime.within import within
from ..errors import InvalidArgument, NotInFlight, Refused, StaleReceipt, TrineError, error_of
from .limits import DEFAULTS, Limits
from .outages import OUTAGE_ERRORS, through_outage, unserved_calls
from .reasons import cut
from .record import Record, remove_records
from .state import CANCELLED, await_cancel

if TYPE_CHECKING:
    from .steps import Steps
    from .steps.known import KnownSteps


class Host(Protocol):
    """What a job's steps need of the worker that runs it."""

    @property
    def known_steps(self) -> KnownSteps: ...

    @property
    def keep_ms(self) -> int:
        """How long the task keeps its result."""

    def may_wait_for(self, queue: str) -> bool:
        """Whether the job should keep its slot for a moment, while a job that it has called runs in this queue."""

    def restart_timeout(self, extra_s: float) -> None: ...

    def note_emitted(self) -> None: ...


async def give_back(caller: Caller, queue: str, deliveries: Sequence[wire.Delivery]) -> None:
    """Returns deliveries without using up their attempts. If the cluster is away, that goes on in the background until it is back."""
    if not deliveries:
        return
    request = partial(request_give_back, caller, queue, deliveries)
    try:
        await request()
    except OUTAGE_ERRORS:
        caller.spawn(_give_back_later(request))
    except TrineError:
        pass  # They return after their visibility timeout.


async def _give_back_later(request: Callable[[], Awaitable[None]]) -> None:
    with suppress(TrineError):
        await through_outage(request)


async def request_give_back(caller: Caller, queue: str, deliveries: Sequence[wire.Delivery]) -> None:
    """One try of `give_back`, which raises its error."""
    receipts = [wire.Receipt(delivery.id, delivery.token) for delivery in deliveries]
    await caller.call(wire.GiveBack(queue, receipts))


class Claim:
    def __init__(self, caller: Caller, queue: str, delivery: wire.Delivery, taken: float, visibility_ms: int) -> None:
        self.caller = caller
        self.queue = queue
        self.delivery = delivery
        # The `lease_time` at which the job was requested. Its visibility timeout has begun no earlier.
        self.taken = taken
        self.visibility_ms = visibility_ms
        # Empty until the cluster has what became of the job.
        self.outcome = ""
        # What a `nack`, a `reject` or a `decline` has told the cluster.
        self.reason = ""
        # In a worker, the traceback of the last step that has failed in this delivery.
        self.step_traceback = ""
        self.is_cancelled = False
        # The worker has stopped the function, for its timeout, its loss or a shutdown.
        self.is_interrupted = False
        # No node has served a request about this delivery before its deadline, or the function has timed out after a group was away.
        self.has_met_outage = False
        self._task: weakref.ref[asyncio.Task[Any]] | None = None
        # Set by the first step. The job owns them: a cycle of references would keep its body until the garbage collector runs.
        self._steps: weakref.ref[Steps] | None = None
        # A new step is stored, so the cluster counts this delivery as the first attempt.
        self.has_advanced = False
        # The function has asked for its saved progress, so what it saves is a bookmark, and not only for display.
        self.has_read_progress = False
        # The task has been told that this is not the last attempt.
        self.expects_retry = False
        # The keys of the members' results that were read, which the acknowledgement deletes.
        self.read_results: Sequence[str] = ()
        # Its request has promised to start no last attempt.
        self.is_asked_beside_suspect = False
        # A worker sets them, in case the message has none of its own.
        self.limits: Limits | None = None
        # A worker sets it while the function has the job.
        self.host: Host | None = None
        # The number of the last save of its progress.
        self._save_number = 0
        # Tells when the worker's supervisor has last renewed the delivery.
        self.renewed_elsewhere: Callable[[], float] | None = None

    # Many jobs are acknowledged at once and do not need it.
    @cached_property
    def hold(self) -> Hold:
        made = Hold(f"job {self.delivery.id} of '{self.queue}'", self.extend, self.taken, self.visibility_ms, self.renewed_elsewhere)
        made.watch = self._watch
        made.outlasts_outages = True
        # The task's thread and the event loop may both get here first. With a hold each, one would miss the loss that the other notes.
        # `setdefault` is atomic, so both get the same.
        hold: Hold = self.__dict__.setdefault("hold", made)
        return hold

    @property
    def record(self) -> Record:
        return Record(self.caller, self.queue, self.delivery.id)

    @property
    def receipt(self) -> wire.Receipt:
        return wire.Receipt(self.delivery.id, self.delivery.token)

    @property
    def named(self) -> wire.QueueReceipt:
        """The receipt with its queue, for commands that are addressed elsewhere."""
        return wire.QueueReceipt(self.queue, self.receipt)

    @property
    def task(self) -> asyncio.Task[Any] | None:
        """The task of asyncio that works on the job. A strong reference would keep its traceback alive, and with it an abandoned block."""
        return self._task() if self._task else None

    @task.setter
    def task(self, task: asyncio.Task[Any] | None) -> None:
        self._task = weakref.ref(task) if task else None

    @property
    def steps(self) -> Steps | None:
        return self._steps() if self._steps else None

    @steps.setter
    def steps(self, steps: Steps) -> None:
        self._steps = weakref.ref(steps)

    @property
    def attempts_max(self) -> int:
        """The limit of the message, its queue or its task; 0 for none."""
        terms = self.delivery.terms
        if terms and terms.max_deliveries:
            return terms.max_deliveries - terms.excused
        return self.limits.deliveries_max if self.limits else 0

    @property
    def must_not_start(self) -> bool:
        """Whether the node relies on this delivery's not starting, and so would not count its timeout."""
        return self.is_asked_beside_suspect and self.is_last_attempt

    @property
    def is_last_attempt(self) -> bool:
        terms = self.delivery.terms
        if self.has_advanced:
            return self.attempts_max == 1
        if terms:
            # The cluster says how many of the deliveries do not count as attempts, such as those before a redrive.
            return 0 < self.attempts_max <= self.delivery.deliveries - terms.forgiven - terms.excused
        # Neither the message nor its queue has a limit.
        if not self.limits:
            return False
        deliveries_max = self.limits.claimed or self.limits.deliveries_max
        return Limits(deliveries_max, 0, 0).is_last(self.delivery.deliveries)

    def check_unless_settled(self) -> None:
        if not self.outcome:
            self.hold.check()

    async def extend(self) -> None:
        try:
            await self.caller.call(wire.Extend(self.queue, self.receipt, self.visibility_ms))
        except Refused as refused:
            self.note(refused)
            raise
        except OUTAGE_ERRORS:
            self.has_met_outage = True
            raise

    async def save_progress(self, value: bytes, keep_ms: int, part: str | None) -> None:
        """part: The `step` of the events that a bookmark keeps."""
        # A request that has timed out may arrive after the next one, which it must not undo. The numbers come from the machine's clock,
        # because another process may have had this delivery before.
        self._save_number = max(self._save_number + 1, int(lease_time() * 1_000_000))
        try:
            await self.caller.call(wire.SaveProgress(self.queue, self.receipt, value, keep_ms, self._save_number, part))
        except (StaleReceipt, NotInFlight) as refused:
            self.note(refused)
            self.hold.lose(str(refused))
            raise self.hold.lost() from refused

    @property
    def has_emitted(self) -> bool:
        steps = self._steps() if self._steps else None
        return steps is not None and steps.history.emitter is not None

    async def flush_events(self) -> None:
        """Stores the job's events before a report ends the delivery. Raises the error that prevents that."""
        if steps := self.steps:
            await steps.flush()

    async def try_to_flush_events(self) -> None:
        """The same where the attempt fails in any case, or `ending` has the error."""
        with suppress(Exception):
            await self.flush_events()

    async def finds_outage(self) -> bool:
        """Whether the cluster was away during this delivery, or is now."""
        if not self.has_met_outage:
            try:
                with suppress(TrineError):
                    await within(self.extend(), AWAY_S)
            except asyncio.TimeoutError:
                self.has_met_outage = True
        return self.has_met_outage

    def is_known_outage(self, error: BaseException | None) -> bool:
        """Whether an error comes from a call in an outage of this cluster, as far as is known without asking."""
        unserved = unserved_calls(error)
        away = {endpoint for cause in unserved for endpoint in FOUND_AWAY.get(cause, ())}
        return bool(unserved) and (self.has_met_outage or not away.isdisjoint(self.caller.endpoints))

    async def is_due_to_outage(self, error: BaseException | None) -> bool:
        return bool(unserved_calls(error)) and (self.is_known_outage(error) or await self.finds_outage())

    async def decline(self, reason: str) -> None:
        """Returns a job for which no function has begun, without using an attempt."""
        declined = await self.caller.call(wire.Decline(self.queue, self.receipt, cut(reason)))
        self.reason = reason
        self.end("dead" if declined.state == "Dead" else "declined")

    async def _watch(self) -> None:
        if await await_cancel(self.caller, self.queue, self.delivery.id):
            self.is_cancelled = True
            self.hold.lose("it was cancelled")

    async def reject_unstored(self, reason: str) -> None:
        """Rejects a job that has done its work, so that its caller compensates nothing."""
        await self.caller.call(wire.UpdateSteps(self.queue, self.receipt, {"RejectUnstored": cut(reason)}))
        self.reason = reason
        self.end("rejected")

    async def finish_call(self, result: str) -> bool:
        """Acknowledges a called job with its result. Returns False if the cluster does not pass that on.

        A queue may still store jobs that were called below feature level 5. Their callers read the result from the record.
        """
        try:
            with self.hold.ending():
                await self.caller.call(wire.UpdateSteps(self.queue, self.receipt, {"Finish": result}))
                self.end()
        except InvalidArgument as error:
            if needs_upgrade(error):
                raise
            return False
        return True

    async def finish_item(self, result: str) -> None:
        """Acknowledges a job of a map with a result that only the map gets."""
        await self.flush_events()
        with self.hold.ending():
            finished = await self.caller.call(wire.FinishItems(self.queue, [self.receipt], [result]))
            if finished.refused:
                raise error_of(finished.refused[0].error)
            self.end()

    def ending(self, error: BaseException | None, *, may_commit: bool = False) -> BaseException | None:
        """What the attempt ends with. A step that has halted the job decides that, whatever the function has caught."""
        steps = self._steps() if self._steps else None
        return steps.control.ending(error, may_commit=may_commit) if steps else error

    def note(self, refused: TrineError) -> None:
        """Learns from a refused request whether the job was cancelled."""
        self.is_cancelled = self.is_cancelled or refused.hint == CANCELLED

    async def lift_default_limit(self) -> None:
        """Keeps the queue from ending the job at the default limit, if the task allows more. Call it before a failure is reported."""
        default, terms = DEFAULTS["max_deliveries"], self.delivery.terms
        task_decides = self.limits is not None and not (terms and terms.max_deliveries)
        allows_more = self.attempts_max == 0 or self.attempts_max > default
        # Well ahead, because the next attempts may end in crashes. Most jobs succeed sooner, and need no such request.
        if task_decides and allows_more and self.delivery.deliveries >= default // 2:
            with suppress(Refused):  # The report meets the same refusal.
                await self.caller.call(wire.UpdateSteps(self.queue, self.receipt, "LiftDefaultLimit"))

    async def has_used_up(self, attempts: int) -> bool:
        """Whether the limits of the worker allow no attempt after that many."""
        if self.limits is None:
            return False
        with suppress(TrineError):
            is_last, _ = await self.limits.after(self.caller, self.queue, self.delivery.id, attempts)
            return is_last
        return False

    def end(self, outcome: str = "done") -> None:
        """Notes that the cluster has the job's outcome: stops the renewal, and deletes the records that a finished job has used."""
        self.outcome = outcome
        # Reading a cached property would create it.
        if "hold" in self.__dict__:
            self.hold.stop()
        if self.read_results and outcome == "done":
            self.caller.spawn(remove_records(self.caller, self.read_results))
