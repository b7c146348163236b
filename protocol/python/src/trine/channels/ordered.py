"""A listener that keeps the order of its topic through a failover.

If the answer to a long poll is lost, its messages stay in flight until their visibility timeout, and later ones overtake them. An ordering
key would prevent that, but allows only one message for each round trip. So this listener holds messages back while its queue has others in
flight. It has to ask after every poll, because an answer can also be lost between two nodes, without an error for the client.
"""

from __future__ import annotations

from .. import wire
from ..listener import POLL_S, Listener, TopicMessage

# A lost answer delays messages by this time.
VISIBILITY_MS = 3000
# The messages in flight may also expire, which ends no poll.
HELD_POLL_S = 0.5


class OrderedListener(Listener):
    """Its messages have only their bodies."""

    async def _receive(self) -> None:
        # The bodies that are held back, by the id of their message.
        held: dict[int, bytes] = {}
        # The highest id that has gone to the inbox. A repeated delivery up to it is a duplicate.
        newest = 0
        had_gap = False
        while True:
            await self._emptied.wait()
            deliveries = await self._take(VISIBILITY_MS, HELD_POLL_S if held else POLL_S)
            held.update((each.id, each.body) for each in deliveries if each.deliveries == 1 or each.id > newest)
            # Any further message in flight is from a lost answer, and may be older than these.
            has_gap = bool(held) and await self._in_flight() != len(deliveries)
            # The lost messages may have become ready just after this poll, so one more poll follows the end of a gap.
            is_complete, had_gap = not (has_gap or had_gap), has_gap
            if held and is_complete:
                self._inbox.extend(TopicMessage(self._topic, "", body, {}) for _, body in sorted(held.items()))
                newest = max(held)
                held.clear()
                self._emptied.clear()
                self._changed.set()
            if deliveries:
                await self._call_through_outage(wire.AckMany(self.queue, [wire.Receipt(each.id, each.token) for each in deliveries]))

    async def _in_flight(self) -> int:
        return (await self._call_through_outage(wire.ShowQueue(self.queue))).line.in_flight
