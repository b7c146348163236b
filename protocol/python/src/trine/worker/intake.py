"""Takes as many jobs as the worker can start now, over all its queues.

A queue that may have jobs is busy. It asks only for the places that it was dealt, in the step that acknowledges its last jobs. The busy
queues share the places by their weights: a free place goes to one below its share, and among equals to the one whose turn it is.

Any other queue waits at the node for one job of each partition. That needs no place, which queues with work would lack. A job that arrives
is kept for the next place of its queue, and goes back uncounted if that does not come soon. A queue with a rate cannot make up for such a
delay, so it keeps one place while it waits for its next job. If it has to take turns, its turn is a time and not a job: it may start jobs
for as long as the turn before has taken. So it runs all that the rate allows, and waits at the node again, before a long job gets the place.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Mapping
from contextlib import suppress

from .. import wire
from ..clock import lease_time
from ..errors import Refused, TrineError
from ..jobs import POLL_S, Job
from ..jobs.job import give_back_all
from ..jobs.partitions import Partitions
from ..jobs.queue import ROUND_S, Taker
from ..routes import Backoff
from ..within import within
from .logs import say
from .pool import Pool

# The wait of a busy queue. A node takes back the answer to a request that waits, if the consumer has gone meanwhile.
GLANCE_S = 0.001
# The part of its visibility timeout after which a job is not started any more. Later, the supervisor may have given it back.
FRESH = 0.5
# A job waits this long for a place. Another worker may have one.
KEEP_S = 2.0
# A queue with a rate keeps a place this long after a job.
PATIENCE_S = 3.0
# The longest turn of a queue with a rate.
TURN_S = 1.0


class Source:
    """One queue of the worker."""

    def __init__(self, partitions: Partitions, weight: int) -> None:
        self.name, self.partitions, self.taker, self.weight = partitions.queue, partitions, Taker(partitions), weight
        self.is_busy = True
        # The places that it was dealt, and those of them for which a request is under way.
        self.places = self.asked = 0
        # Grows with each job by the inverse of the weight. The lowest comes first.
        self.turn = 0.0
        self.kept: list[Job] = []
        self.has_had_job = self.may_have_rate = False
        self.patience_s = PATIENCE_S
        self.listeners: dict[str, asyncio.Task[None]] = {}
        self.backoff = Backoff()
        self.wake = asyncio.Event()


class Intake:
    def __init__(self, pool: Pool, weights: Mapping[str, int]) -> None:
        self._pool = pool
        # Equal turns go by this order, in which a queue that has started a job comes last.
        self._sources = [Source(Partitions(pool.t.caller, name), weight) for name, weight in weights.items()]
        # The turn of the latest job. A queue that is behind it has saved nothing up.
        self._turn = 0.0
        # When the last queue in that order began its turn, and until when it keeps it.
        self._turn_began = self._turn_ends = lease_time()
        # A job must not inherit the context variables of the one whose end has freed its place.
        context = contextvars.copy_context()
        pool.on_free_place = lambda: context.run(self._deal)

    def start(self) -> list[asyncio.Task[None]]:
        """Starts a task for each queue. It raises the error of a queue that cannot be worked on."""
        self._deal()
        return [asyncio.create_task(self._poll(source)) for source in self._sources]

    # Dealing the places.

    @property
    def _undealt(self) -> int:
        return self._pool.free_places - sum(source.places for source in self._sources)

    def _deal(self) -> None:
        pool = self._pool
        busy = [source for source in self._sources if source.is_busy]
        weights = sum(source.weight for source in busy)

        def lack(source: Source) -> float:
            return pool.concurrency * source.weight / weights - pool.running_of[source.name] - source.places

        def rank(source: Source) -> tuple[bool, bool, bool, float]:
            keeps_turn = source is self._sources[-1] and lease_time() < self._turn_ends
            return lack(source) < 1, lack(source) <= 0, not keeps_turn, max(source.turn, self._turn) + source.places / source.weight

        while busy and (undealt := self._undealt) > 0:
            first = min(busy, key=rank)
            first.places += max(1, min(int(lack(first)), undealt))
        for source in busy:
            self._start(source)
            if source.places:
                source.wake.set()

    def _start(self, source: Source) -> None:
        count = min(source.places - source.asked, self._pool.free_places)
        if not source.kept or count <= 0:
            return
        now = lease_time()
        self._give_back(source, [job for job in source.kept if now >= _fresh_until(job)])
        jobs, source.kept = source.kept[:count], source.kept[count:]
        if not jobs:
            return
        source.places -= len(jobs)
        source.patience_s = PATIENCE_S
        self._turn = max(source.turn, self._turn)
        source.turn = self._turn + len(jobs) / source.weight
        if source is not (last := self._sources[-1]):
            turn_s = min((now - self._turn_began) * source.weight / last.weight, TURN_S) if source.may_have_rate else 0
            self._turn_began, self._turn_ends = now, now + turn_s
        self._sources.remove(source)
        self._sources.append(source)
        self._pool.start(jobs, source.name)

    def _receive(self, source: Source, jobs: list[Job]) -> None:
        """Starts the jobs that have a place, and keeps the others."""
        source.kept += jobs
        source.has_had_job = source.has_had_job or bool(jobs)
        source.is_busy = True
        self._deal()
        source.wake.set()
        if jobs and source.kept:
            keep_s = min(KEEP_S, _fresh_until(jobs[0]) - lease_time())
            asyncio.get_running_loop().call_later(keep_s, self._give_back, source, jobs)

    def _give_back(self, source: Source, jobs: list[Job]) -> None:
        if jobs := [job for job in jobs if job in source.kept]:
            source.kept = [job for job in source.kept if job not in jobs]
            # Below feature level 4 this costs the queue an interval of its rate. In the end, its place outlasts that.
            source.patience_s *= 2
            source.wake.set()
            self._pool.t.caller.spawn(give_back_all(jobs))

    # Asking the cluster.

    async def _poll(self, source: Source) -> None:
        try:
            while True:
                while source.kept or not (count := min(source.places, self._pool.free_places, wire.BATCH_MAX)):
                    source.wake.clear()
                    await source.wake.wait()
                try:
                    if (jobs := await self._take(source, count)) or source.kept:
                        self._receive(source, jobs)
                        continue
                    keeps_place = source.has_had_job and source.may_have_rate
                except Refused:
                    raise
                except TrineError as error:
                    self._note(source, error)
                    keeps_place = False
                await self._wait(source, keeps_place)
        finally:
            source.is_busy = False
            for listener in source.listeners.values():
                listener.cancel()
            await asyncio.gather(*source.listeners.values(), return_exceptions=True)
            self._give_back(source, source.kept)

    async def _take(self, source: Source, count: int) -> list[Job]:
        pool, source.asked = self._pool, count
        # A wait at all partitions at once may take more jobs than it has asked for.
        wait_s = GLANCE_S if source.partitions.count == 1 else 0
        try:
            source.may_have_rate = await source.taker.may_have_rate()
            if source.may_have_rate and source.partitions.count > 1:
                # The next job of a key is not ready before that, and the queue would lose its turn.
                await pool.reporter.acknowledge_now(source.partitions.names(source.partitions.count))
            return await pool.reporter.exchange(source.taker, count, pool.consumer) or await source.taker.get_many(count, wait_s, None, pool.consumer)
        finally:
            source.asked = 0

    async def _wait(self, source: Source, keeps_place: bool) -> None:
        """Returns once the queue is busy again."""
        if source.kept:
            self._deal()
            return
        idle_places = sum(other.places for other in self._sources if not other.is_busy)
        source.places = min(source.places, int(keeps_place and idle_places < self._pool.concurrency // 2))
        source.is_busy = source.has_had_job = False
        until = lease_time() + source.patience_s
        while not source.is_busy:
            if (left_s := until - lease_time()) <= 0:
                source.places = 0
            self._deal()
            for name in source.partitions.names(source.partitions.count):
                if name not in source.listeners or source.listeners[name].done():
                    source.listeners[name] = asyncio.create_task(self._listen(source, name))
            source.wake.clear()
            with suppress(asyncio.TimeoutError):
                await within(source.wake.wait(), min(left_s, ROUND_S) if source.places else ROUND_S)
            if not source.is_busy:
                await source.taker.refresh()

    async def _listen(self, source: Source, name: str) -> None:
        """Waits for one job of a queue or partition. A worker without a free place does not ask again before the queue has its turn."""
        jobs: list[Job] = []
        while name in source.partitions.names(source.partitions.count):
            try:
                jobs = await source.taker.take(name, 1, POLL_S, await source.taker.own_visibility_ms(), self._pool.consumer)
            except Refused:
                # The queue's own request follows a change of partitions, and raises any other refusal.
                await asyncio.sleep(source.backoff.next())
                break
            except TrineError as error:
                self._note(source, error)
                await asyncio.sleep(source.backoff.next())
                continue
            source.backoff = Backoff()
            if jobs or source.is_busy or not (source.places or self._undealt > 0):
                break
        self._receive(source, jobs)

    def _note(self, source: Source, error: TrineError) -> None:
        self._pool.metrics.add("poll_errors_total", queue=source.name)
        say("cannot take jobs", logging.WARNING, queue=source.name, error=str(error))


def _fresh_until(job: Job) -> float:
    return job.claim.taken + FRESH * job.claim.visibility_ms / 1000
