"""Takes as many jobs as the worker can start now, over all its queues.

A queue that had jobs at the last look is busy. Busy queues take turns, and each reserves the places that it asks for. The others wait at
the node without a reservation, because a reservation would keep the places from queues that have work. A job that finds no place when it
arrives goes back at once, uncounted, and its queue is busy from then on. A busy queue takes its next jobs in the step that
acknowledges the last ones.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from .. import wire
from ..clock import lease_time
from ..errors import Refused, TrineError
from ..jobs import POLL_S, Job, give_back
from ..routes import Backoff
from .logs import say

if TYPE_CHECKING:
    from .runner import Worker

# The wait of a busy queue. A node takes back the answer to a request that waits, if the consumer has gone meanwhile.
GLANCE_S = 0.001
# The part of its visibility timeout after which a job is not started any more. Later, the supervisor may have given it back.
FRESH = 0.5


class Intake:
    def __init__(self, worker: Worker, consumer: str) -> None:
        self._worker, self._consumer = worker, consumer
        self._busy: set[str] = set()
        self._reserved = 0
        self._turn = asyncio.Lock()
        self.changed = asyncio.Event()
        """Set when there may be more room."""

    async def poll(self, name: str) -> None:
        """Takes the jobs of one queue. Raises the error of a queue that cannot be worked on."""
        worker = self._worker
        queue, backoff = worker._t.queue(name), Backoff()
        while True:
            count = await self._places()
            if len(worker.queues) == 1:
                reserved, wait_s = 0, POLL_S
            elif name in self._busy:
                count = min(count, -(-worker._concurrency // len(self._busy)))
                reserved, wait_s = count, GLANCE_S
            else:
                count, reserved, wait_s = 1, 0, POLL_S
            self._reserved += reserved
            jobs: list[Job] | None
            try:
                jobs = await worker._reporter.exchange(queue, count, self._consumer) if name in self._busy else []
                jobs = jobs or await queue.get_many(count, wait=wait_s, consumer=self._consumer)
            except Refused:
                raise
            except TrineError as error:
                worker.metrics.add("poll_errors_total", queue=name)
                say("cannot take jobs", logging.WARNING, queue=name, error=str(error))
                jobs = None
            finally:
                self._reserved -= reserved
                self.changed.set()
            (self._busy.add if jobs else self._busy.discard)(name)
            if jobs is None:
                await asyncio.sleep(backoff.next())
            elif jobs:
                backoff = Backoff()
                self._start(jobs)

    async def _places(self) -> int:
        async with self._turn:
            while (free := self._worker._room - self._reserved) <= 0:
                self.changed.clear()
                await self.changed.wait()
        return min(free, wire.BATCH_MAX)

    def _start(self, jobs: list[Job]) -> None:
        is_fresh = lease_time() - jobs[0]._taken < FRESH * jobs[0]._visibility_ms / 1000
        count = max(0, self._worker._room - self._reserved) if is_fresh else 0
        self._worker._start(jobs[:count])
        for queue in {job.queue for job in jobs[count:]}:
            caller = self._worker._t._caller
            caller.spawn(give_back(caller, queue, [job._delivery for job in jobs[count:] if job.queue == queue]))
