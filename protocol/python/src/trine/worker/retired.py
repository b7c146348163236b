"""The predecessors of a process that still finish their jobs.

Their jobs keep their slots, so a process and its predecessors together never run more than `concurrency` jobs. No job is interrupted to
make room: while all slots are taken, or there are too many predecessors, the successor waits.
"""

from __future__ import annotations

import asyncio

from .child import Child

# Each has the whole program in its memory. With the default concurrency, the slots run out first.
PROCESSES_MAX = 8


class Retired:
    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self.children: set[Child] = set()
        # For each of them, the task that waits for its end and reports on its jobs.
        self.tasks: set[asyncio.Task[None]] = set()
        # The latest process that was started to take jobs.
        self.successor: Child | None = None

    @property
    def busy_slots(self) -> int:
        return sum(child.busy_slots for child in self.children)

    @property
    def is_full(self) -> bool:
        return len(self.children) >= PROCESSES_MAX

    def leaves_a_slot(self, child: Child) -> bool:
        """Whether the successor of a process would have a slot."""
        return self.busy_slots + child.busy_slots < self._concurrency
