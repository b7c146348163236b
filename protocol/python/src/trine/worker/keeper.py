"""The supervisor's part in the jobs of one process: keeps them hidden while the process cannot, and reports on them after its end.

| state in the journal | after the end of the process |
| --- | --- |
| done, failed, rejected, overdue | reported as that |
| running, as the only job | the culprit: a failure, with the cause of death as its reason |
| running beside others | a suspect: the next process runs these one at a time, in the same delivery |
| any other | given back, uncounted. So are the suspects, once the culprit is known or the supervisor stops |
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from .. import wire
from ..client import Caller
from ..clock import lease_time
from ..errors import TrineError
from ..jobs import Job, give_back
from ..jobs.limits import Limits
from ..jobs.partitions import Partitions
from ..jobs.queue import Taker
from .attempt import CANCEL_S, overdue
from .deaths import Death, why_dead
from .history import REPLACED, in_flight
from .intake import FRESH
from .journal import Entry, Journal, Record, State
from .metrics import Metrics
from .pool import NEIGHBOURS_S
from .reports import Reporter, Verdict

# A process that has not noticed a timeout after this time is blocked.
NOTICE_S = 2.0
# The process renews a job after a third of its visibility timeout. The supervisor does so a little later, without knowing of that.
RENEW = 0.4


def is_overdue(record: Record, now: float) -> bool:
    """Whether the process should have dealt with the timeout of a job by now."""
    if record.entry.timeout_s is None or record.state not in (State.RUNNING, State.OVERDUE):
        return False
    slack_s = NOTICE_S if record.state is State.RUNNING else 2 * (NOTICE_S + CANCEL_S) + NEIGHBOURS_S
    return now > record.begun + record.entry.timeout_s + slack_s


class Keeper:
    def __init__(self, caller: Caller, queues: Sequence[str], consumer: str, journal: Journal, metrics: Metrics) -> None:
        self.caller, self._queues, self._consumer, self._journal = caller, queues, consumer, journal
        self._reporter = Reporter(caller, metrics)
        self._renewing: set[tuple[str, int]] = set()
        self._known: set[tuple[str, int, int]] = set()
        self.has_hooks = False
        self.deaths: list[Death] = []
        """The jobs that `settle` has left dead, if the program has hooks for them."""

    def renew(self, record: Record, now: float) -> None:
        entry = record.entry
        if now > record.renewed + RENEW * entry.visibility_ms / 1000 and entry[:2] not in self._renewing:
            self._renewing.add(entry[:2])
            self.caller.spawn(self._renew(record.slot, entry))

    async def _renew(self, slot: int, entry: Entry) -> None:
        sent = lease_time()
        try:
            await self._job(entry).claim.extend()
            with suppress(ValueError):  # The journal is closed.
                self._journal.note_renewal(slot, entry, sent)
        except TrineError:
            await asyncio.sleep(min(entry.visibility_ms / 10_000, 1.0))
        finally:
            self._renewing.discard(entry[:2])

    async def return_unseen(self, *, has_ended: bool) -> None:
        """Gives back the jobs that a node has sent to the process, and that the process has not read."""
        caller = self.caller
        for name in self._queues:
            with suppress(TrineError):  # They return after their visibility timeout.
                partitions = Partitions(caller, name)
                await partitions.refresh()
                # A process that lives may still start a fresh job.
                due_ms = wire.VISIBILITY_MS_MAX if has_ended else 0.8 * (1 - FRESH) * await Taker(partitions).own_visibility_ms()
                for part in partitions.names(partitions.count):
                    page = wire.Peeked((), True)
                    while page.more:
                        page = await caller.call(wire.Peek(part, "InFlight", page.messages[-1].id if page.messages else 0, wire.BATCH_MAX))
                        known = self._known if has_ended else {record.entry[:3] for record in self._journal.records()}
                        own = [one for one in page.messages if one.consumer == self._consumer and one.due_in_ms <= due_ms]
                        unseen = [wire.Delivery(one.id, one.token, 0, b"") for one in own if (part, one.id, one.token) not in known]
                        await give_back(caller, part, unseen)

    async def settle(self, death: str | None, *, has_successor: bool) -> list[Entry]:
        """Reports on the jobs of a process that has ended, and returns the suspects.

        death: The reason for the culprit. Empty if the process was killed because it was blocked, None if no job is to blame.
        """
        records, now = list(self._journal.records()), lease_time()
        self._known = {record.entry[:3] for record in records}
        running = [record for record in records if record.state is State.RUNNING] if death is not None else []
        verdicts = {record.slot: Verdict(record.state, record.reason) for record in records if record.state > State.RUNNING}
        # A function that goes on after its timeout may also have killed the process.
        is_solved = any(record.state is State.OVERDUE for record in records)
        if len(running) == 1 and not is_solved:
            (culprit,), is_solved = running, True
            verdicts[culprit.slot] = Verdict(State.FAILED, death or overdue(culprit.entry.timeout_s or 0) + REPLACED)
        suspects = []
        if has_successor and not is_solved:
            # The likeliest come first: a job that is overdue, and the one that began last.
            suspects = sorted(running, key=lambda record: (not is_overdue(record, now), -record.begun))
            suspects += [record for record in records if record.state is State.SUSPECT]
        others = [record for record in records if record not in suspects]
        await asyncio.gather(*(self._report(record, verdicts.get(record.slot, Verdict(State.UNFINISHED))) for record in others))
        return [record.entry._replace(taken=self._journal.renewed(record.slot, record.entry)) for record in suspects]

    async def _report(self, record: Record, verdict: Verdict) -> None:
        entry = record.entry
        job = self._job(entry._replace(taken=record.renewed))
        # The journal has no body, and a dead job may move to another queue at once.
        may_die = self.has_hooks and verdict.state not in (State.DONE, State.UNFINISHED)
        message = await in_flight(self.caller, entry.queue, entry.id, entry.token) if may_die else None
        outcome, verdict = await self._reporter.report(job, verdict)
        if self.has_hooks and (reason := await why_dead(job, outcome, verdict)) is not None:
            delivery = job.claim.delivery._replace(body=message.body, attributes=message.attributes) if message else job.claim.delivery
            self.deaths.append(Death(entry.queue, delivery, entry.task, reason))
        self._journal.mark(record.slot, State.FREE)
        # The process may have sent this very report.
        if outcome == "lost" and record.state in (State.DONE, State.FAILED, State.REJECTED):
            outcome = {State.DONE: "done", State.FAILED: "failed", State.REJECTED: "rejected"}[record.state]
            verdict = verdict._replace(reason=record.reason)
        about: dict[str, Any] = {"queue": entry.queue, "job": entry.id, "attempt": entry.attempt, "task": entry.task}
        seconds = lease_time() - record.begun if record.state >= State.RUNNING and record.begun >= entry.taken else 0.0
        self._reporter.tell(entry.task, outcome, verdict, seconds, about)

    def _job(self, entry: Entry) -> Job:
        job = Job(self.caller, entry.queue, wire.Delivery(entry.id, entry.token, entry.attempt, b""), entry.taken, entry.visibility_ms)
        job.claim.limits = Limits(*entry.limits) if entry.limits else None
        return job
