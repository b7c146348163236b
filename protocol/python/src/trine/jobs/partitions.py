"""Finds out how many partitions a queue has, and which of them gets a message. The Rust crate's `operations` does the same.

A queue with partitions refuses most commands with `QueuePartitioned`, and the hint of that error has their number. So a client needs no
permission to look at the queue. The cluster also refuses a command that relies on an outdated number, and the client then starts over.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar
from weakref import WeakSet

from .. import wire
from .._client.client import Caller
from ..errors import NotColocated, QueuePartitioned, TrineError
from ..placement import hashed, partition

A = TypeVar("A")

# How often an operation starts over with another number of partitions. One change of that number takes two.
RESTARTS_MAX = 4
# No message has this id.
NO_ID = 2**63

PARTITIONED: WeakSet[Partitions] = WeakSet()
"""The objects whose queue has had partitions. `trine.fixture` resets them: a new node would take the name of a partition for another queue.
"""


class Sent(wire.Enqueued):
    """A message that was sent.

    id: Its number.
    duplicate: Whether an earlier message had its `dedup_id` or holds its unique key. Then `id` is that of the earlier one.
    queue: The queue, or the partition of it.
    running: Whether the holder of its unique key is running, and so may have read its data before this `send`.
    replaced: The id of the job that it has replaced; 0 for none.
    subscriptions: After `Topic.publish`, the number of queues that get it; with 0 it is dropped. None after a `send`.
    """

    queue: str
    running: bool = False
    replaced: int = 0
    subscriptions: int | None = None


def sent_to(queue: str, enqueued: wire.Enqueued) -> Sent:
    sent = tuple.__new__(Sent, enqueued)
    sent.queue = queue
    return sent


def partition_names(queue: str, count: int) -> list[str]:
    """The names of so many partitions. There are none for 0 and 1, which mean one queue."""
    return [f"{queue}#{number}" for number in range(count)] if count > 1 else []


def count_of(shown: wire.QueueShown) -> int:
    return max(1, shown.policy.partitions) if shown.policy else 1


def count_in(refusal: QueuePartitioned) -> int | None:
    return int(refusal.hint) if refusal.hint.isdecimal() and 2 <= int(refusal.hint) <= wire.PARTITIONS_MAX else None


async def probe(caller: Caller, request: wire.Peek | wire.Redrive) -> int:
    """The number of partitions, from a request that changes nothing and that a queue with partitions refuses."""
    try:
        await caller.call(request)
    except QueuePartitioned as refusal:
        if count := count_in(refusal):
            return count
        raise
    return 1


class Partitions:
    """The number of partitions that a queue had last."""

    def __init__(self, caller: Caller, queue: str) -> None:
        self.caller, self.queue = caller, queue
        self.count = 1
        # One counter for both directions would starve partitions in a program that alternates between sending and receiving.
        self._send_turn = self._receive_turn = random.randrange(2**32)

    def names(self, count: int) -> list[str]:
        """The queues that have the messages."""
        return partition_names(self.queue, count) or [self.queue]

    def in_turn(self, count: int) -> list[str]:
        """As `names`, but starting with the next partition at each call."""
        self._receive_turn += 1
        names = self.names(count)
        first = self._receive_turn % count
        return names[first:] + names[:first]

    def address(self, key: str | None, count: int) -> str:
        """The queue or partition for a message with this `partition_key`. None takes the partitions in turn, and "" takes the first."""
        if count == 1:
            return self.queue
        if key is None:
            number = self._send_turn = self._send_turn + 1
        else:
            # Partition 0 is in the group of the queue's own name, like the names of a condition or of other steps.
            number = hashed(key) if key else 0
        return f"{self.queue}#{number % count}"

    async def read(self) -> int:
        """Reads the number, with the permission to look at the queue."""
        return self._learn(count_of(await self.caller.call(wire.ShowQueue(self.queue))))

    def _learn(self, count: int) -> int:
        self.count = count
        if count > 1:
            PARTITIONED.add(self)
        return count

    async def refresh(self) -> bool:
        """Reads the number with the permission of a consumer, and returns whether it has changed.

        No refusal tells a consumer of added partitions.
        """
        before = self.count
        with suppress(TrineError):  # The known partitions may still work.
            self._learn(await probe(self.caller, wire.Peek(self.queue, "Dead", NO_ID, 1)))
        return self.count != before

    async def follow(self, attempt: Callable[[int], Awaitable[A]]) -> A:
        """Runs an attempt with the known number, and again while the cluster's refusal yields another number."""
        restarts = 0
        while True:
            used = self.count
            try:
                return await attempt(used)
            except (QueuePartitioned, NotColocated) as refusal:
                count = await self._count_after(refusal, used)
                if count == used or restarts == RESTARTS_MAX:
                    raise
                self._learn(count)
                restarts += 1

    async def _count_after(self, refusal: TrineError, used: int) -> int:
        """The number of partitions to try next, after an attempt with `used` was refused."""
        # If `self.queue` itself names a partition, its refusal of a key has the number of partitions of the whole queue, which does not
        # apply to this name.
        is_ambiguous = used == 1 and partition(self.queue)[0] != self.queue
        if isinstance(refusal, QueuePartitioned) and not is_ambiguous:
            # After the refusal of a partition, the queue itself either accepts the command or tells the number.
            return count_in(refusal) or 1
        # The node compares the groups of a command's names before it asks the queue. A partition may be in the right one.
        with suppress(TrineError):
            return count_of(await self.caller.call(wire.ShowQueue(self.queue)))
        return used
