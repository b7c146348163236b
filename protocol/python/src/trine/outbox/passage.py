"""The outbox relay's side towards Trine: wins the election, and sends rows so that a later relay can tell which ones are sent.

A relay may die between sending a row and deleting it. A deduplication id would not cover that, since it may expire before a successor
comes.

A row is sent in one log entry with a fence that is named after the row, so a row counts as sent if its fence exists. `history` keeps
track of the fences.

The relay holds a lock in each group, and each send depends on the lock of its group. So once a successor has all locks, nothing that
an earlier relay has sent can arrive any more, and the fences are final.

The names of the locks and fences begin with the table's prefix, if it has one.

A *term* is the time in which one relay leads. To *park* a row is to leave it in the table with an error. See `history` for a *generation*,
and `conflicts` for a *rerun*.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence

from .. import wire
from .._client.levels import needs_upgrade
from .._client.order import unordered
from ..app import Trine
from ..errors import (
    Forbidden,
    InvalidArgument,
    MalformedBody,
    NoSuchJob,
    NotDone,
    QueueFull,
    QueuePartitioned,
    TooLarge,
    TrineError,
    UniqueHeld,
)
from ..jobs.partitions import Partitions
from ..jobs.sending import partition_key
from ..locks import Held, if_token_of
from ..placement import Ring
from . import signals
from .conflicts import Conflict, conflict_of, is_plain
from .history import Generations, new_generation
from .rows import Message, Row, Signal
from .table import ParkedJob, Table

LEASE_S = 5.0
# For so many queues, the number of partitions is remembered.
QUEUES_MAX = 1000


def is_of_row(error: TrineError) -> bool:
    """Whether the cluster would always refuse this row. `TooLarge` with a hint means a full table."""
    if isinstance(error, TooLarge):
        return not error.hint
    return isinstance(error, (InvalidArgument, MalformedBody, NoSuchJob)) and not needs_upgrade(error)


def is_of_queue(error: TrineError) -> bool:
    """Whether the row was certainly not sent, for a reason that concerns only its queue or itself. Any other error ends the term."""
    return isinstance(error, (NotDone, Forbidden, QueuePartitioned, TooLarge, UniqueHeld)) or needs_upgrade(error) or is_of_row(error)


def _tags(ring: Ring, prefix: str) -> Iterator[str]:
    """One tag of each group. Relays find each other's locks and fences by these, so they must never change."""
    for group in range(ring.groups):
        number = 0
        while ring.group("lock", tag := f"{{{prefix}outbox.{group}.{number}}}") != group:
            number += 1
        yield tag


class Passage:
    def __init__(self, t: Trine, groups: int, table: str, prefix: str) -> None:
        self._t = t
        self._caller = t.caller
        self._ring = Ring(groups)
        self._table = table
        self._tags = list(_tags(self._ring, prefix))
        self.history = Generations(t.caller, self._tags, table)
        self._locks: list[Held] = []
        self._partitions: dict[str, Partitions] = {}

    async def win(self) -> None:
        """Waits until this relay leads. The first lock is the election."""
        # A lock whose release has failed is still held under the name of the last term.
        holder = f"{self._caller.name}/{new_generation()}"
        for tag in self._tags:
            self._locks.append(await self._t.lock(tag + self._table, lease=LEASE_S, holder=holder).acquire())

    def check(self) -> None:
        for held in self._locks:
            held.check()

    async def leave(self) -> None:
        await asyncio.gather(*(held.release() for held in self._locks), return_exceptions=True)

    async def signal(self, row: Row, signal: Signal, generation: str, table: Table, parked: Sequence[ParkedJob]) -> None:
        await signals.deliver(self._caller, table, row, signal, parked, self.check)
        await self._mark_sent(row, generation)

    async def drop_duplicate(self, row: Row, job: wire.Submit, generation: str) -> None:
        """Does what `send` does with a duplicate, but never makes a job. Raises `NotDone` for any other row."""
        if await conflict_of(self._partitions_of(row.queue), job) is not Conflict.DUPLICATE:
            raise NotDone("the row waits for an earlier one with its ordering key")
        await self._mark_sent(row, generation)

    async def is_rerun(self, job: wire.Submit) -> bool:
        return not is_plain(job) and await conflict_of(self._partitions_of(job.enqueue.queue), job) is Conflict.RERUN

    async def _mark_sent(self, row: Row, generation: str) -> None:
        group = self._ring.group("queue", row.queue)
        await self._caller.call(self._fence(row, generation, group))
        self.history.note(row.key, generation, group)

    def _fence(self, row: Row, generation: str, group: int) -> wire.Fence:
        return wire.Fence(self.history.fence_of(row.key, generation, group), self._locks[group].token)

    def _partitions_of(self, queue: str) -> Partitions:
        if queue not in self._partitions and len(self._partitions) >= QUEUES_MAX:
            self._partitions.clear()
        return self._partitions.get(queue) or self._partitions.setdefault(queue, Partitions(self._caller, queue))

    async def send(self, row: Row, job: wire.Submit, generation: str) -> None:
        """Stores the job together with its row's fence, on condition that this relay still holds the lock of that group."""
        queue = job.enqueue.queue
        partitions = self._partitions_of(queue)

        async def attempt(count: int) -> None:
            name = partitions.address(partition_key(job), count)
            group = self._ring.group("queue", name)
            enqueue = job.enqueue._replace(queue=name, if_token=if_token_of(self._locks[group]))
            with unordered():  # The relay orders its rows itself.
                await self._caller.call(wire.SendJob(job._replace(enqueue=enqueue), self._fence(row, generation, group)))
            self.history.note(row.key, generation, group)

        try:
            await partitions.follow(attempt)
        except QueueFull:
            # A body that would not even fit into the empty queue has to be parked, or it would wait for ever.
            policy = (await self._caller.call(wire.ShowQueue(queue))).policy
            if policy and 0 < policy.bytes_max < len(job.enqueue.body):
                raise TooLarge(f"the body has {len(job.enqueue.body)} bytes, and the whole queue holds {policy.bytes_max}") from None
            raise


def waves(jobs: Sequence[tuple[Row, Message]], keys_of: Callable[[Message], list[tuple[str, str]]]) -> list[list[tuple[Row, Message]]]:
    """Rows that may be sent together. A retry can reorder those, so a row comes in a later wave than the last one with any of its keys."""
    found: list[list[tuple[Row, Message]]] = []
    # By key, the first wave that its next row may join.
    after: dict[tuple[str, str], int] = {}
    for row, job in jobs:
        keys = keys_of(job)
        number = max((after.get(key, 0) for key in keys), default=0)
        after.update(dict.fromkeys(keys, number + 1))
        if number == len(found):
            found.append([])
        found[number].append((row, job))
    return found


def keys_of(job: Message) -> list[tuple[str, str]]:
    """The ordering key and the unique key, as far as the message has them. Rows that share either keep their order."""
    if isinstance(job, Signal):
        return [("unique", job.unique)]
    keys = [("key", job.enqueue.options.key if job.enqueue.options else ""), ("unique", job.unique.key if job.unique else "")]
    return [(kind, key) for kind, key in keys if key]
