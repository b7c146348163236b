"""Decides which of a worker's queues gets its room for messages, as Redis's transport does by the order of the keys in a `BRPOP`.

Each queue has a *rank*, and the lower one goes first. With Redis's priorities, the priority of its next message counts before all else. Then
comes its place in `queue_order_strategy`. Queues of equal rank take turns.

A queue tells a priority only by delivering a message. So its rank is that of the last one, or of the most urgent one that the worker has
given back since. A queue that has to wait takes a message now and then to see whether it still has to.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

from .._runtime.within import within
from .broker import REDIS_PRIORITY_MAX

Rank = tuple[int, int, str]

# How soon an urgent message is noticed in a queue that waits because of its priority.
LOOK_AGAIN_S = 0.5


@dataclass(eq=False)
class Source:
    """A queue from which the worker takes messages."""

    best_rank: Rank
    rank: Rank
    has_backlog: bool = True
    """False once the queue has had nothing to deliver."""
    give_backs: list[asyncio.Task[None]] = field(default_factory=list)
    """Those that began after the last `await_give_backs`. A receive that overlaps one may skip its messages."""

    async def await_give_backs(self, timeout_s: float) -> None:
        """The timeout lets the other partitions of a queue go on while one is away."""
        while self.give_backs:
            begun, self.give_backs = self.give_backs, []
            await asyncio.wait(begun, timeout=timeout_s)


class Turns:
    """Belongs to the client's thread."""

    def __init__(self, strategy: str, *, by_priority: bool) -> None:
        self._strategy, self._by_priority = strategy, by_priority
        self._sources: list[Source] = []
        self._added = 0
        self._changed = asyncio.Event()
        self.turn = asyncio.Lock()
        """If queues with a backlog raced for the room, the one with the nearest leader would always win."""

    @property
    def has_one_source(self) -> bool:
        return len(self._sources) == 1

    def add(self, queue: str) -> Source:
        self._added += 1
        rank = (0, self._added if self._strategy == "priority" else 0, queue if self._strategy == "sorted" else "")
        self._sources.append(Source(rank, rank))
        return self._sources[-1]

    def remove(self, source: Source) -> None:
        self._sources.remove(source)
        self._changed.set()

    def rank_of(self, source: Source, priority: int) -> Rank:
        """The rank of a message with this priority of Trine."""
        _, place, name = source.best_rank
        return (max(REDIS_PRIORITY_MAX - priority, 0) if self._by_priority else 0, place, name)

    def note(self, source: Source, rank: Rank, *, has_backlog: bool) -> None:
        if (rank, has_backlog) != (source.rank, source.has_backlog):
            source.rank, source.has_backlog = rank, has_backlog
            self._changed.set()

    def note_give_back(self, source: Source, priority: int, request: asyncio.Task[None]) -> None:
        """priority: The highest among the messages that `request` returns to the queue."""
        rank = self.rank_of(source, priority)
        self.note(source, min(rank, source.rank) if source.has_backlog else rank, has_backlog=True)
        source.give_backs.append(request)

    def is_outranked(self, source: Source, rank: Rank) -> bool:
        """Whether another queue has messages that go before one of this rank."""
        return any(other.has_backlog and other.rank < rank for other in self._sources if other is not source)

    async def await_chance(self, source: Source) -> None:
        """Waits until the queue's next message may be the one to run."""
        with suppress(asyncio.TimeoutError):
            await within(self._await_rank(source, source.rank), LOOK_AGAIN_S)
        await self._await_rank(source, source.best_rank)

    async def _await_rank(self, source: Source, rank: Rank) -> None:
        while self.is_outranked(source, rank):
            self._changed.clear()
            await self._changed.wait()
