"""The deliveries that a Celery channel holds: renews each until the cluster knows its outcome, and reports that outcome.

`Intake` calls this in the client's event loop. After an outage, a message may be delivered again to the worker that is still running it, or
has just finished it. That delivery is not passed to Celery, so the task does not run twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from .. import wire
from .._client.client import Caller
from .._runtime.clock import lease_time
from ..errors import NotInFlight, StaleReceipt, TrineError
from ..jobs import Job
from ..jobs.batches import errors_of
from ..jobs.reasons import cut
from .early_acks import Answer, acknowledge
from .keeper import Keeper, Lease, by_queue, renew
from .process import LOG, through_outage

Outcome = Literal["ack", "give back", "decline", "requeue", "reject"]

# The most finished tasks that `_note_too_late` remembers.
TOO_LATE_MAX = 10_000


@dataclass(eq=False)
class Held(Lease):
    """A delivery that this channel has received. `outcome` is what to tell the cluster, once that is decided."""

    body: bytes
    is_redelivered: bool
    outcome: Outcome | None = None
    reason: str = ""
    is_redriven: bool = False
    early_ack: Answer | None = None
    """The answer to the acknowledgement that precedes the start of its task."""
    is_reported: bool = False
    after_ack: Callable[[], Coroutine[Any, Any, None]] | None = None
    """Runs only if the cluster has accepted the acknowledgement."""


def _is_redriven(job: Job) -> bool:
    """Whether somebody has revived this message after it was dead, in its queue or from a dead-letter queue."""
    terms = job.claim.delivery.terms
    if terms and terms.forgiven:
        return True
    # The header `trine:earlier` has a line `ID@QUEUE` for each queue or partition that the message has left.
    moves = [line for name, value in job.attributes.headers if name == "trine:earlier" for line in value.splitlines()]
    earlier_queues = [line.partition("@")[2] for line in moves]
    return _without_partition(job.queue) in map(_without_partition, earlier_queues)


def _without_partition(queue: str) -> str:
    return queue.partition("#")[0]


class Leases:
    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self.keeper: Keeper | None = None
        self.held: dict[tuple[str, int], Held] = {}
        self._acked_too_late: dict[tuple[str, int], None] = {}

    def add(self, jobs: Sequence[Job]) -> list[Held]:
        """Returns the messages that are new to this channel."""
        new, changed = [], []
        for job in jobs:
            held = self.held.get((job.queue, job.id))
            if held and held.outcome in (None, "ack"):
                # Its timeout has ended during an outage, and it has come back here. The first run goes on under the new receipt.
                held.token, held.renewed, held.is_lost = job.token, job.claim.taken, False
            else:
                held = Held(job.queue, job.id, job.token, job.claim.visibility_ms, job.claim.taken, False, job.body, job.attempt > 1)
                held.is_redriven = _is_redriven(job)
                self.held[held.key] = held
                if held.key in self._acked_too_late:
                    held.outcome = "ack"
                    self._caller.spawn(self.report([held]))
                else:
                    new.append(held)
            changed.append(held)
        if self.keeper:
            self.keeper.add(changed)
        return new

    async def renew_due(self) -> None:
        now = lease_time()
        due = [held for held in self.held.values() if held.is_due(now, 1 / 3)]
        await renew(self._caller, due)
        for held in due:
            if held.is_lost and not held.outcome:
                LOG.warning("message %d of '%s' was removed, or has gone to another worker", held.id, held.queue)

    async def report(self, ended: Iterable[Held]) -> None:
        """Tells the cluster the outcomes, however long that takes."""
        outcomes: dict[Outcome | None, list[Held]] = {}
        for held in ended:
            outcomes.setdefault(held.outcome, []).append(held)
        parts = [part for same in outcomes.values() for part in by_queue(same)]
        await asyncio.gather(*map(self._report, parts))

    async def _report(self, part: Sequence[Held]) -> None:
        try:
            await through_outage(partial(self._send, part))
        except TrineError as error:
            LOG.error("%d messages of '%s' will be delivered again: %s", len(part), part[0].queue, error)
        self._forget(part)

    async def ack_early(self, part: Sequence[Held]) -> None:
        """Sets `early_ack` of these deliveries of one queue."""
        answers = await acknowledge(self._caller, part)
        committed = [held for held, answer in zip(part, answers) if answer == "committed"]
        self._forget(committed)
        self._note_acked(committed)
        for held, answer in zip(part, answers):
            held.early_ack = answer

    def _forget(self, part: Sequence[Held]) -> None:
        for held in part:
            held.is_reported = True
            if self.held.get(held.key) is held:
                del self.held[held.key]
        if self.keeper:
            self.keeper.remove(part)

    def _note_acked(self, acked: Iterable[Held]) -> None:
        for held in acked:
            if held.after_ack:
                self._caller.spawn(held.after_ack())

    def _note_too_late(self, finished: Sequence[Held]) -> None:
        """Remembers finished tasks whose receipt was stale. If their next delivery comes here, `add` acknowledges it without a run."""
        self._acked_too_late.update((held.key, None) for held in finished)
        while len(self._acked_too_late) > TOO_LATE_MAX:
            del self._acked_too_late[next(iter(self._acked_too_late))]

    async def _send(self, part: Sequence[Held]) -> None:
        queue, outcome = part[0].queue, part[0].outcome
        if outcome == "give back":
            await self._caller.call(wire.GiveBack(queue, [held.receipt for held in part]))
        elif outcome == "ack":
            sent: list[wire.Receipt] = []
            # A new delivery may reach `add` while the request is on its way, and replace a receipt. The old one is refused then, and nobody
            # else would acknowledge the new one.
            while (receipts := [held.receipt for held in part]) != sent:
                refused = errors_of((await self._caller.call(wire.AckBatch(queue, receipts))).refused)
                self._note_acked(held for index, held in enumerate(part) if index not in refused)
                self._note_too_late([part[index] for index, error in refused.items() if isinstance(error, StaleReceipt)])
                sent = receipts
        else:
            for held in part:
                try:
                    if outcome == "decline":
                        await self._caller.call(wire.Decline(queue, held.receipt, cut(held.reason)))
                    else:
                        await self._caller.call(wire.Nack(queue, held.receipt, None, cut(held.reason), outcome == "reject"))
                except (NotInFlight, StaleReceipt) as error:
                    LOG.info("message %d of '%s' is not this worker's any more: %s", held.id, queue, error)
