"""Delivers a signal from the outbox to the job that holds a unique key, and to no later job with that key.

A signal cannot share a log entry with a fence, so a relay may repeat it. A job ignores a repetition, but by then its unique key may belong
to a later job. So the relay first writes into the row which job it has found, and then signals that job by its id.

If that job has ended by the time of a repetition, the relay logs a warning and deletes the row.

At a full queue, the row of the signal's own job passes the waiting rows too, if the queue accepts it. Only a duplicate passes a row with
the same ordering key. A row that would become the rerun of a job with steps waits.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from .. import wire
from .._client.client import Caller
from ..errors import Forbidden, NoSuchJob, NotDone, Refused
from ..jobs.state import UNFINISHED, One
from ..worker.logs import log_event
from .conflicts import is_taking_steps
from .rows import Receiver, Row, Signal
from .table import ParkedJob, Table


async def deliver(caller: Caller, table: Table, row: Row, signal: Signal, parked: Sequence[ParkedJob], check_leads: Callable[[], None]) -> None:
    """Raises `NoSuchJob` or `InvalidArgument` if no job will see the signal."""
    if signal.receiver:
        try:
            answer = await _send(caller, signal, signal.receiver)
        except NoSuchJob:
            log_event("the job of a repeated signal has ended", logging.WARNING, queue=row.queue, unique=signal.unique, signal=signal.name)
            return
    else:
        answer = await _send_first(caller, table, row, signal, parked, check_leads)
    signal.check_in_time(answer)


async def _send_first(
    caller: Caller, table: Table, row: Row, signal: Signal, parked: Sequence[ParkedJob], check_leads: Callable[[], None]
) -> wire.Signalled:
    """Looks up the job, notes it in the row, and signals it. `parked` has the refused rows of jobs, for which the signal may be meant."""
    refused_by = None
    while True:
        try:
            queue, shown = await One(caller, row.queue, signal.unique).show()
        except Forbidden as refusal:  # It names `queue:take`, which `show` tries last.
            raise Forbidden(f"the relay may not look up the job of a signal: grant it queue:send,look '{row.queue}'") from refusal
        if signal.passes_rerun and not is_taking_steps(shown):
            raise NotDone("the holder of the unique key has just ended, so the signal waits for the rerun")
        for job in parked:
            is_duplicate = job.is_plain and shown.state in UNFINISHED
            if job.unique == signal.unique and job.id < row.id and not is_duplicate:
                raise NoSuchJob(f"the job of this signal is row {job.id}, which is parked: fix that row, and retry both")
        receiver = Receiver(queue, shown.id)
        if not shown.id or receiver == refused_by:
            raise signal.without_job(row.queue)
        if not await table.set_receiver(row.key, receiver):
            raise NotDone("the row of a signal has changed since it was read")
        try:
            return await _send(caller, signal, receiver)
        except (Refused, NotDone) as refusal:
            # This relay may have lost its lead, and a successor may have delivered the signal to this receiver. Clearing the receiver would
            # then let a repetition reach a later job.
            check_leads()
            await table.clear_receiver(row.key)
            if not isinstance(refusal, NoSuchJob):
                raise
            refused_by = receiver  # Another job may just have replaced it.


async def _send(caller: Caller, signal: Signal, receiver: Receiver) -> wire.Signalled:
    return await caller.call(wire.Signal(receiver.queue, {"Id": receiver.id}, signal.name, signal.value))
