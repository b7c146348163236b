"""A listener that keeps the order of its topic through a failover.

If the answer to a long poll is lost, its messages stay in flight until their visibility timeout, and later ones could overtake them. So all
messages of the layer have the same ordering key, and this listener takes all ready messages of that key at once. The queue holds later ones
back until those are acknowledged.
"""

from __future__ import annotations

from .. import wire
from .._leases.hold import ms
from ..listener import POLL_S, Listener, TopicMessage

ORDERING_KEY = "channel"
# A lost answer delays messages by this time.
VISIBILITY_MS = 3000


class OrderedListener(Listener):
    """Its messages have only their bodies."""

    async def _receive(self) -> None:
        poll = wire.Receive(wire.Dequeue(self.queue, VISIBILITY_MS, wire.BATCH_MAX, ms(POLL_S)), runs=True)
        # The highest id that has gone to the inbox. A repeated delivery up to it is a duplicate.
        newest = 0
        while True:
            await self._emptied.wait()
            deliveries = (await self._call_through_outage(poll, POLL_S)).deliveries
            if bodies := {each.id: each.body for each in deliveries if each.deliveries == 1 or each.id > newest}:
                self._inbox.extend(TopicMessage(self._topic, "", body, {}) for _, body in sorted(bodies.items()))
                newest = max(newest, *bodies)
                self._emptied.clear()
                self._changed.set()
            if deliveries:
                await self._call_through_outage(wire.AckMany(self.queue, [wire.Receipt(each.id, each.token) for each in deliveries]))
