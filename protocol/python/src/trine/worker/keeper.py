"""The supervisor's part in the jobs of one process: renews them while the process cannot, and reports on them after its end.

It knows the jobs from the journal, which the process writes in shared memory.

| state in the journal | after the end of the process |
| --- | --- |
| done, failed, rejected, declined, overdue | reported as that |
| abandoned | nothing: the process has reported it |
| running, as the only job | the culprit: a failure, with the cause of death as its reason |
| running beside others | a suspect: a new process runs it in the same delivery, as `replays` describes |
| taken, bystander, suspect | the same, unless the process has died while no function ran |
| any other | given back without using an attempt. So are the suspects, if the supervisor stops |

A suspect stays one after the culprit is found. From its queue, it could get beside the next culprit, and so start again without end.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from .. import wire
from .._client.client import Caller
from .._reporting.attempts import Reporting
from .._runtime.clock import lease_time
from .._runtime.within import within
from ..errors import TrineError
from ..jobs import Job, give_back
from ..jobs.limits import Limits
from ..jobs.outages import OUTAGE_ERRORS, through_outage
from ..jobs.partitions import Partitions
from ..jobs.queue import Taker
from .attempt import CLEAN_UP_S, timeout_reason
from .clock import Clock
from .deaths import Death, why_dead
from .history import peek_delivery, with_replaced
from .intake import FRESH_FRACTION
from .journal import Entry, Journal, Record, State
from .logs import log_event
from .metrics import Metrics
from .replays import HEAD_START_S, Interrupted, plan
from .reports import Reporter, Verdict

# A process that has not noticed a timeout after this time is blocked.
NOTICE_S = 2.0
# The process renews a job after a third of its visibility timeout. The supervisor does not learn of that, and renews a little later.
RENEW_FRACTION = 0.4
# How long the reports on a process that has ended hold up the supervisor.
REPORTS_S = 10.0
# The states in which the process may have sent its report just before it ended, each with the outcome of that report.
_OUTCOMES = {State.DONE: "done", State.FAILED: "failed", State.REJECTED: "rejected", State.DECLINED: "declined"}
_VERDICTS = {*_OUTCOMES, State.OVERDUE, State.UNFINISHED}

DeliveryKey = tuple[str, int, int]
"""The queue, the id of the job and the token."""


def _seconds_overdue(record: Record, now: float) -> float:
    return now - record.begun - (record.entry.timeout_s or 0)


def is_overdue(record: Record, now: float) -> bool:
    """Whether the process should have noticed the timeout of a job by now."""
    return record.state is State.RUNNING and record.entry.timeout_s is not None and _seconds_overdue(record, now) > NOTICE_S


def occupies_slot(record: Record, now: float) -> bool:
    """A function that cannot be stopped loses its slot after its time for the clean-up."""
    if record.state is State.OVERDUE:
        return _seconds_overdue(record, now) < CLEAN_UP_S
    return record.state in (State.TAKEN, State.RUNNING, State.BYSTANDER)


def _delivery_key(entry: Entry) -> DeliveryKey:
    return entry.queue, entry.id, entry.token


class Keeper:
    def __init__(self, caller: Caller, queues: Sequence[str], consumer: str, journal: Journal, metrics: Metrics) -> None:
        self.caller = caller
        self._queues = queues
        self._consumer = consumer
        self._journal = journal
        self._reporter = Reporter(caller, metrics, Clock())
        self._reporting = Reporting(caller, consumer, "python")
        # The queue and id of each job whose renewal is in flight.
        self._renewing: set[tuple[str, int]] = set()
        # What the journal held when the process ended.
        self._final_deliveries: set[DeliveryKey] = set()
        # The deliveries that the process has taken, and its successor runs.
        self._passed_on: set[DeliveryKey] = set()
        self.has_hooks = False
        # The jobs that `settle` has left dead, if the program has hooks for them.
        self._deaths: list[Death] = []
        self._on_death: Callable[[Death], None] = self._deaths.append

    def take_deaths(self, on_later: Callable[[Death], None]) -> list[Death]:
        """Call it after `settle`. on_later: Gets the jobs that die of the reports which go on in the background."""
        self._on_death = on_later
        return self._deaths

    def renew(self, record: Record, now: float) -> None:
        """Starts the renewal of a job, if one is due."""
        entry = record.entry
        key = (entry.queue, entry.id)
        due = record.renewed + RENEW_FRACTION * entry.visibility_ms / 1000
        if now > due and key not in self._renewing and record.state is not State.ABANDONED:
            self._renewing.add(key)
            self.caller.spawn(self._renew(record.slot, entry))

    async def _renew(self, journal_slot: int, entry: Entry) -> None:
        sent = lease_time()
        try:
            await self._job(entry).claim.extend()
            if not self._journal.is_closed:
                self._journal.note_renewal(journal_slot, entry, sent)
        except TrineError:
            # The next attempt waits for a tenth of the visibility timeout.
            pause_s = min(entry.visibility_ms / 10_000, 1.0)
            await asyncio.sleep(pause_s)
        finally:
            self._renewing.discard((entry.queue, entry.id))

    async def return_unseen(self, *, has_ended: bool) -> None:
        """Gives back the jobs that a node has sent to the process, and that the process has not read."""
        for queue in self._queues:
            with suppress(TrineError):  # They return after their visibility timeout.
                partitions = Partitions(self.caller, queue)
                await partitions.refresh()
                if has_ended:
                    due_ms: float = wire.VISIBILITY_MS_MAX
                else:
                    # A process that lives may still start a fresh job, so only those go back that are well past that point.
                    visibility_ms = await Taker(partitions).own_visibility_ms()
                    due_ms = 0.8 * (1 - FRESH_FRACTION) * visibility_ms
                for partition in partitions.names(partitions.count):
                    await self._return_unseen_of(partition, due_ms, has_ended=has_ended)

    async def _return_unseen_of(self, partition: str, due_ms: float, *, has_ended: bool) -> None:
        """due_ms: Only jobs whose visibility timeout ends within this time are given back."""
        page = wire.Peeked((), more=True)
        while page.more:
            after_id = page.messages[-1].id if page.messages else 0
            page = await self.caller.call(wire.Peek(partition, "InFlight", after_id, wire.BATCH_MAX))
            if has_ended:
                seen = self._final_deliveries
            else:
                seen = {_delivery_key(record.entry) for record in self._journal.records()}
            unseen = []
            for message in page.messages:
                is_own = message.consumer == self._consumer
                key = (partition, message.id, message.token)
                is_seen = key in seen or key in self._passed_on
                if is_own and not is_seen and message.due_in_ms <= due_ms:
                    unseen.append(wire.Delivery(message.id, message.token, 0, b""))
            await give_back(self.caller, partition, unseen)

    def pass_on_suspects(self) -> list[Entry]:
        """Takes the suspects that a retiring process has not run out of its journal."""
        suspects = [record for record in self._journal.records() if record.state is State.SUSPECT]
        for record in suspects:
            self._passed_on.add(_delivery_key(record.entry))
            self._journal.mark(record.slot, State.FREE)
        return [self._entry_for_successor(record) for record in suspects]

    def _entry_for_successor(self, record: Record) -> Entry:
        """The next journal does not have the renewals of this one, so the entry carries them."""
        return record.entry._replace(taken=self._journal.renewed(record.slot, record.entry))

    async def settle(self, death: str | None, *, has_successor: bool, may_be_from_outside: bool) -> list[Entry]:
        """Reports on the jobs of a process that has ended, and returns the suspects.

        death: The reason for the culprit. Empty if the process was killed because it was blocked, None if no job is to blame.
        """
        records = list(self._journal.records())
        now = lease_time()
        self._final_deliveries = {_delivery_key(record.entry) for record in records}
        verdicts = {record.slot: Verdict(record.state, record.reason) for record in records if record.state in _VERDICTS}
        candidates = []
        if death is not None:
            candidates = [record for record in records if record.state is State.RUNNING]

        # A function that goes on after its timeout may also have killed or blocked the process.
        stuck = [record for record in records if record.may_be_stuck]
        if death is not None:
            for record in stuck:
                verdicts[record.slot] = Verdict(State.OVERDUE, with_replaced(record.reason))
        is_culprit_known = len(candidates) == 1 and not stuck
        if is_culprit_known:
            culprit = candidates[0]
            reason = death or with_replaced(timeout_reason(culprit.entry.timeout_s or 0))
            verdicts[culprit.slot] = Verdict(State.FAILED, reason)

        suspects = []
        earlier_suspects = []
        # A death that no function has caused may repeat itself here, so another worker should get the jobs.
        is_unexplained = death is not None and not candidates and not stuck
        if has_successor and not is_unexplained:
            earlier_suspects = [record for record in records if record.state is State.SUSPECT]
            if not is_culprit_known:
                # The likeliest come first: a job that is overdue, and the one that began last.
                suspects = sorted(candidates, key=lambda record: (not is_overdue(record, now), -record.begun))
            suspects += [record for record in records if record.state in (State.TAKEN, State.BYSTANDER)]

        # A job that has emitted needs a new delivery. In this one, the cluster would take its next events for repetitions of the earlier
        # ones. A running job may be the culprit, so it uses an attempt, and its next one runs alone.
        for record in [record for record in suspects if record.has_emitted]:
            suspects.remove(record)
            if record.state is State.RUNNING and (death or is_overdue(record, now)):
                verdicts[record.slot] = Verdict(State.FAILED, death or with_replaced(timeout_reason(record.entry.timeout_s or 0)))

        reports = []
        for record in records:
            if record not in suspects and record not in earlier_suspects and record.state is not State.ABANDONED:
                verdict = verdicts.get(record.slot, Verdict(State.UNFINISHED))
                reports.append(self._report(record, verdict, self._journal.log(record.slot, record.entry)))
        await self._await_for_a_while(reports)

        interrupted = []
        for record in suspects:
            ran_s = now - record.begun if record.state is State.RUNNING else 0
            interrupted.append(Interrupted(self._entry_for_successor(record), ran_s))
        entries = plan(interrupted, may_be_from_outside=may_be_from_outside)
        entries += map(self._entry_for_successor, earlier_suspects)
        if is_culprit_known:
            entries = [entry._replace(head_start_s=min(entry.head_start_s, HEAD_START_S)) for entry in entries]
        # The groups without a head start come last, or else they would be running during that of the others.
        return sorted(entries, key=lambda entry: not entry.head_start_s)

    async def _await_for_a_while(self, reports: list[Coroutine[Any, Any, None]]) -> None:
        """Reports that an outage holds up go on in the background, so that they do not keep the next process from starting."""
        if not reports:
            return
        sending = asyncio.gather(*reports)
        try:
            await within(asyncio.shield(sending), REPORTS_S)
        except asyncio.TimeoutError:
            log_event("cannot report the jobs of a process yet", logging.ERROR)
            self.caller.spawn(asyncio.wait([sending]))

    async def _report(self, record: Record, verdict: Verdict, lines: str) -> None:
        """lines: What the attempt has logged, if it has collected that."""
        entry = record.entry
        job = self._job(entry._replace(taken=record.renewed))
        job.claim.has_met_outage = record.has_met_outage
        # The hooks need the body, which is not in the journal. It is read first, because a dead job may move to another queue at once.
        message = None
        may_die = verdict.state not in (State.DONE, State.UNFINISHED)
        if self.has_hooks and may_die:
            message = await self._read_message(job)
        if lines:
            await self._reporting.send_ahead(entry.queue, wire.AttemptReport(job.claim.receipt, log=lines))

        outcome, verdict = await self._reporter.report(job, verdict)
        if self.has_hooks:
            reason = await why_dead(job, outcome, verdict)
            if reason is not None:
                delivery = job.claim.delivery
                if message:
                    delivery = delivery._replace(body=message.body, attributes=message.attributes)
                self._on_death(Death(entry.queue, delivery, entry.task, reason))
        if not self._journal.is_closed:
            self._journal.mark(record.slot, State.FREE)

        # The process may have sent this very report.
        if outcome == "lost" and record.state in _OUTCOMES:
            outcome = _OUTCOMES[record.state]
            verdict = verdict._replace(reason=record.reason)
        job_fields: dict[str, Any] = {"queue": entry.queue, "job": entry.id, "attempt": entry.attempt, "task": entry.task}
        # If the function has not begun, the slot still has the start time of an earlier job.
        has_begun = record.state >= State.RUNNING and record.begun >= entry.taken
        seconds = lease_time() - record.begun if has_begun else 0.0
        self._reporter.record(entry.task, outcome, verdict, seconds, job_fields)

    async def _read_message(self, job: Job) -> wire.PeekedMessage | None:
        """Waits for the end of an outage, as the report has to."""
        peek = partial(peek_delivery, self.caller, job.queue, job.id, job.token)
        with suppress(TrineError):
            try:
                return await peek()
            except OUTAGE_ERRORS:
                job.claim.has_met_outage = True
                return await through_outage(peek)
        return None

    def _job(self, entry: Entry) -> Job:
        delivery = wire.Delivery(entry.id, entry.token, entry.attempt, b"")
        job = Job(self.caller, entry.queue, delivery, entry.taken, entry.visibility_ms)
        job.claim.limits = Limits(*entry.limits) if entry.limits else None
        return job
