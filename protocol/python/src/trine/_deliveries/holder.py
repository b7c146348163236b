"""The deliveries that a worker holds: renews each until the cluster knows its outcome, and reports that outcome.

All of this runs in the client's thread, so a task that blocks its own thread or event loop keeps its message.

After an outage, a message may be delivered again to the worker that is still running it, or has just finished it. That delivery is not
passed to the framework, so the task does not run twice.

A lease *ends* when the cluster refuses its renewal, or when no renewal has been answered for so long that another worker may get the
message. The adapter then stops the task if it can.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from .. import wire
from .._client.client import Caller, PerLoop
from .._leases.hold import Duration
from .._runtime.clock import lease_time
from ..errors import NotInFlight, StaleReceipt, TrineError
from ..jobs import Job
from ..jobs.batches import errors_of
from ..jobs.queue import Taker
from ..jobs.reasons import cut
from .early_acks import Answer, acknowledge
from .keeper import Keeper
from .lease import CHECK_S, Lease, by_queue, renew
from .outages import outlast_outage

Outcome = Literal["ack", "give back", "decline", "requeue", "reject"]

# The most finished tasks that `_note_too_late` remembers.
TOO_LATE_MAX = 10_000
# A renewal is due after a third of a lease. The lease ends when that renewal has been tried for this part of it, which leaves the task a
# moment to stop.
UNANSWERED_SHARE = 0.6
# If two checks are further apart, this process has stood still. The keeper may have renewed meanwhile, so that time does not count.
STALL_S = 0.25


@dataclass(eq=False)
class Held(Lease):
    """A delivery that this worker has received. `outcome` is what to tell the cluster, once that is decided."""

    body: bytes
    is_redelivered: bool
    outcome: Outcome | None = None
    reason: str = ""
    is_redriven: bool = False
    priority: int = 0
    early_ack: Answer | None = None
    """The answer to the acknowledgement that precedes the start of its task."""
    is_reported: bool = False
    after_ack: Callable[[], Coroutine[Any, Any, None]] | None = None
    """Runs only if the cluster has accepted the acknowledgement."""
    on_end: Callable[[], None] | None = None
    """Runs once, in the client's thread, if the lease ends before there is an outcome."""
    unanswered_s: float = 0
    """For how long its renewal has been tried."""

    @property
    def has_ended(self) -> bool:
        return self.is_lost or self.unanswered_s > UNANSWERED_SHARE * self.visibility_ms / 1000

    @property
    def may_start(self) -> bool:
        """Whether a third of the lease is left, so that it can be renewed in time."""
        return not self.is_lost and not self.is_due(lease_time(), 2 / 3)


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


class Holder:
    def __init__(self, caller: Caller, log: logging.Logger) -> None:
        assert isinstance(caller, PerLoop)
        self._caller, self._log = caller, log
        self.held: dict[tuple[str, int], Held] = {}
        self._acked_too_late: dict[tuple[str, int], None] = {}
        self.keeper: Keeper | None = None
        self._upkeep: asyncio.Task[None] | None = None

    def start_keeper(self) -> None:
        """For a worker that runs tasks in this interpreter. It is called outside the client's thread."""
        # The keeper would know nothing of the node to which `trine.fixture` leads the calls of this process.
        if not self.keeper and not PerLoop.detour:
            self.keeper = Keeper(self._caller.settings, self._log)

    def stop_keeper(self) -> None:
        keeper, self.keeper = self.keeper, None
        if keeper:
            keeper.close()

    async def take(self, taker: Taker, count: int, wait_s: float, visibility: Duration | None, consumer: str) -> list[Held]:
        """Receives up to `count` messages that are new to this worker."""
        taken = self.add(await taker.get_many(count, wait_s, visibility, consumer))
        # The answer may have waited for a task that held the GIL, while the messages went to another worker.
        if not all(held.may_start for held in taken):
            self.give_back(taken)
            return []
        return taken

    def give_back(self, messages: Sequence[Held]) -> None:
        """Returns messages to their queues in the background, without using attempts."""
        for held in messages:
            held.outcome = "give back"
        if messages:
            self._caller.spawn(self.report(messages))

    def let_go(self, messages: Sequence[Held]) -> None:
        """Stops renewing messages, so that they return after their visibility timeout."""
        self._forget(messages)

    def add(self, jobs: Sequence[Job]) -> list[Held]:
        """Returns the messages that are new to this worker."""
        new, changed = [], []
        for job in jobs:
            held = self.held.get((job.queue, job.id))
            if held and held.outcome in (None, "ack"):
                # Its timeout has ended during an outage, and it has come back here. The first run goes on under the new receipt.
                held.token, held.renewed, held.is_lost, held.unanswered_s = job.token, job.claim.taken, False, 0
            else:
                held = Held(job.queue, job.id, job.token, job.claim.visibility_ms, job.claim.taken, False, job.body, job.attempt > 1)
                held.is_redriven, held.priority = _is_redriven(job), job.attributes.priority
                self.held[held.key] = held
                if held.key in self._acked_too_late:
                    held.outcome = "ack"
                    self._caller.spawn(self.report([held]))
                else:
                    new.append(held)
            changed.append(held)
        if self.keeper:
            self.keeper.add(changed)
        if changed and (not self._upkeep or self._upkeep.done()):
            self._upkeep = asyncio.create_task(self._keep_up())
        return new

    async def _keep_up(self) -> None:
        """Renews the leases and notices their ends, for as long as there are any."""
        renewing: asyncio.Task[None] | None = None
        now = lease_time()
        while self.held:
            await asyncio.sleep(CHECK_S)
            before, now = now, lease_time()
            due = []
            for held in self.held.values():
                if held.is_due(now, 1 / 3):
                    held.unanswered_s += min(now - before, STALL_S)
                    due.append(held)
                else:
                    held.unanswered_s = 0
            if due and (not renewing or renewing.done()):
                renewing = asyncio.create_task(self._renew(due))
            self._announce_ends(due)
        if renewing:
            renewing.cancel()

    async def _renew(self, due: Sequence[Held]) -> None:
        began = lease_time()
        await renew(self._caller, due)
        for held in due:
            if held.renewed >= began:
                held.unanswered_s = 0
        self._announce_ends(due)

    def _announce_ends(self, messages: Iterable[Held]) -> None:
        for held in messages:
            if held.on_end and held.has_ended and not held.outcome:
                on_end, held.on_end = held.on_end, None
                on_end()

    async def report(self, ended: Iterable[Held]) -> None:
        """Tells the cluster the outcomes, however long that takes."""
        outcomes: dict[Outcome | None, list[Held]] = {}
        for held in ended:
            outcomes.setdefault(held.outcome, []).append(held)
        parts = [part for same in outcomes.values() for part in by_queue(same)]
        await asyncio.gather(*map(self._report, parts))

    async def _report(self, part: Sequence[Held]) -> None:
        try:
            await outlast_outage(partial(self._send, part), self._log)
        except TrineError as error:
            self._log.error("%d messages of '%s' will be delivered again: %s", len(part), part[0].queue, error)
        self._forget(part)

    async def ack_early(self, part: Sequence[Held]) -> None:
        """Sets `early_ack` of these deliveries of one queue."""
        answers = await acknowledge(self._caller, part, self._log)
        committed = [held for held, answer in zip(part, answers) if answer == "committed"]
        self._forget(committed)
        self._note_acked(committed)
        for held, answer in zip(part, answers):
            held.early_ack = answer

    def _forget(self, part: Sequence[Held]) -> None:
        for held in part:
            held.is_reported, held.on_end = True, None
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
                    self._log.info("message %d of '%s' is not this worker's any more: %s", held.id, queue, error)
