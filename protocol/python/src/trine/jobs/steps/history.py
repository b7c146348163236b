"""The stored steps of a job, and the requests by which its delivery changes them.

`StoredSteps.begin` reads all steps once, before the first step of a delivery. After that, each answer of the cluster updates this copy. `Steps`
decides which request to make; this module repeats it through failovers.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, TypeVar

from ... import wire
from ..._client.connection import Request
from ..._client.routes import Backoff
from ..._leases.guards import unguarded
from ...errors import NotDone, NotInFlight, QueueDraining, QueueFull, StaleReceipt, TooLarge, Unknown
from ...placement import partition
from ..claim import Claim
from ..outages import OUTAGE_ERRORS
from .known import NO_PAGES, Key, Pages, read_pages

if TYPE_CHECKING:
    from .emitter import Emitter

__all__ = ["Key", "StepNotStored", "StoredSteps", "not_stored"]

A = TypeVar("A")


ATTEMPTS_MAX = 2**32 - 1


class StepNotStored(Exception):
    """A step is too large, its result has no form in JSON, or its writes were rolled back. The job is dead at once, since no retry can help."""


def not_stored(name: str, error: TooLarge) -> StepNotStored:
    return StepNotStored(f"step '{name}' is not stored: {error}")


class StoredSteps:
    def __init__(self, claim: Claim) -> None:
        self.claim = claim
        # How the idempotency keys of the job's steps begin. Empty until `begin` has read the steps.
        self.idempotency_prefix = ""
        # Whether later jobs with this job's ordering key wait for it.
        self.blocks_key = False
        # The state and value of every known step.
        self.lines: dict[Key, wire.StepLine] = {}
        # Failure counts and marks, for the steps from earlier deliveries and those that have failed in this one.
        self.entries: dict[Key, wire.StepEntry] = {}
        # How old the steps from earlier deliveries were when this one read them.
        self.ages_ms: dict[Key, int] = {}
        # The outcomes from earlier deliveries, numbered from the oldest.
        self.ranks: dict[Key, int] = {}
        # The steps for which the cluster will wake the job, even if this delivery does not take them again.
        self.awaited: set[Key] = set()
        # The waits that have their signal, but that no run has taken. Each counts as a new step.
        self.early: set[Key] = set()
        # Whether the job's function has halted at a wait, so that its snooze may be on its way.
        self.is_suspended = False
        # Whether an `Ignore` or `Abandon` has had an unknown outcome, so that it may still arrive while this delivery lasts.
        self.may_ignore_late = False
        # The size of the job's failures, with those that are on their way.
        self.failure_bytes = 0
        # Set by the first event. The events are stored before any step that follows them.
        self.emitter: Emitter | None = None
        self._wait_ms = 0
        self._beginning = asyncio.Lock()

    async def begin(self, on_read: Callable[[], None]) -> int:
        """Reads the steps. Unless it returns 0, the job has to wait for so many milliseconds instead."""
        async with self._beginning:
            if self.idempotency_prefix or self._wait_ms:
                return self._wait_ms
            history, pages = await self._read()
            self.entries = dict(pages.entries)
            self.lines = {key: entry.step for key, entry in pages.entries.items()}
            self.ages_ms = pages.ages_ms
            self.failure_bytes = sum(len(line.value) for line in self.lines.values() if line.state == "Failed")
            self.awaited = {key for key, entry in self.entries.items() if entry.awaited}
            self.early = {key for key, entry in self.entries.items() if entry.early}
            ended = [key for key, line in self.lines.items() if line.state != "Waiting"]
            ended.sort(key=lambda key: -self.ages_ms[key])
            self.ranks = {key: rank for rank, key in enumerate(ended)}
            self.blocks_key = history.blocks_key
            self._wait_ms = history.wait_ms
            on_read()
            # This comes last, because other threads take it as the sign that all is ready.
            self.idempotency_prefix = history.key
            return self._wait_ms

    async def _read(self) -> tuple[wire.StepHistory, Pages]:
        claim = self.claim

        async def resume(known: str, start: int) -> wire.StepsResumed:
            return await self.ask("", wire.ResumeSteps(claim.queue, claim.receipt, known, start))

        if not claim.host:
            return await read_pages(resume, NO_PAGES)
        known_steps = claim.host.known_steps
        history, pages = await read_pages(resume, known_steps.get(claim.queue, claim.delivery.id))
        known_steps.keep(claim.queue, claim.delivery.id, pages)
        return history, pages

    def outcome(self, key: Key) -> wire.StepLine | None:
        line = self.lines.get(key)
        return line if line and line.state != "Waiting" else None

    def is_handled(self, key: Key) -> bool:
        return key in self.entries and self.entries[key].handled

    def is_abandoned(self, key: Key, use: int) -> bool:
        """Whether the job has gone on without this use of a step's name. The first use is 1."""
        if use == 1:
            return key in self.entries and self.entries[key].abandoned
        return Key("Run", _abandoned_again(key, use)) in self.lines

    async def take(self, name: str, action: wire.StepAction) -> wire.StepLine:
        """Stores a result, or begins a sleep or a wait. Returns the step as the cluster has it now."""
        if self.emitter:
            await self.emitter.flush()
        taken = await self.ask(name, wire.TakeStep(self.claim.queue, self.claim.receipt, name, action))
        return self._note_taken(taken.steps[0])

    async def call(self, request: wire.CallJob) -> wire.StepLine:
        """Like `take`, for a call. It passes `TooLarge` on, because the job may fit with fewer headers. Flush the events first."""
        called = await self.repeat(request.name, request)
        return self._note_taken(called.step)

    async def map(self, request: wire.MapJobs) -> wire.JobsMapped:
        """Like `call`, for some items of a map."""
        mapped = await self.repeat(request.name, request)
        self._note_taken(mapped.step)
        return mapped

    def _note_taken(self, line: wire.StepLine) -> wire.StepLine:
        key = Key(line.kind, line.name)
        if line.state == "Done" or key not in self.lines:
            self.claim.has_advanced = True
        self.lines[key] = line
        self.early.discard(key)
        return line

    async def fail(self, name: str, error: str, attempts: int) -> wire.StepLine:
        """Counts a failed attempt of a function. The step stays `Waiting` if it has attempts left.

        attempts: 0 for as many as the job has.
        """
        if self.emitter:
            await self.emitter.flush()
        limits = self.claim.limits
        failure = wire.StepFailure(name, error, attempts, limits.deliveries_max if limits else 0, limits.back_off if limits else "None")
        answer = await self._update(name, {"Fail": failure})
        return self._note(answer.steps[0]).step

    async def reopen(self, key: Key) -> wire.StepLine | None:
        """Gives a failed function one more attempt, by failing it again under the highest limit. Returns None if its failure is final."""
        failed = self.outcome(key)
        if key.kind != "Run" or not failed or self.is_handled(key):
            return None
        line = await self.fail(key.name, failed.value, ATTEMPTS_MAX)
        return line if line.state == "Waiting" else None

    async def handle(self, key: Key) -> wire.StepEntry:
        """Makes a failure final, so that not even a redrive runs the step again."""
        answer = await self._update(key.name, {"Handle": wire.StepName(*key)})
        return self._note(answer.steps[0])

    async def ignore(self, keys: Collection[Key]) -> None:
        """Tells the cluster not to wake the job for these steps, until it takes them again."""
        await self._stop_waiting("Ignore", keys)

    async def abandon(self, uses: Collection[tuple[Key, int]]) -> None:
        """Like `ignore`, and marks the waits, so that a replay stops at them even if their signal has come since."""
        new = [(key, use) for key, use in uses if not self.is_abandoned(key, use)]
        await self._stop_waiting("Abandon", [key for key, _ in new])
        for key, use in new:
            self.entries[key] = wire.StepEntry(self.lines[key], failures=0, handled=False, awaited=False, abandoned=True)
            # A step has one mark, but a loop can abandon the wait for the same signal in each round.
            if use > 1:
                await self.take(_abandoned_again(key, use), {"Run": "null"})

    async def tell_late(self, name: str) -> None:
        """Reports a step that has lost the race with its job's suspension, which makes the job dead.

        The job's own task halts at a wait, and the worker snoozes the job. Another asyncio task of the job then reaches a step, which
        cannot be stored any more. If the wait depends on that step, the job would otherwise sleep for ever.
        """
        backoff = Backoff()
        while True:
            try:
                with unguarded():
                    await self.claim.caller.call(wire.TakeStep(self.claim.queue, self.claim.receipt, name, "Late"))
                return
            except (NotDone, Unknown):
                await asyncio.sleep(backoff.next())

    async def _stop_waiting(self, change: str, keys: Collection[Key]) -> None:
        self.awaited.difference_update(keys)
        names = [wire.StepName(*key) for key in keys]
        for start in range(0, len(names), wire.LIST_MAX):
            await self._update("", {change: names[start : start + wire.LIST_MAX]})

    def _note(self, entry: wire.StepEntry) -> wire.StepEntry:
        key = Key(entry.step.kind, entry.step.name)
        self.entries[key] = entry
        self.lines[key] = entry.step
        return entry

    async def _update(self, name: str, change: wire.StepChange) -> wire.StepHistory:
        return await self.ask(name, wire.UpdateSteps(self.claim.queue, self.claim.receipt, change))

    # `name` is that of the step which the request concerns, and empty if it concerns no single one.
    async def ask(self, name: str, request: Request[A]) -> A:
        """Like `repeat`, for a request that can never succeed once it is too large."""
        try:
            return await self.repeat(name, request)
        except TooLarge as error:
            raise not_stored(name, error) from error

    async def repeat(self, name: str, request: Request[A]) -> A:
        """Repeats the request, and never the work, for as long as the job is this worker's."""
        claim = self.claim
        backoff = None
        while True:
            try:
                with unguarded():  # The work is done, also if a lock is lost by now. The receipt fences the request.
                    return await claim.caller.call(request)
            except (StaleReceipt, NotInFlight) as refused:
                if self.is_suspended and name:
                    await self.tell_late(name)
                claim.note(refused)
                claim.hold.lose(str(refused))
                raise claim.hold.lost() from refused
            except (NotDone, Unknown) as error:
                if isinstance(error, (QueueFull, QueueDraining)) and _calls_own_queue(request):
                    raise  # The queue would wait for its callers in turn.
                if isinstance(error, Unknown) and _stops_waiting(request):
                    self.may_ignore_late = True
                claim.has_met_outage = claim.has_met_outage or isinstance(error, OUTAGE_ERRORS)
                claim.hold.check()
                backoff = backoff or Backoff()
                await asyncio.sleep(max(backoff.next(), error.retry_after_ms / 1000))


def _calls_own_queue(request: object) -> bool:
    if isinstance(request, wire.MapJobs):
        return partition(request.to)[0] == partition(request.queue)[0]
    return isinstance(request, wire.CallJob) and partition(request.job.enqueue.queue)[0] == partition(request.queue)[0]


def _stops_waiting(request: object) -> bool:
    change = request.change if isinstance(request, wire.UpdateSteps) else None
    return isinstance(change, dict) and ("Ignore" in change or "Abandon" in change)


def _abandoned_again(key: Key, use: int) -> str:
    """The name of the extra step which records that a later use of a wait was abandoned."""
    kind, name = key
    digest = hashlib.sha256(f"{kind.lower()} {name}".encode()).hexdigest()
    return f"trine:abandoned:{use}:{digest[:16]}"
