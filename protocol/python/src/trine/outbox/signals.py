"""Delivers the signal of a row.

A signal cannot share a log entry with a fence, so a relay may repeat it. A job ignores a repetition, but by then its unique key may belong
to a later job. So the relay first writes into the row which job it has found, and then signals that job by its id.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from .. import wire
from ..client import Caller
from ..errors import InvalidArgument, NoSuchJob, NotDone, Refused
from ..jobs.state import One
from ..worker.logs import log_event
from .rows import Receiver, Row, Signal
from .table import Table


async def deliver(caller: Caller, table: Table, row: Row, signal: Signal, check_leads: Callable[[], None]) -> None:
    """Raises `NoSuchJob` or `InvalidArgument` if no job will see the signal."""
    if signal.receiver:
        try:
            answer = await _send(caller, signal, signal.receiver)
        except NoSuchJob:
            log_event("the job of a repeated signal has ended", logging.WARNING, queue=row.queue, unique=signal.unique, signal=signal.name)
            return
    else:
        answer = await _send_first(caller, table, row, signal, check_leads)
    if answer.late:
        raise InvalidArgument(f"the wait '{signal.name}' of job {answer.id} had timed out before this signal came")


async def _send_first(caller: Caller, table: Table, row: Row, signal: Signal, check_leads: Callable[[], None]) -> wire.Signalled:
    refused_by = None
    while True:
        queue, shown = await One(caller, row.queue, signal.unique).show()
        receiver = Receiver(queue, shown.id)
        if not shown.id or receiver == refused_by:
            raise NoSuchJob(f"no job of '{row.queue}' has the unique key '{signal.unique}': it has ended, or was not sent before this signal")
        if not await table.set_receiver(row.key, receiver):
            raise NotDone("the row of a signal has changed since it was read")
        try:
            return await _send(caller, signal, receiver)
        except (Refused, NotDone) as refusal:
            check_leads()  # A successor may have delivered the signal to this receiver.
            await table.clear_receiver(row.key)
            if not isinstance(refusal, NoSuchJob):
                raise
            refused_by = receiver  # Another job may just have replaced it.


async def _send(caller: Caller, signal: Signal, receiver: Receiver) -> wire.Signalled:
    return await caller.call(wire.Signal(receiver.queue, {"Id": receiver.id}, signal.name, signal.value))
