"""Takes as many jobs as the worker can start now, over all its queues.

The worker has `concurrency` slots, one for each running job. Each of its queues is either busy or idle:

               a request finds no job
    busy ---------------------------------> idle
      ^                                      |
      +--------------------------------------+
                a long poll returns

- A *busy* queue probably has jobs. It is assigned free slots and requests exactly that many jobs, if possible in the request that
  acknowledges its previous ones. Busy queues share the slots by weight: a free slot goes to a queue that is below its share, and among
  those to the one that has started the fewest jobs for its weight.
- An *idle* queue long-polls each of its partitions for one job. It has no slot meanwhile, so that busy queues can use them all. A job may
  therefore arrive while no slot is free. It is then *pending*: it gets the queue's next slot, or goes back to the cluster without using an
  attempt if none is free soon.

A job is *lone* if a long poll brings it while the worker has no other. If the queue's last such job had none behind it, the queue goes back
to its long poll without a request in between, which would again find nothing. A queue with partitions makes that request all the same.

A queue with a rate limit cannot catch up on the time that it spends waiting for a slot, so it has two privileges:

- After a job, it reserves one slot for a while, although it is idle.
- When it competes for slots, its turn is a period and not a single job: it has priority for as long as the previous queue's turn took. So
  it runs all the jobs that its rate allows, and is long-polling again, before a long job of another queue gets the slot.

That period is scaled by the weights, and lasts a second at most. It also ends as soon as the rate limiter has no job for the queue. So
beside long jobs, a turn of quick ones runs at most two for each key: one that arrived while the slot was busy, and one that is due now.

A queue is *paused* while it waits for a *suspect*, which is a job that may have crashed a worker (see `suspects`).
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Mapping
from contextlib import suppress

from .. import wire
from .._client.routes import Backoff
from .._runtime.clock import lease_time
from ..errors import Forbidden, Refused, TrineError
from ..jobs import POLL_S, Job
from ..jobs.job import give_back_all
from ..jobs.partitions import Partitions
from ..jobs.queue import ROUND_S, Taker
from ..placement import partition
from .pool import LINGER_S, Pool
from .suspects import Suspects

# How long the request of a busy queue waits at the node. It is not 0, because only for a request that waits does the node take the jobs
# back if the consumer has disconnected meanwhile.
BUSY_WAIT_S = 0.001
# A pending job is started only within this fraction of its visibility timeout. Later, the supervisor may have given it back.
FRESH_FRACTION = 0.5
# A pending job waits this long for a slot. Then it goes back, because another worker may have one.
SLOT_WAIT_S = 2.0
# A queue with a rate limit reserves a slot for this long after a job.
RESERVE_S = 3.0
# The longest turn of a queue with a rate limit.
TURN_S_MAX = 1.0
# The jobs of a backlog seem lone too if each ends before the next one arrives. So after this many, the queue is asked for more all the same.
LONE_JOBS_MAX = 256


class Source:
    """The state of one of the worker's queues."""

    def __init__(self, partitions: Partitions, weight: int, suspects: Suspects) -> None:
        self.name = partitions.queue
        # It differs from the name if the worker serves a single partition.
        self.queue, _ = partition(self.name)
        self.partitions = partitions
        self.taker = Taker(partitions, lambda: suspects.holds_back_from(self.queue))
        self.weight = weight
        self.is_busy = True
        # The slots that are assigned to the queue and have no job yet.
        self.slots = 0
        # How many of those slots are for the request that is in flight.
        self.requested = 0
        # As in weighted fair queueing: each job adds the inverse of the weight, and the queue with the lowest value goes first.
        self.virtual_time = 0.0
        # Jobs that have arrived and wait for a slot.
        self.pending: list[Job] = []
        # How many jobs have arrived since the queue was last idle.
        self.arrived = 0
        # Whether the last long poll has brought a lone job.
        self.has_lone_job = False
        # How many more lone jobs are followed by no request for others.
        self.lone_jobs_left = 0
        # Whether the queue has a rate limit, or the worker could not read its settings to find out.
        self.may_have_rate = False
        # By the name of the partition.
        self.long_polls: dict[str, asyncio.Task[None]] = {}
        self.backoff = Backoff()
        # Set when the queue's task should check its state again.
        self.wake = asyncio.Event()

    def partition_names(self) -> list[str]:
        return self.partitions.names(self.partitions.count)


class Intake:
    """Assigns the free slots of a pool to queues, and fills them with jobs."""

    def __init__(self, pool: Pool, weights: Mapping[str, int]) -> None:
        self._pool = pool
        self._clock = pool.clock
        # The order breaks ties. A queue moves to the end when it starts a job, so the last one is the one whose turn it is.
        self._sources = [Source(Partitions(pool.t.caller, name), weight, pool.suspects) for name, weight in weights.items()]
        # The virtual time of the latest job. No queue counts as further behind, so an idle queue does not save up credit.
        self._virtual_time = 0.0
        # When the current turn began, and until when its queue has priority.
        now = self._clock.now()
        self._turn_began = now
        self._turn_ends = now
        # A job must not inherit the context variables of the one whose end has freed its slot.
        context = contextvars.copy_context()
        pool.on_free_slot = lambda: context.run(self._assign_slots)

    def start(self) -> list[asyncio.Task[None]]:
        """Starts a task for each queue. The task raises an error if the cluster refuses its queue."""
        self._assign_slots()
        return [asyncio.create_task(self._poll_while_permitted(source)) for source in self._sources]

    # Assigning slots.

    @property
    def _turn_holder(self) -> Source:
        """The queue that has started a job last."""
        return self._sources[-1]

    @property
    def _unassigned_slots(self) -> int:
        assigned = sum(source.slots for source in self._sources)
        return self._pool.free_slots - assigned

    def _assign_slots(self) -> None:
        """Distributes the free slots among the busy queues, and starts the pending jobs that get one."""
        pool = self._pool
        busy = [source for source in self._sources if source.is_busy]
        if pool.suspects.paused:
            busy = self._without_paused(busy)
        if not busy:
            return
        total_weight = sum(source.weight for source in busy)

        def shortfall(source: Source) -> float:
            """How many slots the queue is below its share."""
            share = pool.concurrency * source.weight / total_weight
            return share - pool.running_by_queue[source.name] - source.slots

        def rank(source: Source) -> tuple[bool, bool, bool, float]:
            """The lowest rank gets the next slot. False sorts before True."""
            missing = shortfall(source)
            lacks_whole_slot = missing >= 1
            is_below_share = missing > 0
            has_turn = source is self._turn_holder and self._clock.now() < self._turn_ends
            next_virtual_time = max(source.virtual_time, self._virtual_time) + source.slots / source.weight
            return not lacks_whole_slot, not is_below_share, not has_turn, next_virtual_time

        unassigned = self._unassigned_slots
        while unassigned > 0:
            first = min(busy, key=rank)
            whole_slots = min(int(shortfall(first)), unassigned)
            # A queue gets a slot beyond its share rather than leave it unused.
            count = max(1, whole_slots)
            first.slots += count
            unassigned -= count

        for source in busy:
            self._start_pending(source)
            if source.slots:
                source.wake.set()

    def _without_paused(self, sources: list[Source]) -> list[Source]:
        """Takes the slots and the pending jobs from the queues that wait for a suspect, and returns the other queues."""
        paused = [source for source in sources if source.queue in self._pool.suspects.paused]
        for source in paused:
            source.slots = 0
            self._give_back(source, source.pending)
        return [source for source in sources if source not in paused]

    def _start_pending(self, source: Source) -> None:
        """Starts pending jobs in those slots of the queue that are not needed for a request in flight."""
        count = min(source.slots - source.requested, self._pool.free_slots)
        if not source.pending or count <= 0:
            return
        now = lease_time()
        stale = [job for job in source.pending if now >= _fresh_until(job)]
        self._give_back(source, stale)

        jobs = source.pending[:count]
        source.pending = source.pending[count:]
        if not jobs:
            return
        source.slots -= len(jobs)
        self._virtual_time = max(source.virtual_time, self._virtual_time)
        source.virtual_time = self._virtual_time + len(jobs) / source.weight
        self._take_turn(source)
        self._pool.start(jobs, source.name)

    def _take_turn(self, source: Source) -> None:
        """Begins the turn of a queue that starts a job, unless it is its turn already."""
        previous = self._turn_holder
        if source is previous:
            return
        now = self._clock.now()
        turn_s = 0.0
        if source.may_have_rate:
            previous_turn_s = now - self._turn_began
            turn_s = min(previous_turn_s * source.weight / previous.weight, TURN_S_MAX)
        self._turn_began = now
        self._turn_ends = now + turn_s
        self._sources.remove(source)
        self._sources.append(source)

    def _receive(self, source: Source, jobs: list[Job]) -> None:
        """Marks the queue as busy, and starts the jobs that have a slot. The others stay pending for a limited time."""
        source.pending += jobs
        source.arrived += len(jobs)
        source.is_busy = True
        self._assign_slots()
        source.wake.set()
        if jobs and source.pending:
            fresh_s = _fresh_until(jobs[0]) - lease_time()
            wait_s = min(SLOT_WAIT_S, fresh_s)
            self._clock.call_later(wait_s, self._give_back, source, jobs)

    def _give_back(self, source: Source, jobs: list[Job]) -> None:
        """Returns those of the jobs to the cluster that are still pending."""
        unstarted = [job for job in jobs if job in source.pending]
        if not unstarted:
            return
        source.pending = [job for job in source.pending if job not in unstarted]
        source.wake.set()
        self._pool.t.caller.spawn(give_back_all(unstarted))

    # Requesting jobs.

    async def _poll_while_permitted(self, source: Source) -> None:
        """The task of one queue. While the worker may not take its jobs, the other queues get its slots."""
        permissions = self._pool.permissions
        while True:
            if not permissions.may_take(source.name):
                self._withdraw(source)
                await permissions.until_may_take(source.name)
            if not source.is_busy:
                self._receive(source, [])
            try:
                await self._poll(source)
            except Forbidden as error:
                if not permissions.identity:  # No check will tell whether the worker has anything left to do.
                    raise
                self._withdraw(source)
                self._pool.note_poll_error(source.name, error)
                await permissions.pause_after_refusal()

    def _withdraw(self, source: Source) -> None:
        source.is_busy, source.slots = False, 0
        self._assign_slots()

    async def _poll(self, source: Source) -> None:
        """Requests jobs until it is cancelled, or the cluster refuses the queue."""
        try:
            while True:
                count = self._jobs_to_request(source)
                if not count:
                    source.wake.clear()
                    await source.wake.wait()
                    continue
                if self._skips_request(source):
                    await self._idle(source, wants_reservation=False)
                    continue
                try:
                    jobs = await self._request(source, count)
                    # A long poll from the last idle period may have brought a job meanwhile.
                    if jobs or source.pending:
                        # Slots have become free during the request, and none of the queue's jobs has outlasted it.
                        are_jobs_short = source.slots > count and not self._pool.running_by_queue[source.name]
                        self._receive(source, jobs)
                        if are_jobs_short:
                            await self._linger(source)
                        continue
                    source.lone_jobs_left = LONE_JOBS_MAX if source.arrived == 1 else 0
                    wants_reservation = source.arrived > 0 and source.may_have_rate
                except Refused:
                    raise
                except TrineError as error:
                    self._pool.note_poll_error(source.name, error)
                    wants_reservation = False
                await self._idle(source, wants_reservation)
        finally:
            source.is_busy = False
            for long_poll in source.long_polls.values():
                long_poll.cancel()
            await asyncio.gather(*source.long_polls.values(), return_exceptions=True)
            self._give_back(source, source.pending)

    def _skips_request(self, source: Source) -> bool:
        """Whether the queue's last job was lone, and the next one probably is too. Each lone job counts once."""
        was_lone, source.has_lone_job = source.has_lone_job, False
        if not was_lone or not source.lone_jobs_left or self._has_turn_to_lose(source):
            return False
        # While jobs keep ending the long polls, only the request finds partitions that were added.
        if source.partitions.count > 1:
            return False
        source.lone_jobs_left -= 1
        return True

    def _has_turn_to_lose(self, source: Source) -> bool:
        """Whether it would harm the queue to become idle, and so give up its slots, while it still has jobs."""
        has_rival = any(other.is_busy for other in self._sources if other is not source)
        return has_rival or source.may_have_rate or source.queue in self._pool.suspects.catching_up

    async def _linger(self, source: Source) -> None:
        """Waits briefly for the jobs that have just started, so that one request acknowledges them and fills all slots.

        Otherwise the slots stay split in two groups, each of which ends during the request of the other and is acknowledged separately.
        That takes four requests where one is enough.
        """
        source.wake.clear()
        timer = asyncio.get_running_loop().call_later(LINGER_S, source.wake.set)
        try:
            await source.wake.wait()
        finally:
            timer.cancel()

    def _jobs_to_request(self, source: Source) -> int:
        if source.pending:  # These get the next slots.
            return 0
        return min(source.slots, self._pool.free_slots, wire.BATCH_MAX)

    async def _request(self, source: Source, count: int) -> list[Job]:
        """Takes up to `count` jobs of a busy queue."""
        pool = self._pool
        source.requested = count
        # A wait at all partitions at once may take more jobs than it has asked for.
        wait_s = BUSY_WAIT_S if source.partitions.count == 1 else 0
        try:
            source.may_have_rate = await source.taker.may_have_rate()
            if source.may_have_rate and source.partitions.count > 1:
                # The next job of a key is ready only once the previous one is acknowledged. An empty answer would cost the queue its turn.
                await pool.reporter.acknowledge_now(source.partition_names())
            # If acknowledgements are waiting, the request that sends them also takes the next jobs.
            jobs = await pool.reporter.exchange(source.taker, count, pool.consumer)
            if jobs:
                return jobs
            # That request has found nothing behind the queue's only job. Whatever it may have missed, the long polls will bring.
            if jobs is not None and source.arrived == 1 and not self._has_turn_to_lose(source):
                return []
            return await source.taker.get_many(count, wait_s, visibility=None, consumer=pool.consumer)
        finally:
            source.requested = 0

    async def _idle(self, source: Source, wants_reservation: bool) -> None:
        """Makes the queue idle, and returns once it is busy again."""
        if source.pending:
            self._assign_slots()
            return

        # Idle queues may reserve at most half of the slots.
        reserved = sum(other.slots for other in self._sources if not other.is_busy)
        may_reserve = wants_reservation and reserved < self._pool.concurrency // 2
        source.slots = min(source.slots, 1) if may_reserve else 0
        source.is_busy = False
        source.arrived = 0
        reserved_until = self._clock.now() + RESERVE_S

        while not source.is_busy:
            self._pool.suspects.catching_up.discard(source.queue)
            reserved_s = reserved_until - self._clock.now()
            if reserved_s <= 0:
                source.slots = 0
            self._assign_slots()
            self._start_long_polls(source)

            wait_s = min(reserved_s, ROUND_S) if source.slots else ROUND_S
            source.wake.clear()
            with suppress(asyncio.TimeoutError):
                await self._clock.within(source.wake.wait(), wait_s)
            if not source.is_busy:
                # No long poll tells a consumer that partitions were added.
                await source.taker.refresh()

    def _start_long_polls(self, source: Source) -> None:
        for name in source.partition_names():
            long_poll = source.long_polls.get(name)
            if long_poll is None or long_poll.done():
                source.long_polls[name] = asyncio.create_task(self._long_poll(source, name))

    async def _long_poll(self, source: Source, name: str) -> None:
        """Waits for one job of a queue or partition. However the wait ends, the queue is busy afterwards."""
        jobs: list[Job] = []
        while name in source.partition_names():
            try:
                visibility_ms = await source.taker.own_visibility_ms()
                jobs = await source.taker.take(name, 1, POLL_S, visibility_ms, self._pool.consumer)
            except Refused:
                # The next request of the busy queue follows a change of partitions, and raises any other refusal.
                await asyncio.sleep(source.backoff.next())
                break
            except TrineError as error:
                self._pool.note_poll_error(source.name, error)
                await asyncio.sleep(source.backoff.next())
                continue
            source.backoff = Backoff()
            if jobs or source.is_busy:
                break
            # A worker without a free slot does not ask again before the queue is assigned one.
            has_slot = source.slots > 0 or self._unassigned_slots > 0
            if not has_slot:
                break
        source.has_lone_job = bool(jobs) and not (source.is_busy or self._pool.held)
        self._receive(source, jobs)


def _fresh_until(job: Job) -> float:
    """The `lease_time` from which a pending job may not be started any more."""
    return job.claim.taken + FRESH_FRACTION * job.claim.visibility_ms / 1000
