"""The supervisor's list of retired processes: those that take no new jobs, for example after `--max-jobs`, and finish the ones they have.

Their jobs keep their slots, so a process and its predecessors together never run more than `concurrency` jobs. No job is interrupted to
make room: while all slots are taken, the successor waits. A predecessor without a job counts as one slot, so the slots also bound the
number of processes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine

from .child import Child
from .deaths import Death


class Retired:
    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self.children: set[Child] = set()
        # For each of them, the task that waits for its end and reports on its jobs.
        self._tasks: set[asyncio.Task[None]] = set()
        # The latest process that was started to take jobs.
        self.successor: Child | None = None

    @property
    def busy_slots(self) -> int:
        return sum(max(child.busy_slots + child.waiting_suspects, 1) for child in self.children)

    def send_to_successor(self, deaths: list[Death]) -> bool:
        """Returns False if there is none that would call their hooks."""
        if self.successor is None or self.successor.is_ending:
            return False
        self.successor.send_deaths(deaths)
        return True

    def spawn(self, seeing_out: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(seeing_out)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def wait(self) -> None:
        """Returns when all have ended, including those that start meanwhile."""
        while pending := [task for task in self._tasks if not task.done()]:
            await asyncio.gather(*pending)

    def leaves_a_slot(self, child: Child) -> bool:
        """Whether the successor of a process would have a slot."""
        return self.busy_slots + child.busy_slots < self._concurrency
