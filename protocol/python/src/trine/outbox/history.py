"""Remembers in Trine which rows of the outbox are sent, so that no relay sends one twice.

That covers all rows that are not deleted yet, and the newest deleted ones, which a failover of Postgres can bring back. The memory is the
*names* of fences, because a fence can be stored atomically with a job. A *generation* is a few hundred rows that share a random prefix, by
which their fences are removed together.

    TAG TABLE/GENERATION/ID/UUID      the fence of one row, which is stored with its job
    TAG TABLE/sent.NUMBER/DIGESTS     a part of a summary, which replaces those fences once all rows of their generation are deleted

TAG, such as `{outbox.2.0}`, puts a fence into one Raft group. `tags` has one for each group. A *digest* is a short hash of a row's key.

A group has room for only 100,000 fences, hence the summaries. Nothing depends on a clock, so an outage of any length forgets nothing.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import logging
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass, field

from .. import wire
from .._client.client import Caller
from ..errors import Overloaded, TooLarge
from ..worker.logs import log_event
from .rows import RowKey

# So many deleted rows are remembered, in about 3,000 fences that are spread over the groups.
REMEMBERED_ROWS = 100_000
# With 72 bits, a new row is mistaken for a remembered one once in 10^16 rows.
DIGEST_BYTES, DIGEST_LENGTH = 9, 12
# As many as fit into the name of a fence, unless its tag has a long prefix.
DIGESTS_PER_FENCE = 36
# A relay that leads only briefly leaves few rows. They keep their own fences until there are enough to fill those of a summary.
SUMMARY_ROWS_MIN = 256
SUMMARY = "sent."
# Only the name of a summary's fence matters, and every group accepts this token.
ANY_TOKEN = 1


def new_generation() -> str:
    return secrets.token_hex(6)


def _digest(row: RowKey) -> str:
    row_id, uuid = row
    hashed = hashlib.blake2s(f"{row_id}/{uuid}".encode(), digest_size=DIGEST_BYTES)
    return base64.urlsafe_b64encode(hashed.digest()).decode()


@dataclass
class _Generation:
    digests: list[str] = field(default_factory=list)
    groups: set[int] = field(default_factory=set)


class Generations:
    def __init__(self, caller: Caller, tags: Sequence[str], table: str) -> None:
        self._caller = caller
        self._tags = tags
        self._table = table
        self._known: set[str] = set()
        self._generations: defaultdict[str, _Generation] = defaultdict(_Generation)
        self._summaries: defaultdict[int, list[str]] = defaultdict(list)

    def __contains__(self, row: RowKey) -> bool:
        return _digest(row) in self._known

    def fence_of(self, row: RowKey, generation: str, group: int) -> str:
        row_id, uuid = row
        return f"{self._prefix(group, generation)}{row_id}/{uuid}"

    def note(self, row: RowKey, generation: str, group: int) -> None:
        """The row has its fence."""
        digest = _digest(row)
        self._generations[generation].groups.add(group)
        if digest not in self._known:
            self._known.add(digest)
            self._generations[generation].digests.append(digest)

    async def load(self, waiting: AsyncIterator[list[RowKey]]) -> list[RowKey]:
        """Returns the rows to delete: all with a fence of their own, and the `waiting` ones that are in a summary.

        An upgrade or a restore of Postgres gives a table another name, so a fence of any table shows that a row was sent.
        """
        by_digest = {_digest(row): row async for page in waiting for row in page}
        sent: list[RowKey] = []
        own_fences = []
        async for group, name in self._fences():
            match name.split("/"):
                case [table, generation, number, uuid] if number.removeprefix("-").isdecimal():
                    row = (int(number), uuid)
                    sent.append(row)
                    if table == self._table:
                        own_fences.append((row, generation, group))
                case [table, summary, joined] if summary.removeprefix(SUMMARY).isdecimal():
                    digests = [joined[start : start + DIGEST_LENGTH] for start in range(0, len(joined), DIGEST_LENGTH)]
                    sent += [by_digest[digest] for digest in digests if digest in by_digest]
                    if table == self._table:
                        self._summaries[int(summary.removeprefix(SUMMARY))] += digests
                        self._known.update(digests)
        # These come last, because a relay may have died between storing a summary and removing the fences that it replaces.
        for fence in own_fences:
            self.note(*fence)
        # This removes nothing, but shows now whether the permission is missing.
        await self._remove(0, new_generation())
        return sent

    async def compact(self, in_use: Iterable[str]) -> None:
        """Summarizes the generations that are not `in_use`, and drops old summaries. The caller must have deleted their rows already."""
        finished = self._generations.keys() - in_use
        digests = [digest for generation in finished for digest in self._generations[generation].digests]
        if len(digests) < SUMMARY_ROWS_MIN:
            return
        number = max(self._summaries, default=0) + 1
        self._summaries[number] = digests
        refusal = await self._store(number)
        for generation in finished:
            for group in self._generations.pop(generation).groups:
                await self._remove(group, generation)
        await self._drop_old_summaries()
        # If the fences were used up, only those removals could make room.
        if refusal and (refusal := await self._store(number)):
            log_event("no room to remember sent rows for a failover of Postgres", logging.WARNING, error=str(refusal))

    async def _store(self, number: int) -> BaseException | None:
        """Returns the refusal if there is no room for more fences."""
        prefix = self._prefix(*self._group_and_part_of(number))
        digests = self._summaries[number]
        count = min(DIGESTS_PER_FENCE, (wire.NAME_BYTES_MAX - len(prefix.encode())) // DIGEST_LENGTH)
        names = [prefix + "".join(digests[start : start + count]) for start in range(0, len(digests), count)]
        outcomes = await asyncio.gather(*(self._caller.call(wire.Fence(name, ANY_TOKEN)) for name in names), return_exceptions=True)
        errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
        for error in errors:
            if not isinstance(error, (Overloaded, TooLarge)):
                raise error
        return errors[0] if errors else None

    async def _drop_old_summaries(self) -> None:
        newer_rows = sum(map(len, self._summaries.values()))
        for number in sorted(self._summaries):
            newer_rows -= len(self._summaries[number])
            if newer_rows < REMEMBERED_ROWS:
                return
            await self._remove(*self._group_and_part_of(number))
            self._known.difference_update(self._summaries.pop(number))

    def _group_and_part_of(self, summary: int) -> tuple[int, str]:
        return summary % len(self._tags), f"{SUMMARY}{summary}"

    def _prefix(self, group: int, part: str) -> str:
        return f"{self._tags[group]}{self._table}/{part}/"

    async def _remove(self, group: int, part: str) -> None:
        await self._unfence(group, self._prefix(group, part))

    async def _unfence(self, group: int, prefix: str) -> None:
        while (await self._caller.call(wire.UnfencePrefix(group, prefix))).more:
            pass

    async def _fences(self) -> AsyncIterator[tuple[int, str]]:
        """The group of each fence of any relay, and its name without the tag."""
        for group, tag in enumerate(self._tags):
            page = wire.FencePage((), more=True)
            while page.more:
                page = await self._caller.call(wire.ListFences(group, tag, page.fences[-1].resource if page.fences else ""))
                for fence in page.fences:
                    yield group, fence.resource.removeprefix(tag)
