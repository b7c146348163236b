"""Takes as many jobs as the worker can start now, over all its queues.

A queue that had jobs at the last look is busy. Busy queues take turns, and each reserves the places that it asks for. The others wait at
the node without a reservation, because a reservation would keep the places from queues that have work. A job that finds no place when it
arrives goes back at once, uncounted, and its queue is busy from then on. A busy queue takes its next jobs in the step that
acknowledges the last ones.
"""

from __future__ import annotations

import asyncio
import logging

from .. import wire
from ..clock import lease_time
from ..errors import Refused, TrineError
from ..jobs import POLL_S, Job
from ..jobs.job import give_back_all
from ..jobs.partitions import Partitions
from ..jobs.queue import Taker
from ..routes import Backoff
from .logs import say
from .pool import Pool

# The wait of a busy queue. A node takes back the answer to a request that waits, if the consumer has gone meanwhile.
GLANCE_S = 0.001
# The part of its visibility timeout after which a job is not started any more. Later, the supervisor may have given it back.
FRESH = 0.5


class Intake:
    def __init__(self, pool: Pool, queues: int) -> None:
        self._pool, self._queues = pool, queues
        self._busy: set[str] = set()
        self._reserved = 0
        self._turn = asyncio.Lock()

    async def poll(self, name: str) -> None:
        """Takes the jobs of one queue. Raises the error of a queue that cannot be worked on."""
        pool = self._pool
        taker, backoff = Taker(Partitions(pool.t.caller, name)), Backoff()
        while True:
            count = await self._places()
            if self._queues == 1:
                reserved, wait_s = 0, POLL_S
            elif name in self._busy:
                count = min(count, -(-pool.concurrency // len(self._busy)))
                reserved, wait_s = count, GLANCE_S
            else:
                count, reserved, wait_s = 1, 0, POLL_S
            self._reserved += reserved
            jobs: list[Job] | None
            try:
                jobs = await pool.reporter.exchange(taker, count, pool.consumer) if name in self._busy else []
                jobs = jobs or await taker.get_many(count, wait_s, None, pool.consumer)
            except Refused:
                raise
            except TrineError as error:
                pool.metrics.add("poll_errors_total", queue=name)
                say("cannot take jobs", logging.WARNING, queue=name, error=str(error))
                jobs = None
            finally:
                self._reserved -= reserved
                self._pool.changed.set()
            (self._busy.add if jobs else self._busy.discard)(name)
            if jobs is None:
                await asyncio.sleep(backoff.next())
            elif jobs:
                backoff = Backoff()
                self._start(jobs)

    async def _places(self) -> int:
        async with self._turn:
            while (free := self._pool.free_places - self._reserved) <= 0:
                self._pool.changed.clear()
                await self._pool.changed.wait()
        return min(free, wire.BATCH_MAX)

    def _start(self, jobs: list[Job]) -> None:
        is_fresh = lease_time() - jobs[0].claim.taken < FRESH * jobs[0].claim.visibility_ms / 1000
        count = max(0, self._pool.free_places - self._reserved) if is_fresh else 0
        self._pool.start(jobs[:count])
        if jobs[count:]:
            self._pool.t.caller.spawn(give_back_all(jobs[count:]))
