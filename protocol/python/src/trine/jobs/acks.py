"""Acknowledges many jobs with one command, and takes the next ones in the same step."""

from __future__ import annotations

from collections.abc import Sequence

from .. import wire
from ..client import Caller
from ..errors import StaleReceipt, TrineError
from .batches import OFFER, errors_of
from .claim import give_back
from .offers import unless_too_old


class Unexplained(StaleReceipt):
    """An older cluster has refused a receipt. Only a single acknowledgement tells whether its job was cancelled."""


async def acknowledge(caller: Caller, batch: wire.AckBatch, then: wire.Dequeue | None = None) -> tuple[dict[int, TrineError], Sequence[wire.Delivery]]:
    """Returns the errors by the index of their receipt, and what `then` has taken in the same step. An older cluster takes nothing."""

    def late(done: wire.AckedAndDequeued) -> None:
        """The caller was cancelled before this answer came. Its jobs would stay hidden until their visibility timeout."""
        caller.spawn(give_back(caller, batch.queue, done.deliveries))

    async def call() -> wire.AckedAndDequeued:
        if then:
            return await caller.call(wire.AckAndDequeue(batch, then), 0, late)
        return wire.AckedAndDequeued(await caller.call(batch), ())

    # An older cluster has only `AckMany`, which cannot stand in for an atomic batch.
    done = await (call() if batch.atomic else unless_too_old(caller, OFFER, call))
    if done is None:
        refused = (await caller.call(wire.AckMany(batch.queue, batch.receipts))).refused
        return {receipt.place: Unexplained("the message is another worker's by now, or gone") for receipt in refused}, ()
    return errors_of(done.acked.refused), done.deliveries
