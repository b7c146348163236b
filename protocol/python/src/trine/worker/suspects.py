"""Keeps jobs in their last attempt away from jobs that may crash the whole machine.

If a process dies with its supervisor, all its deliveries time out, and those in their last attempt are dead. The node limits how many
timed-out jobs a process gets, but it sees only one queue or partition, and not the limit of a task. So the worker adds three rules:

- A timed-out last attempt never runs beside another timed-out job. Whichever comes second goes back to the cluster for a while.
- Nor do the suspects of different queues or partitions run together, until the process has outlived a suspect.
- No other last attempt runs while a suspect starts. It goes back too, and the worker's requests tell the node so. Its
  queue is *paused*, or else the worker would fetch the same jobs again and again. That queue then has a turn before the next suspect. Under a
  supervisor, a suspect goes to another process if a last attempt outlasts its wait.

A long pause would block the jobs behind those that are held back. So after each `PAUSE_S`, the queues go on for `PASS_S`. The last attempts
that they bring meanwhile are declined, which puts them behind the other jobs.

A *suspect* is a job whose last two deliveries have timed out, or one in its last attempt after a timeout. Its *guard* is the time in which
it keeps other last attempts away.
"""

from __future__ import annotations

import asyncio
import enum
import weakref
from contextlib import suppress
from typing import TYPE_CHECKING

from .. import wire
from ..errors import TrineError
from ..jobs import Job
from ..jobs.job import give_back_all
from ..jobs.limits import DEFAULTS
from ..placement import partition
from .clock import Clock
from .history import is_cleared
from .replays import HEAD_START_S

if TYPE_CHECKING:
    from .attempt import Attempt
    from .pool import Pool

# The workers of all languages give this reason.
WAITING = "waiting for another job that may have crashed a worker"
# A supervisor outlives most crashes, so with one, a suspect keeps last attempts away for only this long, plus the program's start-up time.
GUARD_S = 5.0
# Without a supervisor, the guard lasts until the node clears the suspect. The worker asks every `ASK_S`, and waits for `UNANSWERED_S` if
# the node is too old to tell.
ASK_S = 5.0
UNANSWERED_S = 3_600.0
# The longest turn that paused queues get before the next suspect.
TURN_S_MAX = 30.0
# A suspect waits this long, plus the start-up time, for the last attempts that are running.
LAST_ATTEMPTS_WAIT_S = 10.0
PAUSE_S = 10.0
PASS_S = 2.0
# What a turn allows for the delivery of a declined job that has returned.
FETCH_S = 1.0
# The time for the deliveries that are on their way to arrive and go back.
QUIET_S = 0.25
SNOOZE_S = 1.0
# After this time, a suspect does not keep those of other queues waiting any more. No node clears one sooner.
LONG_S = 60.0


class Admission(enum.Enum):
    STARTS = enum.auto()
    RETURNED = enum.auto()
    """The job has gone back to the cluster."""
    PASSED_ON = enum.auto()
    """The successor of this process runs it."""


class Suspects:
    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._clock = pool.clock
        # The timed-out jobs that may run, each with whether it is in its last attempt.
        self._timed_out: dict[Attempt, bool] = {}
        # The suspects among them.
        self._suspects: set[Attempt] = set()
        self._has_outlived_suspect = False
        # The suspects that keep last attempts away, each with whether it has started.
        self.guarded: dict[Attempt, bool] = {}
        # For each suspect that has started, the task that ends its guard.
        self._guard_ends: dict[Attempt, asyncio.Task[None]] = {}
        # The last attempts that a suspect has waited for in vain. They hold up no further one.
        self._long: weakref.WeakSet[Attempt] = weakref.WeakSet()
        # The queues whose jobs the guards have held back, and since when there are any.
        self._held_back: set[str] = set()
        self._held_back_at = 0.0
        # Those of them that get no slots now, and the timer that ends that.
        self.paused: set[str] = set()
        self._pause_end: asyncio.Handle | None = None
        # When a suspect has last begun its guard, or has started. The pauses count from there.
        self._pauses_begin = 0.0
        # When the declined jobs are back.
        self._declines_end = 0.0
        # The queues that were paused. Their turn ends when they are empty, or has lasted as long as the pause.
        self.catching_up: set[str] = set()
        self._turn_ends = 0.0

    def holds_back_from(self, queue: str) -> int:
        """That field of a request for jobs. While it is not 0, a crash costs the last attempts that are on their way no attempt."""
        if not self.guarded:
            return 0
        limits = [task.definition.limits.deliveries_max for task in self._pool.t.program.tasks.values() if task.settings.queue == queue]
        return min((limit for limit in limits if limit > 0), default=DEFAULTS["max_deliveries"])

    async def admit(self, attempt: Attempt, timeouts: int) -> Admission:
        """Waits until a job may start, or has left this process.

        timeouts: How many of its latest deliveries have timed out in a row.
        """
        job = attempt.job
        is_last = job.claim.is_last_attempt
        if job.claim.must_not_start and not self.guarded:
            # The guard is over, but the node still relies on the promise of the request.
            await give_back_all([job])
            return Admission.RETURNED
        if not timeouts:
            if is_last and self.guarded:
                self._hold_back(job)
                if self._pause_left_s > 0:
                    await give_back_all([job])
                else:
                    delay_s = await _put_off(job, [], self._clock)
                    self._declines_end = max(self._declines_end, self._clock.now() + delay_s + FETCH_S)
                return Admission.RETURNED
            return Admission.STARTS

        conflicts = [other.job for other, is_other_last in self._timed_out.items() if is_last or is_other_last]
        is_suspect = is_last or timeouts > 1
        if is_suspect and not self._has_outlived_suspect:
            conflicts += [other.job for other in self._suspects if other.job.queue != job.queue]
        if conflicts:
            if is_last and any(self.guarded.values()):
                self._hold_back(job)
            await _put_off(job, conflicts, self._clock)
            return Admission.RETURNED
        self._timed_out[attempt] = is_last
        if is_suspect:
            self._suspects.add(attempt)
            if not await self._guard(attempt):
                return await self._send_away(attempt)
            self._clock.call_later(LONG_S, self._suspects.discard, attempt)
        return Admission.STARTS

    def release(self, attempt: Attempt) -> None:
        """The function has ended. This comes before the report, which may bring the next suspect."""
        if attempt in self._timed_out:
            del self._timed_out[attempt]
            if guard_end := self._guard_ends.pop(attempt, None):
                guard_end.cancel()
            self._end_guard(attempt)
        if attempt in self._suspects:
            self._suspects.remove(attempt)
            self._has_outlived_suspect = True

    async def _send_away(self, suspect: Attempt) -> Admission:
        self._suspects.remove(suspect)  # It has not run, so the process has not outlived it.
        if self._pool.has_room_for_successor and not self._pool.stopping.is_set():
            self._pool.leave_to_successor(suspect, head_start_s=HEAD_START_S)
            return Admission.PASSED_ON
        await _put_off(suspect.job, [], self._clock)
        return Admission.RETURNED

    async def _guard(self, attempt: Attempt) -> bool:
        """Waits until a crash would kill no other job. A worker that ends cuts that short by giving the attempt a verdict.

        Returns False if the suspect must not start in this process.
        """
        arrived_at = self._clock.now()
        while self._has_held_back_jobs and not attempt.verdict:
            await self._clock.sleep(QUIET_S)
        self.guarded[attempt] = False
        self._pauses_begin = self._clock.now()
        give_up_at = self._clock.now() + LAST_ATTEMPTS_WAIT_S + self._pool.start_up_s
        while not attempt.verdict:
            was_quiet = not self._last_attempts_beside(attempt)
            await self._clock.sleep(QUIET_S)
            last_attempts = self._last_attempts_beside(attempt)
            if was_quiet and not last_attempts:
                break
            if self._clock.now() >= give_up_at:
                if self._pool.is_supervised() and not attempt.verdict and last_attempts:
                    return False
                self._long.update(last_attempts)
                break
        self.guarded[attempt] = True
        self._pauses_begin = self._clock.now()
        waited_s = self._clock.now() - arrived_at
        self._guard_ends[attempt] = asyncio.create_task(self._end_guard_later(attempt, waited_s))
        return True

    async def _end_guard_later(self, attempt: Attempt, waited_s: float) -> None:
        if self._pool.is_supervised():
            await self._clock.sleep(GUARD_S + self._pool.start_up_s)
        else:
            await _until_cleared(attempt.job, self._clock)
            await self._clock.sleep(waited_s)  # The node has counted the wait before the start as running time.
        self._end_guard(attempt)

    @property
    def _has_held_back_jobs(self) -> bool:
        is_their_turn = bool(self.catching_up) and self._clock.now() < self._turn_ends
        return bool(self._held_back) or is_their_turn or self._clock.now() < self._declines_end

    def _last_attempts_beside(self, suspect: Attempt) -> list[Attempt]:
        others = (other for other in self._pool.held if other is not suspect and other not in self._long)
        return [other for other in others if other.job.claim.is_last_attempt]

    @property
    def _pause_left_s(self) -> float:
        """Not above 0 while the queues go on between two pauses."""
        return PAUSE_S - (self._clock.now() - self._pauses_begin) % (PAUSE_S + PASS_S)

    def _hold_back(self, job: Job) -> None:
        if not self._held_back:
            self._held_back_at = self._clock.now()
        queue, _ = partition(job.queue)
        self._held_back.add(queue)
        if self._pause_left_s > 0:
            self.paused.add(queue)
            self._update_pause()

    def _update_pause(self) -> None:
        if self._pause_end:
            self._pause_end.cancel()
        left_s = self._pause_left_s
        if self.guarded and left_s > 0:
            self._pause_end = self._clock.call_later(left_s, self._update_pause)
        else:
            self.paused = set()
        self._pool.on_free_slot()

    def _end_guard(self, attempt: Attempt) -> None:
        self.guarded.pop(attempt, None)
        if self.guarded or not self._held_back:
            return
        now = self._clock.now()
        self._turn_ends = now + min(now - self._held_back_at, TURN_S_MAX)
        self.catching_up = self._held_back
        self._held_back = set()
        self._update_pause()


async def _until_cleared(job: Job, clock: Clock) -> None:
    """Returns once the node does not suspect a running job any more, or has not told for `UNANSWERED_S`."""
    answered_at = clock.now()
    await clock.sleep(LONG_S)
    while not (answer := await is_cleared(job)):
        if answer is not None:
            answered_at = clock.now()
        elif clock.now() - answered_at >= UNANSWERED_S:
            return
        await clock.sleep(ASK_S)


async def _put_off(job: Job, conflicts: list[Job], clock: Clock) -> float:
    """Returns a job for a while, without using an attempt. The result is that time in seconds."""
    caller = job.claim.caller
    # A node that has delivered both jobs from one queue will do so again. After a decline, only one would run per growing delay, so such a
    # job is snoozed for a fixed time instead.
    would_return_together = any(other.queue == job.queue for other in conflicts)
    decline = wire.Decline(job.queue, job.claim.receipt, WAITING, waits_for_suspect=True)
    with suppress(TrineError):
        if not would_return_together:
            return (await caller.call(decline)).delay_ms / 1000
        await job.snooze(SNOOZE_S)
        return SNOOZE_S
    await give_back_all([job])
    await clock.sleep(SNOOZE_S)  # The slot would fetch the same job again at once.
    return 0
