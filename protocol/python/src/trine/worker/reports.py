"""Tells the cluster, the log and the metrics how a job has ended.

A failure to report is not a failure of the work, so only the report is repeated.

Acknowledgements wait briefly, so that one request carries many of them and also takes the next jobs (`exchange`). The results of a map's jobs
share a request too. Any other report, and any repetition, is a request of its own.

The *journal* is where the worker's supervisor finds the jobs of a process that has crashed. To *decline* a job is to return it unstarted,
for a worker that knows its task and its arguments, and may store its result.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._client.connection import corked
from .._client.levels import needs_upgrade
from .._client.phrases import RESULT_NOT_STORED
from .._client.routes import Backoff
from .._leases.guards import unguarded
from .._leases.hold import Duration
from ..errors import Lost, NotDone, NotInFlight, Refused, StaleReceipt, TooLarge, TrineError, Unknown
from ..jobs import Job, Reject, Snooze
from ..jobs.acks import acknowledge
from ..jobs.batches import errors_of, in_parts
from ..jobs.claim import request_give_back
from ..jobs.job import give_back_all
from ..jobs.outages import SNOOZE_S
from ..jobs.queue import Taker
from ..jobs.reasons import describe, reason_of, traceback_of
from ..values.untagged import dump
from .clock import Clock
from .journal import State
from .logs import log, log_event
from .metrics import Metrics

# A node that has just started may not know its cluster's feature level yet. A result that it refuses for that is retried this long.
LEVEL_S = 30.0
# A deploy may have thousands of jobs declined. The log gets one line for each queue and task in this time.
DECLINE_LOG_S = 10.0
# By outcome. All others are errors.
LOG_LEVELS = {
    "done": logging.INFO,
    "snoozed": logging.INFO,
    "cancelled": logging.INFO,
    "returned": logging.WARNING,
    "given back": logging.WARNING,
    "declined": logging.WARNING,
    "lost": logging.WARNING,
}


class Declined(TypeError):
    """The function was not called, because its arguments have a field that this worker does not know."""


class Verdict(NamedTuple):
    """How the function of a job has ended."""

    state: State
    reason: str = ""
    error: BaseException | None = None
    result: tuple[object, Duration | None] | None = None
    """The value to store, and for how long. Without a time, only the job's map gets it."""
    snooze: Snooze | None = None
    is_assumed: bool = False
    """The answer to the report was lost, so a job that counts as returned may be dead."""
    is_unstored: bool = False
    """The function has returned, but its result cannot be stored."""
    traceback: str = ""
    """For a failure that is no exception of the function."""

    @property
    def is_failure(self) -> bool:
        return self.state in (State.FAILED, State.OVERDUE, State.DECLINED)


DONE = Verdict(State.DONE)

Batch = list[tuple[Job, "asyncio.Future[TrineError | None]"]]
"""Jobs to acknowledge, each with the future of its error."""
Exchanged = tuple[dict[int, TrineError], list[Job]]
"""The errors by the index of their receipt, and the jobs that were taken."""
SendReceipts = Callable[[list[wire.Receipt]], Awaitable[Exchanged]]


class FinishedItem(NamedTuple):
    """A job whose result waits to be sent to its map."""

    job: Job
    result: bytes
    answer: asyncio.Future[TrineError | None]


def after_outage(reason: str) -> Verdict:
    return Verdict(State.UNFINISHED, f"the cluster is away: {reason}", snooze=Snooze(SNOOZE_S))


def not_stored(error: BaseException) -> Verdict:
    return Verdict(State.REJECTED, f"{RESULT_NOT_STORED}the task has run, but {describe(error)}", is_unstored=True, traceback=traceback_of(error))


class Reporter:
    def __init__(self, caller: Caller, metrics: Metrics, clock: Clock) -> None:
        self._caller = caller
        self._metrics = metrics
        self._clock = clock
        # The acknowledgements that wait to be sent, by queue or partition.
        self._batches: dict[str, Batch] = {}
        # Likewise those with a result, which need a request each. Their future says whether a request for jobs follows.
        self._results: dict[str, list[asyncio.Future[bool]]] = {}
        # Likewise the jobs of maps.
        self._items: dict[str, list[FinishedItem]] = {}
        # The event loop keeps only weak references to its tasks.
        self._sending: set[asyncio.Task[list[Job]]] = set()
        # By queue and known task: when a decline was last logged.
        self._decline_logged: dict[tuple[str, str], float] = {}

    async def report(self, job: Job, verdict: Verdict, *, batched: bool = False) -> tuple[str, Verdict]:
        """Sends a verdict until the cluster has it, or the job belongs to another worker.

        Returns the outcome and the final verdict, which differs from the given one if, for example, the result could not be stored.

        batched: The first attempt at an acknowledgement waits for `flush` or `exchange`.
        """
        backoff: Backoff | None = None
        may_have_arrived = False
        begun = self._clock.now()
        # A function that has timed out may have spent its time waiting for the cluster.
        if verdict.state is State.OVERDUE and await job.claim.finds_outage():
            verdict = Verdict(State.UNFINISHED, f"the cluster was away: {verdict.reason}")
        elif verdict.state is State.FAILED and not job.claim.outcome and await job.claim.is_due_to_outage(verdict.error):
            verdict = after_outage(verdict.reason)
        while not job.claim.outcome:
            if job.is_cancelled:
                await give_back_all([job])  # Until then, it counts towards the limits of its queue.
                job.claim.end("cancelled")
                return "cancelled", Verdict(State.UNFINISHED)
            try:
                if batched and verdict is DONE and not backoff:
                    batched = False
                    await self._acknowledge_in_batch(job)
                elif batched and verdict.result:
                    batched = False
                    result, keep = verdict.result
                    await (self._finish_in_batch(job, dump(result)) if keep is None else self._send_result_in_turn(job, verdict))
                else:
                    await self._send(job, verdict)
            except (StaleReceipt, NotInFlight) as refused:
                job.claim.note(refused)
                if job.is_cancelled:
                    continue
                if may_have_arrived and isinstance(refused, NotInFlight):
                    verdict = _assume_reported(job, verdict)
                else:
                    reason = f"{verdict.reason}; {refused}" if verdict.reason else str(refused)
                    return "lost", verdict._replace(reason=reason)
            except (NotDone, Unknown) as error:
                if not backoff:
                    event = "cannot acknowledge yet" if verdict.state is State.DONE else "cannot report yet"
                    log_event(event, logging.WARNING, error=str(error))
                    backoff = Backoff()
                if isinstance(error, Unknown):
                    may_have_arrived = True
                await asyncio.sleep(max(backoff.next(), error.retry_after_ms / 1000))
            except Reject as refusal:  # The job's steps allow no further snooze.
                verdict = Verdict(State.REJECTED, str(refusal), refusal)
            except (TrineError, TypeError, ValueError, RecursionError) as error:
                if verdict.result and needs_upgrade(error) and self._clock.now() < begun + LEVEL_S:
                    backoff = backoff or Backoff()
                    await asyncio.sleep(backoff.next())
                elif verdict.result and not isinstance(error, Lost):
                    verdict = not_stored(error)
                elif verdict.snooze:
                    # A snooze that is refused, for example for its delay, is a failure of the task.
                    verdict = Verdict(State.FAILED, reason_of(error), error)
                else:
                    return "lost", verdict._replace(reason=describe(error))

        if job.claim.outcome == "returned" and verdict.is_failure:
            return "failed", verdict
        return job.claim.outcome, verdict

    async def _send(self, job: Job, verdict: Verdict) -> None:
        if verdict.result:
            result, keep = verdict.result
            await (job.claim.finish_item(dump(result).decode()) if keep is None else job.ack(result=result, keep=keep))
        elif verdict.snooze:
            await job.snooze(verdict.snooze.delay, hold=verdict.snooze.hold)
        elif verdict.state is State.DONE:
            await job.ack()
        elif verdict.is_unstored:
            await job.claim.reject_unstored(verdict.reason)
        elif verdict.state is State.REJECTED:
            await job.reject(verdict.reason)
        elif verdict.state is State.UNFINISHED:
            await request_give_back(job.claim.caller, job.queue, [job.claim.delivery])
            job.claim.end("lost" if job.is_lost else "given back")
        elif verdict.state is State.DECLINED:
            await self.decline(job, verdict.reason)
        else:
            await job.nack(verdict.reason)

    async def decline(self, job: Job, reason: str) -> None:
        """Leaves a job to a newer worker."""
        await job.claim.decline(reason)

    def record(self, task: str, outcome: str, verdict: Verdict, seconds: float, job_fields: dict[str, Any]) -> None:
        """Counts the outcome in the metrics, and logs it."""
        self._metrics.ended(task, outcome, seconds)
        level = LOG_LEVELS.get(outcome, logging.ERROR)
        if outcome == "done" and verdict.reason:  # The function has acknowledged its job itself, and failed afterwards.
            level = logging.ERROR
        elif outcome == "snoozed" and verdict.reason:  # The worker has snoozed it, because of an outage.
            level = logging.WARNING
        if not log.isEnabledFor(level):
            return
        if outcome == "declined" and not self._is_decline_due(job_fields["queue"], task):
            return
        fields = {**job_fields, "seconds": round(seconds, 3)}
        if outcome == "dead":
            fields["last_attempt"] = "returned" if verdict.state is State.DONE else "failed"
        if verdict.reason:
            fields["error"] = verdict.reason if verdict.error is None else describe(verdict.error)
        log_event(outcome, level, verdict.error, **fields)

    def _is_decline_due(self, queue: str, task: str) -> bool:
        """Whether a decline gets a line in the log."""
        now = self._clock.now()
        if now < self._decline_logged.get((queue, task), -math.inf) + DECLINE_LOG_S:
            return False
        self._decline_logged[queue, task] = now
        return True

    # Acknowledgements in batches.

    def flush(self) -> None:
        """Sends the waiting acknowledgements. The tasks that are ready now run first, so that the intake can take some into `exchange`."""
        if self._batches or self._results or self._items:
            asyncio.get_running_loop().call_soon(self._send_all)

    def send_results(self) -> None:
        """Ends the wait of the results, which a crash of this process would lose."""
        for queue in {*self._results, *self._items}:
            self._release_results(queue, is_followed=False)

    def _release_results(self, queue: str, *, is_followed: bool) -> None:
        for turn in self._results.pop(queue, ()):
            if not turn.done():
                turn.set_result(is_followed)
        for part in in_parts(self._items.pop(queue, ()), lambda item: len(item.result), wire.BATCH_MAX, wire.VALUE_BYTES_MAX):
            send = partial(self._finish_items, queue, [item.result.decode() for item in part])
            with corked() if is_followed else nullcontext():
                self._start_sending([(item.job, item.answer) for item in part], send)

    async def _finish_in_batch(self, job: Job, result: bytes) -> None:
        if len(result) > wire.VALUE_BYTES_MAX:
            raise TooLarge(f"the result has {len(result)} bytes as JSON, {wire.VALUE_BYTES_MAX} are allowed")
        answer: asyncio.Future[TrineError | None] = asyncio.get_running_loop().create_future()
        self._items.setdefault(job.queue, []).append(FinishedItem(job, result, answer))
        if error := await answer:
            raise error
        job.claim.end()

    async def _finish_items(self, queue: str, results: list[str], receipts: list[wire.Receipt]) -> Exchanged:
        finished = await self._caller.call(wire.FinishItems(queue, receipts, results))
        return errors_of(finished.refused), []

    async def _send_result_in_turn(self, job: Job, verdict: Verdict) -> None:
        turn: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._results.setdefault(job.queue, []).append(turn)
        is_followed = await turn
        # Corked, the result leaves in one write with the request for jobs that follows, and they share a sync of the node's disk.
        with corked() if is_followed else nullcontext():
            await self._send(job, verdict)

    def _send_all(self) -> None:
        self.send_results()
        for queue in list(self._batches):
            self._send_for(queue)

    def _send_for(self, queue: str) -> list[asyncio.Task[list[Job]]]:
        waiting = self._batches.pop(queue, [])
        send = partial(self._only_acknowledge, queue)
        tasks = []
        for start in range(0, len(waiting), wire.BATCH_MAX):
            batch = waiting[start : start + wire.BATCH_MAX]
            tasks.append(self._start_sending(batch, send))
        return tasks

    async def acknowledge_now(self, queues: list[str]) -> None:
        """Sends the acknowledgements that wait for these queues, and waits for their answers."""
        tasks = []
        for queue in queues:
            tasks += self._send_for(queue)
        if tasks:
            await asyncio.wait(tasks)

    async def _only_acknowledge(self, queue: str, receipts: list[wire.Receipt]) -> Exchanged:
        errors, _ = await acknowledge(self._caller, wire.AckBatch(queue, receipts))
        return errors, []

    async def exchange(self, taker: Taker, count: int, consumer: str) -> list[Job] | None:
        """Sends the acknowledgements that wait for a queue, and takes its next jobs in the same write. None if it has asked for none."""
        waiting = len(self._batches.get(taker.name, ()))
        if (waiting == 0 and taker.name not in self._results and taker.name not in self._items) or waiting > wire.BATCH_MAX:
            return None
        self._release_results(taker.name, is_followed=True)
        batch = self._batches.pop(taker.name, [])
        sending = self._start_sending(batch, lambda receipts: taker.exchange(receipts, count, None, consumer))
        try:
            # The acknowledgements go on if the worker stops taking jobs.
            return await asyncio.shield(sending)
        except asyncio.CancelledError:
            self._caller.spawn(_give_back_taken(sending))
            raise

    def _start_sending(self, batch: Batch, send: SendReceipts) -> asyncio.Task[list[Job]]:
        with unguarded():
            sending = asyncio.create_task(_send_batch(batch, send))
        self._sending.add(sending)
        sending.add_done_callback(self._sending.discard)
        return sending

    async def _acknowledge_in_batch(self, job: Job) -> None:
        answer: asyncio.Future[TrineError | None] = asyncio.get_running_loop().create_future()
        batch = self._batches.setdefault(job.queue, [])
        batch.append((job, answer))
        error = await answer
        if error:
            raise error
        job.claim.end()


def _assume_reported(job: Job, verdict: Verdict) -> Verdict:
    """Ends a delivery that is no longer in flight after a report whose answer was lost: that report has ended it."""
    if verdict.state is State.DONE:
        outcome = "done"
    elif verdict.state is State.REJECTED:
        outcome = "rejected"
    elif verdict.state is State.DECLINED:
        outcome = "declined"
    elif verdict.snooze:
        outcome = "snoozed"
    else:
        outcome = "returned"
    job.claim.end(outcome)
    return verdict._replace(is_assumed=verdict.is_failure)


async def _give_back_taken(sending: asyncio.Task[list[Job]]) -> None:
    taken = await sending
    await give_back_all(taken)


async def _send_batch(batch: Batch, send: SendReceipts) -> list[Job]:
    """Gives each job of the batch its answer, and returns the jobs that were taken in the same request."""
    try:
        receipts = [job.claim.receipt for job, _ in batch]
        errors, taken = await send(receipts)
    except TrineError as error:
        # A refusal of the batch says nothing about one job. After `NotDone`, each is sent alone and gets a refusal of its own.
        error_of_each = NotDone(str(error)) if isinstance(error, Refused) else error
        errors = dict.fromkeys(range(len(batch)), error_of_each)
        taken = []
    for index, (_, answer) in enumerate(batch):
        if not answer.done():
            answer.set_result(errors.get(index))
    return taken
