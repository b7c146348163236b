"""Sends rows so that a later relay can tell which ones are sent, however late it comes. A deduplication id would expire.

The relay holds a lock in each group, and each send depends on the lock of its group. So once a successor has all locks, nothing that
an earlier relay has sent can arrive any more, and the cluster's state is final:

| row | is sent | and counts as sent if |
| --- | --- | --- |
| plain | in one log entry with a fence that is named after the row | that fence exists |
| unique, which such an entry cannot carry | first as a placeholder, whose id goes into the row; then the job replaces that | the row's placeholder is gone |

A placeholder is the job with a date that never comes. Fences are removed by generation, and only after their rows.
A unique row that can have no placeholder rests on deduplication.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from .. import wire
from ..app import Trine
from ..errors import Forbidden, InvalidArgument, MalformedBody, NotDone, QueueFull, QueuePartitioned, TooLarge, TrineError
from ..jobs.offers import is_too_old
from ..jobs.partitions import Partitions
from ..jobs.sending import partition_key
from ..locks import Held, if_token_of
from ..placement import Ring
from .rows import AGAIN, Row

A = TypeVar("A")

LEASE_S = 5.0
# 1 January 2500, and a wait that only such a date explains.
NEVER_MS, AGES_MS = 16_725_225_600_000, 300 * 365 * 86_400_000
# For so many queues, the number of partitions is remembered.
QUEUES_MAX = 1000


def is_of_row(error: TrineError) -> bool:
    """Whether the cluster would always refuse this row. `TooLarge` with a hint means a full table."""
    return (isinstance(error, (InvalidArgument, MalformedBody)) and not is_too_old(error)) or (isinstance(error, TooLarge) and not error.hint)


def is_of_queue(error: TrineError) -> bool:
    """Whether the row was not sent, and may be later."""
    return isinstance(error, (NotDone, Forbidden, QueuePartitioned, TooLarge)) or is_too_old(error) or is_of_row(error)


def _tags(ring: Ring) -> Iterator[str]:
    """One tag of each group. Relays find each other's locks and fences by these, so they must never change."""
    for group in range(ring.groups):
        number = 0
        while ring.group("lock", tag := f"{{outbox.{group}.{number}}}") != group:
            number += 1
        yield tag


def new_generation() -> str:
    return secrets.token_hex(6)


class Passage:
    def __init__(self, t: Trine, groups: int, table: str) -> None:
        self._t, self._caller, self._ring, self._table = t, t.caller, Ring(groups), table
        self._tags = list(_tags(self._ring))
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

    async def left_over(self) -> tuple[list[tuple[int, str]], set[str]]:
        """The ids and UUIDs of rows that are sent, and this table's generations. An upgrade or a restore renames a table, so all rows count."""
        rows, generations = [], set()
        for group, tag in enumerate(self._tags):
            page = wire.FencePage((), True)
            while page.more:
                page = await self._caller.call(wire.ListFences(group, tag, page.fences[-1].resource if page.fences else ""))
                for fence in page.fences:
                    with suppress(ValueError):  # It is no relay's.
                        table, generation, row, uuid = fence.resource.removeprefix(tag).split("/")
                        rows.append((int(row), uuid))
                        generations.update([generation] if table == self._table else [])
        return rows, generations

    async def forget(self, generation: str) -> None:
        """Removes the fences of rows that are deleted."""
        for group, tag in enumerate(self._tags):
            while (await self._caller.call(wire.UnfencePrefix(group, f"{tag}{self._table}/{generation}/"))).more:
                pass

    async def send(self, row: Row, job: wire.Submit, generation: str) -> None:
        """Sends a row without a unique key."""

        async def transact(group: int, job: wire.Submit) -> None:
            fence = wire.Fence(f"{self._tags[group]}{self._table}/{generation}/{row.id}/{row.uuid}", self._locks[group].token)
            await self._caller.call(wire.Transact(enqueue=job.enqueue, headers=job.headers, fence=fence))

        await self._at_partition(job, transact)

    async def place(self, row: Row, job: wire.Submit) -> int:
        """The first step of a unique row. Returns the id of its placeholder, or 0 if nothing is left to do."""
        return await self._at_partition(job, partial(self._place, row))

    async def _place(self, row: Row, _group: int, job: wire.Submit) -> int:
        assert job.unique
        queue = job.enqueue.queue
        if row.placeholder is not None:
            return await self._placeholder(queue, {"Id": row.placeholder})
        # A placeholder that is in no row yet is taken over, and not replaced: a relay that wakes up late may still note its id.
        if job.unique.replace and (found := await self._placeholder(queue, {"Unique": job.unique.key})):
            return found
        # Replacing the placeholder of `again` would also replace a holder that waits for its next attempt.
        if AGAIN.name not in dict(job.headers):
            with suppress(InvalidArgument):  # A queue with an age limit refuses the date.
                placed = await self._caller.call(_with_options(job, at_ms=NEVER_MS, ttl_ms=0))
                return await self._placeholder(queue, {"Id": placed.id}) if placed.duplicate else placed.id
        await self._caller.call(_with_options(job, dedup_id=(job.enqueue.options and job.enqueue.options.dedup_id) or row.uuid))
        return 0

    async def _placeholder(self, queue: str, which: wire.WhichJob) -> int:
        """The id of this job if it is a placeholder, and else 0."""
        job = await self._caller.call(wire.ShowJob(queue, which))
        return job.id if job.state == "Delayed" and job.message and AGES_MS < job.message.due_in_ms <= NEVER_MS else 0

    async def release(self, job: wire.Submit) -> None:
        """The second step, once the row has the id of its placeholder."""
        assert job.unique
        unique = job.unique if job.unique.replace else job.unique._replace(replace=True, latest_ms=wire.TTL_MS_MAX)
        # The placeholder has used up the deduplication id.
        await self._at_partition(_with_options(job._replace(unique=unique), dedup_id=""), self._release)

    async def _release(self, _group: int, job: wire.Submit) -> None:
        assert job.unique
        sent = await self._caller.call(job)
        # Nothing replaces a placeholder that has got a signal, so it becomes the job itself.
        if sent.duplicate and await self._placeholder(job.enqueue.queue, {"Id": sent.id}):
            await self._caller.call(wire.RunJob(job.enqueue.queue, {"Unique": job.unique.key}))

    async def _at_partition(self, job: wire.Submit, call: Callable[[int, wire.Submit], Awaitable[A]]) -> A:
        """Calls with the group, and with the job for its partition and under the lock there."""
        queue = job.enqueue.queue
        if queue not in self._partitions and len(self._partitions) >= QUEUES_MAX:
            self._partitions.clear()
        partitions = self._partitions.get(queue) or self._partitions.setdefault(queue, Partitions(self._caller, queue))

        async def attempt(count: int) -> A:
            name = partitions.address(partition_key(job), count)
            group = self._ring.group("queue", name)
            return await call(group, job._replace(enqueue=job.enqueue._replace(queue=name, if_token=if_token_of(self._locks[group]))))

        try:
            return await partitions.follow(attempt)
        except QueueFull:
            policy = (await self._caller.call(wire.ShowQueue(queue))).policy
            if policy and 0 < policy.bytes_max < len(job.enqueue.body):
                raise TooLarge(f"the body has {len(job.enqueue.body)} bytes, and the whole queue holds {policy.bytes_max}") from None
            raise


def _with_options(job: wire.Submit, **options: int | str) -> wire.Submit:
    changed = wire.EnqueueOptions(**{**(job.enqueue.options or wire.EnqueueOptions())._asdict(), **options})
    return job._replace(enqueue=job.enqueue._replace(options=changed))


def waves(jobs: Sequence[tuple[Row, wire.Submit]]) -> list[list[tuple[Row, wire.Submit]]]:
    """Rows that may be sent together. A retry can reorder those, so a row comes in a later wave than the last one with any of its keys."""
    found: list[list[tuple[Row, wire.Submit]]] = []
    after: dict[tuple[str, str], int] = {}
    for row, job in jobs:
        keys = keys_of(job)
        number = max((after.get(key, 0) for key in keys), default=0)
        after.update(dict.fromkeys(keys, number + 1))
        if number == len(found):
            found.append([])
        found[number].append((row, job))
    return found


def keys_of(job: wire.Submit) -> list[tuple[str, str]]:
    keys = [("key", job.enqueue.options.key if job.enqueue.options else ""), ("unique", job.unique.key if job.unique else "")]
    return [key for key in keys if key[1]]
