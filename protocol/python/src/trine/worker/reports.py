"""Tells the cluster, the log and the metrics how a job has ended. A failure to report is no failure of the work: only the report is repeated."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from .. import wire
from ..batches import write_each
from ..client import Caller
from ..errors import Forbidden, InvalidArgument, Lost, NotDone, NotInFlight, Refused, StaleReceipt, TrineError, Unknown
from ..guards import unguarded
from ..hold import Duration
from ..jobs import Job, Snooze
from ..jobs.acks import Unexplained, acknowledge
from ..jobs.job import give_back_all
from ..jobs.queue import Taker
from ..jobs.reasons import describe, reason_of, traceback_of
from ..routes import Backoff
from .journal import State
from .logs import log, say
from .metrics import Metrics

# A result needs a feature level, and a node that has just started may not know yet that its cluster has it.
LEVEL_S = 30.0
# How long a dead job's slot waits for its traceback to be stored.
TRACEBACK_WAIT_S = 1.0
LOG_LEVELS = {
    **dict.fromkeys(["done", "snoozed", "cancelled"], logging.INFO),
    **dict.fromkeys(["returned", "given back", "lost"], logging.WARNING),
}


class Verdict(NamedTuple):
    """How the function of a job has ended."""

    state: State
    reason: str = ""
    error: BaseException | None = None
    result: tuple[object, Duration] | None = None
    """The value to store, and for how long."""
    snooze: Snooze | None = None
    is_assumed: bool = False
    """The answer to the report was lost, so a job that counts as returned may be dead."""


DONE = Verdict(State.DONE)

Batch = list[tuple[Job, "asyncio.Future[TrineError | None]"]]
"""Jobs to acknowledge, each with the future of its error."""
Exchanged = tuple[dict[int, TrineError], list[Job]]
"""The errors by the places of their receipts, and the jobs that were taken."""


def not_stored(error: BaseException) -> Verdict:
    return Verdict(State.REJECTED, f"ResultNotStored: the task has run, but {describe(error)}")


class Reporter:
    def __init__(self, caller: Caller, metrics: Metrics) -> None:
        self._caller, self._metrics = caller, metrics
        self._batches: dict[str, Batch] = {}
        self._sending: set[asyncio.Task[list[Job]]] = set()
        self._without_tracebacks: set[str] = set()

    async def report(self, job: Job, verdict: Verdict, *, batched: bool = False) -> tuple[str, Verdict]:
        """Returns the outcome, once the cluster has it or the job is another's. A batched acknowledgement waits for `flush`."""
        backoff, maybe_done, begun = None, False, time.monotonic()
        while not job.claim.outcome:
            if job.is_cancelled:
                await give_back_all([job])  # It keeps its place in the limits until then.
                job.claim.end("cancelled")
                return "cancelled", Verdict(State.UNFINISHED)
            try:
                if batched and verdict is DONE and not backoff:
                    batched = False
                    await self._acknowledge_with_others(job)
                else:
                    await _send(job, verdict)
            except (StaleReceipt, NotInFlight) as refused:
                job.claim.note(refused)
                if job.is_cancelled:
                    continue
                if not (maybe_done and isinstance(refused, NotInFlight)):
                    return "lost", verdict._replace(reason=f"{verdict.reason}; {refused}" if verdict.reason else str(refused))
                # The attempt whose answer was lost has ended the delivery.
                job.claim.end({State.DONE: "done", State.REJECTED: "rejected"}.get(verdict.state, "snoozed" if verdict.snooze else "returned"))
                verdict = verdict._replace(is_assumed=verdict.state in (State.FAILED, State.OVERDUE))
                if verdict.state is State.DONE and not verdict.result:
                    job.claim.drop_bookmark()
            except (NotDone, Unknown) as error:
                if not backoff:
                    say("cannot acknowledge yet" if verdict.state is State.DONE else "cannot report yet", logging.WARNING, error=str(error))
                backoff, maybe_done = backoff or Backoff(), maybe_done or isinstance(error, Unknown)
                await asyncio.sleep(max(backoff.next(), error.retry_after_ms / 1000))
            except (TrineError, TypeError, ValueError, RecursionError) as error:
                if verdict.result and isinstance(error, InvalidArgument) and time.monotonic() < begun + LEVEL_S:
                    backoff = backoff or Backoff()
                    await asyncio.sleep(backoff.next())
                elif verdict.result and not isinstance(error, Lost):
                    verdict = not_stored(error)
                elif verdict.snooze:
                    verdict = Verdict(State.FAILED, reason_of(error), error)
                else:
                    return "lost", verdict._replace(reason=describe(error))
        if job.claim.outcome in ("dead", "rejected") and verdict.error:
            await self._leave_traceback(job, verdict.error)
        is_failure = job.claim.outcome == "returned" and verdict.state in (State.FAILED, State.OVERDUE)
        return "failed" if is_failure else job.claim.outcome, verdict

    async def _leave_traceback(self, job: Job, error: BaseException) -> None:
        """Tries once: the job has its reason, and the log has the traceback anyway."""
        if job.queue in self._without_tracebacks:
            return
        try:
            put = await job.claim.record.traceback_put(job.token, traceback_of(error))
            # Unless they are evictable, the tracebacks of many queues could fill the cache for a week.
            await asyncio.wait_for(write_each(self._caller, [put], evictable=True, anywhere=True), TRACEBACK_WAIT_S)
        except Forbidden:
            self._without_tracebacks.add(job.queue)
        except (TrineError, asyncio.TimeoutError):
            pass

    def tell(self, task: str, outcome: str, verdict: Verdict, seconds: float, about: dict[str, Any]) -> None:
        self._metrics.ended(task, outcome, seconds)
        level = logging.ERROR if verdict.reason and outcome == "done" else LOG_LEVELS.get(outcome, logging.ERROR)
        if log.isEnabledFor(level):
            fields = {**about, "seconds": round(seconds, 3)}
            if outcome == "dead":
                fields["last_attempt"] = "returned" if verdict.state is State.DONE else "failed"
            if verdict.reason:
                fields["error"] = verdict.reason if verdict.error is None else describe(verdict.error)
            say(outcome, level, verdict.error, **fields)

    def flush(self) -> None:
        """Sends the acknowledgements that wait, after the tasks that are ready now: the intake may take some into `exchange`."""
        if self._batches:
            asyncio.get_running_loop().call_soon(self._send_batches)

    def _send_batches(self) -> None:
        for queue in list(self._batches):
            self._send_for(queue)

    def _send_for(self, queue: str) -> list[asyncio.Task[list[Job]]]:
        batch, send = self._batches.pop(queue, []), partial(self._only_acknowledge, queue)
        return [self._start(batch[start : start + wire.BATCH_MAX], send) for start in range(0, len(batch), wire.BATCH_MAX)]

    async def acknowledge_now(self, queues: list[str]) -> None:
        """Sends the acknowledgements that wait for these queues, and waits for their answers."""
        if sending := [task for queue in queues for task in self._send_for(queue)]:
            await asyncio.wait(sending)

    async def _only_acknowledge(self, queue: str, receipts: list[wire.Receipt]) -> Exchanged:
        return (await acknowledge(self._caller, wire.AckBatch(queue, receipts)))[0], []

    async def exchange(self, taker: Taker, count: int, consumer: str) -> list[Job]:
        """Sends the acknowledgements that wait for a queue, and takes its next jobs in the same step. Takes none if none wait."""
        if not 0 < len(self._batches.get(taker.name, ())) <= wire.BATCH_MAX:
            return []
        sending = self._start(self._batches.pop(taker.name), lambda receipts: taker.exchange(receipts, count, None, consumer))
        try:
            # The acknowledgements go on if the worker stops taking jobs.
            return await asyncio.shield(sending)
        except asyncio.CancelledError:
            self._caller.spawn(_give_back(sending))
            raise

    def _start(self, batch: Batch, send: Callable[[list[wire.Receipt]], Awaitable[Exchanged]]) -> asyncio.Task[list[Job]]:
        with unguarded():
            sending = asyncio.create_task(_send_batch(batch, send))
        self._sending.add(sending)
        sending.add_done_callback(self._sending.discard)
        return sending

    async def _acknowledge_with_others(self, job: Job) -> None:
        answer: asyncio.Future[TrineError | None] = asyncio.get_running_loop().create_future()
        self._batches.setdefault(job.queue, []).append((job, answer))
        error = await answer
        if isinstance(error, Unexplained):
            return  # The job goes on by itself.
        if error:
            raise error
        job.claim.end()
        job.claim.drop_bookmark()


async def _give_back(sending: asyncio.Task[list[Job]]) -> None:
    await give_back_all(await sending)


async def _send_batch(batch: Batch, send: Callable[[list[wire.Receipt]], Awaitable[Exchanged]]) -> list[Job]:
    try:
        errors, taken = await send([job.claim.receipt for job, _ in batch])
    except TrineError as error:
        # Each job goes on by itself, and gets a refusal of its own.
        errors, taken = dict.fromkeys(range(len(batch)), NotDone(str(error)) if isinstance(error, Refused) else error), []
    for place, (_, answer) in enumerate(batch):
        if not answer.done():
            answer.set_result(errors.get(place))
    return taken


async def _send(job: Job, verdict: Verdict) -> None:
    if verdict.result:
        await job.ack(result=verdict.result[0], keep=verdict.result[1])
    elif verdict.snooze:
        await job.snooze(verdict.snooze.delay, hold=verdict.snooze.hold)
    elif verdict.state is State.DONE:
        await job.ack()
    elif verdict.state is State.REJECTED:
        await job.reject(verdict.reason)
    elif verdict.state is State.UNFINISHED:
        await give_back_all([job])
        job.claim.end("lost" if job.is_lost else "given back")
    else:
        await job.nack(verdict.reason)
