"""Acknowledges many jobs with one command, and takes the next ones in the same step."""

from __future__ import annotations

from collections.abc import Sequence

from .. import wire
from .._client.client import Caller
from ..errors import TrineError
from .batches import errors_of
from .claim import give_back


async def acknowledge(caller: Caller, batch: wire.AckBatch, then: wire.Dequeue | None = None) -> tuple[dict[int, TrineError], Sequence[wire.Delivery]]:
    """Returns the errors by the index of their receipt, and what `then` has taken in the same step."""

    def late(done: wire.AckedAndDequeued) -> None:
        """The caller was cancelled before this answer came. Its jobs would stay hidden until their visibility timeout."""
        caller.spawn(give_back(caller, batch.queue, done.deliveries))

    if not then:
        return errors_of((await caller.call(batch)).refused), ()
    done = await caller.call(wire.AckAndDequeue(batch, then), 0, late)
    return errors_of(done.acked.refused), done.deliveries
