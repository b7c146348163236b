"""Channels with a fixed name, such as those of `runworker`. Their messages wait until any one process receives them.

Each is an undeclared queue, which vanishes with its last message. `members` knows its groups.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

from .. import wire
from .._client.routes import Backoff
from .._leases.hold import ms
from ..app import Trine
from ..errors import NotDone, NotInFlight, StaleReceipt, Unknown
from ..jobs.claim import give_back
from ..listener import POLL_S
from .mailboxes import Mailboxes, log_full
from .members import Members
from .ordered import VISIBILITY_MS
from .together import together

# Keeps a message from overtaking one whose delivery was lost.
ORDERING_KEY = "channel"
# A broadcast sends to this many channels at a time, so that those of a large group do not use up their deadlines in a line.
SENDS_MAX = 64


class NamedChannels:
    def __init__(self, t: Trine, topic: str, mailboxes: Mailboxes) -> None:
        self._t = t
        self._mailboxes = mailboxes
        self._limits = mailboxes.limits
        self._queue_prefix = f"{topic}.channel-"
        self._members = Members(t, topic, self._limits.group_expiry_s)
        self._fetching: dict[str, asyncio.Task[None]] = {}
        self._receivers: Counter[str] = Counter()

    async def send(self, channel: str, body: bytes) -> bool:
        """Returns False if the channel is full. Concurrent sends can exceed the capacity, which only a declared queue would prevent."""
        queue = self._queue_prefix + channel
        if (await self._t.call(wire.ShowQueue(queue))).line.ready >= self._limits.capacity_of(channel):
            return False
        await self._t.queue(queue).send(body, key=ORDERING_KEY, ttl=self._limits.expiry_s)
        return True

    async def wait(self, channel: str) -> None:
        """Returns when the channel's mailbox may have a message."""
        if self._mailboxes.has_messages(channel):
            return
        if channel not in self._fetching:
            self._fetching[channel] = asyncio.create_task(self._fetch(channel))
        self._receivers[channel] += 1
        try:
            # If a cancelled receiver stopped the fetch after its acknowledgement and before the mailbox, the message would be lost.
            await asyncio.shield(self._fetching[channel])
        finally:
            self._receivers -= Counter([channel])

    async def group_add(self, group: str, channel: str) -> None:
        await self._members.add(group, channel)

    async def group_discard(self, group: str, channel: str) -> None:
        await self._members.discard(group, channel)

    async def group_send(self, group: str, body: bytes) -> None:
        channels = await self._members.of(group)
        sent: list[bool] = []
        for start in range(0, len(channels), SENDS_MAX):
            sent += await together(*(self.send(channel, body) for channel in channels[start : start + SENDS_MAX]))
        log_full(group, sent.count(False), len(sent))

    async def flush(self) -> None:
        await self._members.flush()
        for raft_group in range(await self._t.caller.groups()):
            after, more = self._queue_prefix, True
            while more:
                lines, more = await self._t.call(wire.ListQueues(raft_group, after))
                own = [line.queue for line in lines if line.queue.startswith(self._queue_prefix)]
                for queue in own:
                    await self._t.queue(queue).purge()
                if not own or len(own) < len(lines):  # The listing is sorted, and has gone past the prefix.
                    break
                after = own[-1]

    async def close(self) -> None:
        for task in self._fetching.values():
            task.cancel()
        await asyncio.gather(*self._fetching.values(), return_exceptions=True)
        self._fetching.clear()

    async def _fetch(self, channel: str) -> None:
        """Moves one message into the mailbox, unless all receivers leave before it comes."""
        queue = self._queue_prefix + channel
        backoff = Backoff()
        try:
            while self._receivers[channel]:
                try:
                    deliveries = (await self._t.call(wire.Dequeue(queue, VISIBILITY_MS, 1, ms(POLL_S)))).deliveries
                except (NotDone, Unknown):
                    await asyncio.sleep(backoff.next_in_outage())
                    continue
                if not self._receivers[channel]:
                    await give_back(self._t.caller, queue, deliveries)
                elif deliveries and await self._acknowledge(queue, deliveries[0]):
                    self._mailboxes.put(channel, deliveries[0].body)
                    return
        finally:
            del self._fetching[channel]

    async def _acknowledge(self, queue: str, delivery: wire.Delivery) -> bool:
        """Whether the message is certainly removed. If not, this process must not deliver it, because another one may get it too."""
        ack = wire.Ack(queue, {"Receipt": wire.Receipt(delivery.id, delivery.token)})
        with suppress(NotInFlight, StaleReceipt, NotDone, Unknown):
            # Only within one call can the session tell whether an attempt that was cut off has succeeded, so that call gets more time.
            await self._t.caller.call(ack, self._limits.expiry_s)
            return True
        return False
