"""Brings a channel's messages from the client's thread to kombu's, and their outcomes back.

    queues --> inbox --> `next` --> with Celery --> `settle` --> ended --> reported in batches
    topics --> broadcasts --^

The two threads share deques and no locks, since Celery cancels consumers from signal handlers. Public methods belong to kombu's thread, and
coroutines to the client's.

A receive is a commit, so a worker with quick tasks would mostly wait if it took only its prefetch count at a time. The inbox therefore
also gets as many messages as the worker has finished in the last `AHEAD_S`. They go back as soon as the worker slows down.

No error reaches Celery from here. It would reconnect, and so give up the deliveries of its running tasks.
"""

from __future__ import annotations

import asyncio
import bisect
import os
import time
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from .. import wire
from .._client.call import WAIT_S_MAX
from .._runtime.clock import lease_time
from .._runtime.portal import PORTAL
from ..errors import NoSuchQueue, Refused, TrineError
from ..jobs.partitions import Partitions
from ..jobs.queue import Taker
from ..listener import Gap, Listener
from ..topics import Topic
from .broker import Broker
from .keeper import CHECK_S, Keeper, by_queue
from .large import reference_in
from .leases import Held, Leases, Outcome
from .process import LOG, RETRY_S, WORKER, client_loop, lacks_room, through_outage

# The inbox holds about so many seconds of work beyond the prefetch count. Those messages are *taken ahead*.
AHEAD_S = 0.2
# A worker that finishes fewer messages in `AHEAD_S` takes none ahead.
AHEAD_MIN = 10
REFUSED_RETRY_S = 5.0


@dataclass(eq=False)
class Consumer:
    callback: Callable[[Any], object]
    no_ack: bool
    is_cancelled: bool = False
    tasks: list[asyncio.Task[None]] = field(default_factory=list)


class Intake:
    def __init__(self, broker: Broker, visibility_s: float | None, wake: Callable[[], None]) -> None:
        self.pid = os.getpid()
        self._broker = broker
        self._visibility_s = visibility_s
        self._wake = wake
        self._name = WORKER.name.encode()[: wire.CONSUMER_BYTES_MAX].decode(errors="ignore")
        self._loop = client_loop()
        self._leases = Leases(broker.caller)
        self._prefetch = 0
        self._inbox: deque[tuple[Consumer, Held]] = deque()
        self._broadcasts: deque[tuple[Consumer, bytes]] = deque()
        self._with_celery: set[Held] = set()
        self._ended: deque[Held] = deque()
        self._end_times: deque[float] = deque(maxlen=wire.BATCH_MAX)
        self._is_report_due = self._waits_for_room = self._has_taken_tasks = False
        self._has_room = asyncio.Event()
        self._turn = asyncio.Lock()
        self._feeds = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self._upkeep: asyncio.Task[None] | None = None

    def consume(self, consumer: Consumer, queue: str) -> None:
        if not consumer.no_ack:
            self._has_taken_tasks = True
            if WORKER.runs_tasks_itself and not self._leases.keeper:
                self._leases.keeper = Keeper(self._broker.url)
        self._loop.call_soon_threadsafe(lambda: consumer.tasks.append(self._start(self._feed(consumer, queue))))

    async def listen(self, consumer: Consumer, exchange: str, filters: Sequence[str]) -> None:
        """Returns once the consumer is subscribed."""
        subscribed = self._loop.create_future()
        consumer.tasks.append(self._start(self._listen(consumer, exchange, filters, subscribed)))
        await subscribed

    async def get(self, queue: str) -> Held | None:
        taken = await self._take(self._taker(queue), 1, 0)
        return taken[0] if taken else None

    def cancel(self, consumer: Consumer) -> None:
        consumer.is_cancelled = True
        self._loop.call_soon_threadsafe(self._stop, consumer)

    def set_prefetch(self, count: int) -> None:
        self._prefetch = count
        self._note_room()

    @property
    def has_broadcast(self) -> bool:
        return bool(self._broadcasts)

    @property
    def has_next(self) -> bool:
        return bool(self._broadcasts or (self._inbox and self._is_below_prefetch()))

    @property
    def awaits_pool(self) -> bool:
        """Before Celery 5.7, a thread or greenlet leaves its acknowledgement to the consumer's loop, and does not wake that loop."""
        return WORKER.runs_tasks_itself and bool(self._with_celery)

    def next(self) -> tuple[Consumer, bytes, Held | None] | None:
        while self._broadcasts:
            consumer, body = self._broadcasts.popleft()
            if not consumer.is_cancelled:
                return consumer, body, None
        with suppress(IndexError):  # The other thread takes from the inbox too.
            while self._inbox and self._is_below_prefetch():
                consumer, held = self._inbox.popleft()
                if consumer.is_cancelled or held.is_lost:
                    self.settle(held, "give back")
                    continue
                self._with_celery.add(held)
                if not self._prefetch:
                    self._note_room()
                return consumer, held.body, held
        return None

    def ack_early(self, messages: Sequence[Held]) -> None:
        """Acknowledges messages before their tasks start, and wakes kombu's thread when each has its `early_ack`. They count towards the
        prefetch until Celery settles them.
        """
        for held in messages:
            held.outcome, held.early_ack = "ack", None
        for part in by_queue(messages):
            self._loop.call_soon_threadsafe(self._start, self._ack_early(part))

    def settle(self, held: Held, outcome: Outcome, reason: str = "") -> None:
        self._with_celery.discard(held)
        self._end_times.append(time.monotonic())
        if not held.is_reported:
            held.outcome, held.reason = outcome, reason
            self._ended.append(held)
            if not self._is_report_due:
                self._is_report_due = True
                self._loop.call_soon_threadsafe(self._start, self._report())
        self._note_room()

    def close(self) -> None:
        """Gives back what has no outcome, without using up attempts. The consumers have been cancelled."""
        PORTAL.wait(self._close())
        if self._leases.keeper:
            self._leases.keeper.close()

    def _is_below_prefetch(self) -> bool:
        return not self._prefetch or len(self._with_celery) < self._prefetch

    def _ahead(self) -> int:
        """How many messages to hold beyond the prefetch count."""
        recent = len(self._end_times) - bisect.bisect(self._end_times, time.monotonic() - AHEAD_S)
        return recent if recent >= AHEAD_MIN else 0

    def _free(self) -> int:
        """What the prefetch count leaves. Negative while messages are taken ahead."""
        wanted = self._prefetch - len(self._with_celery) if self._prefetch else wire.BATCH_MAX
        return wanted - len(self._inbox)

    def _room(self) -> int:
        """How many messages to ask for now. Waiting until half of those ahead are used makes the batches large."""
        ahead = self._ahead()
        room = self._free() + ahead
        return min(room, wire.BATCH_MAX) if room > ahead // 2 else 0

    def _note_room(self) -> None:
        if self._waits_for_room and self._room():
            self._waits_for_room = False
            self._loop.call_soon_threadsafe(self._has_room.set)

    # The rest runs in the client's thread.

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _stop(self, consumer: Consumer) -> None:
        for task in consumer.tasks:
            task.cancel()
        others = []
        for owner, held in self._take_from_inbox(len(self._inbox)):
            if owner is consumer:
                self.settle(held, "give back")
            else:
                others.append((owner, held))
        if others:
            self._inbox.extendleft(others)
            self._wake()

    def _take_from_inbox(self, count: int) -> list[tuple[Consumer, Held]]:
        """Removes up to `count` messages from the inbox, the newest first."""
        taken: list[tuple[Consumer, Held]] = []
        with suppress(IndexError):
            while len(taken) < count:
                taken.append(self._inbox.pop())
        return taken

    def _give_back(self, messages: Sequence[Held]) -> None:
        for held in messages:
            held.outcome = "give back"
        if messages:
            self._start(self._leases.report(messages))

    async def _await_room(self) -> int:
        while not (room := self._room()):
            self._has_room.clear()
            self._waits_for_room = True
            # kombu's thread may have made room after the check above and before the flag was set. It has then woken nobody.
            self._note_room()
            await self._has_room.wait()
        return room

    def _taker(self, queue: str) -> Taker:
        return Taker(Partitions(self._broker.caller, self._broker.queue(queue).name))

    async def _feed(self, consumer: Consumer, queue: str) -> None:
        """The task that fills the inbox from one queue."""
        taker = self._taker(queue)

        async def fill(wait_s: float) -> bool:
            taken = await self._take(taker, await self._await_room(), wait_s)
            if taken:
                self._inbox.extend([(consumer, held) for held in taken])
                self._wake()
            return bool(taken)

        self._feeds += 1
        try:
            while True:
                try:
                    has_messages = await fill(WAIT_S_MAX)
                    # Queues with a backlog take turns. If they raced for the room, the one with the nearest leader would always win.
                    while has_messages and self._feeds > 1:
                        async with self._turn:
                            has_messages = await fill(0)
                except TrineError as error:
                    await _pause_after(error, taker.name)
        finally:
            self._feeds -= 1

    async def _take(self, taker: Taker, count: int, wait_s: float) -> list[Held]:
        taken = self._leases.add(await taker.get_many(count, wait_s, self._visibility_s, self._name))
        if taken and (not self._upkeep or self._upkeep.done()):
            self._upkeep = self._start(self._keep_up())
        # The answer may have waited for a task that held the GIL, while the messages went to another worker. So they go back if two thirds
        # of a lease are over.
        now = lease_time()
        if any(held.is_due(now, 2 / 3) for held in taken):
            self._give_back(taken)
            return []
        return await self._with_parts(taken)

    async def _with_parts(self, taken: list[Held]) -> list[Held]:
        """Reads the parts of large messages. None of those is taken ahead, because a batch of them could exhaust the memory."""
        try:
            for count, held in enumerate(taken):
                if reference := reference_in(held.body):
                    if count and count >= self._free():
                        self._give_back(taken[count:])
                        return taken[:count]
                    held.body = await self._broker.large.whole(held.body)
                    held.after_ack = partial(self._broker.large.release, reference)
        except (TrineError, asyncio.CancelledError):
            self._give_back(taken)
            raise
        return taken

    async def _keep_up(self) -> None:
        """While messages are held: renews them, and gives back those that were taken ahead once the worker slows down."""
        renewing: asyncio.Task[None] | None = None
        while self._leases.held:
            await asyncio.sleep(CHECK_S)
            if self._with_celery:
                self._wake()  # A task may be waiting for a renewal, or for the pool to grow.
            if not renewing or renewing.done():
                renewing = self._start(self._leases.renew_due())
            if not self._ahead():
                self._give_back([held for _, held in self._take_from_inbox(-self._free())])
            self._note_room()

    async def _ack_early(self, part: Sequence[Held]) -> None:
        await self._leases.ack_early(part)
        self._wake()

    async def _report(self) -> None:
        self._is_report_due = False
        await self._leases.report([self._ended.popleft() for _ in range(len(self._ended))])
        self._wake()

    async def _listen(self, consumer: Consumer, exchange: str, filters: Sequence[str], subscribed: asyncio.Future[None]) -> None:
        topic = self._broker.topic(exchange)
        while True:
            try:
                await _ensure_declared(topic)
                # `topic.listen` would warn of some characters, which are plain text in AMQP too.
                async with Listener(self._broker.caller, topic.name, filters) as listener:
                    if not subscribed.done():
                        subscribed.set_result(None)
                    async for message in listener:
                        if isinstance(message, Gap):
                            LOG.warning("broadcasts of '%s' may have been missed", exchange)
                            continue
                        self._broadcasts.append((consumer, await through_outage(partial(self._broker.large.whole, message.body))))
                        self._wake()
                        while len(self._broadcasts) > wire.BATCH_MAX:
                            await asyncio.sleep(CHECK_S)
            except TrineError as error:
                if not subscribed.done() and lacks_room(error):
                    subscribed.set_result(None)  # The worker has to start, so that it can make the room.
                if not subscribed.done():
                    subscribed.set_exception(error)
                    return
                if consumer.is_cancelled:
                    return
                await _pause_after(error, topic.name)

    async def _close(self) -> None:
        self._give_back([held for held in self._leases.held.values() if not held.outcome])
        if self._upkeep:
            self._upkeep.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=2 * self._broker.caller.deadline_s)
        if self._leases.held:
            LOG.warning("%d messages will be delivered again, because the cluster cannot be reached", len(self._leases.held))
        for task in self._tasks:
            task.cancel()
        if self._has_taken_tasks:
            await self._broker.caller.settle()  # The answer to a cancelled receive may still bring messages to give back.


async def _ensure_declared(topic: Topic) -> None:
    """A node that is short of space refuses a declaration even if the topic exists."""
    try:
        await topic.show()
    except NoSuchQueue:
        await topic.declare()


async def _pause_after(error: TrineError, name: str) -> None:
    LOG.error("cannot receive from '%s', and will try again: %s", name, error)
    await asyncio.sleep(REFUSED_RETRY_S if isinstance(error, Refused) else RETRY_S)
