"""Brings a channel's messages from the client's thread to kombu's, and their outcomes back.

    queues --> inbox --> `next` --> with Celery --> `settle` --> ended --> reported in batches
    topics --> broadcasts --^

The two threads share deques and no locks, since Celery cancels consumers from signal handlers. Public methods belong to kombu's thread, and
coroutines to the client's.

The inbox has what the prefetch count allows, and the messages that a quick worker takes ahead (see `trine._deliveries.pace`).

No error reaches Celery from here. It would reconnect, and so give up the deliveries of its running tasks.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from .. import wire
from .._client.call import WAIT_S_MAX
from .._deliveries.holder import Held, Holder, Outcome
from .._deliveries.lease import CHECK_S, by_queue
from .._deliveries.outages import RETRY_S, lacks_room
from .._deliveries.pace import Pace
from .._runtime.portal import PORTAL
from ..errors import NoSuchQueue, Refused, TrineError
from ..jobs.partitions import Partitions
from ..jobs.queue import Taker
from ..listener import Gap, Listener
from ..topics import Topic
from .broker import Broker
from .large import reference_in
from .process import LOG, WORKER, client_loop, through_outage
from .turns import Rank, Source, Turns

REFUSED_RETRY_S = 5.0


@dataclass(eq=False)
class Consumer:
    callback: Callable[[Any], object]
    no_ack: bool
    is_cancelled: bool = False
    source: Source | None = None
    tasks: list[asyncio.Task[None]] = field(default_factory=list)


class Intake:
    def __init__(self, broker: Broker, visibility_s: float | None, queue_order: str, wake: Callable[[], None]) -> None:
        self.pid = os.getpid()
        self._broker = broker
        self._visibility_s = visibility_s
        self._wake = wake
        self._name = WORKER.name.encode()[: wire.CONSUMER_BYTES_MAX].decode(errors="ignore")
        self._loop = client_loop()
        self._holder = Holder(broker.caller, LOG)
        self._prefetch = 0
        self._free_slots: Callable[[set[Held]], int] | None = None
        self._new_consumers: deque[tuple[Consumer, str]] = deque()
        self._inbox: deque[tuple[Consumer, Held]] = deque()
        self._broadcasts: deque[tuple[Consumer, bytes]] = deque()
        self._with_celery: set[Held] = set()
        self._ended: deque[Held] = deque()
        self._pace = Pace()
        self._is_report_due = self._waits_for_room = self._has_taken_tasks = False
        self._has_room = asyncio.Event()
        self._turns = Turns(queue_order, by_priority=broker.url.priorities == "redis")
        self._tasks: set[asyncio.Task[None]] = set()
        self._upkeep: asyncio.Task[None] | None = None

    def consume(self, consumer: Consumer, queue: str) -> None:
        """kombu adds a worker's queues one by one. So that the first gets no head start, receiving begins only with `next`."""
        if not consumer.no_ack:
            self._has_taken_tasks = True
            if WORKER.runs_tasks_itself:
                self._holder.start_keeper()
                if keeper := self._holder.keeper:
                    keeper.wait_until_ready()
        self._new_consumers.append((consumer, queue))
        self._wake()

    async def listen(self, consumer: Consumer, exchange: str, filters: Sequence[str]) -> None:
        """Returns once the consumer is subscribed."""
        subscribed = self._loop.create_future()
        consumer.tasks.append(self._start(self._listen(consumer, exchange, filters, subscribed)))
        await subscribed

    async def get(self, queue: str) -> Held | None:
        taken = await self._take(self._taker(queue), 1, 0)
        await self._read_parts(taken)
        return taken[0] if taken else None

    def cancel(self, consumer: Consumer) -> None:
        consumer.is_cancelled = True
        self._loop.call_soon_threadsafe(self._stop, consumer)

    def set_prefetch(self, count: int) -> None:
        self._prefetch = count
        self._note_room()

    def disable_prefetch(self, free_slots: Callable[[set[Held]], int]) -> None:
        """free_slots: Tells how many more tasks could start, given the messages that Celery has not settled. Any thread calls it."""
        self._free_slots = free_slots

    def note_free_slots(self) -> None:
        if self._free_slots:
            self._note_room()
            if self.has_next:
                self._wake()

    @property
    def has_broadcast(self) -> bool:
        return bool(self._broadcasts)

    @property
    def has_next(self) -> bool:
        return bool(self._new_consumers or self._broadcasts or (self._inbox and self._is_below_prefetch()))

    @property
    def awaits_pool(self) -> bool:
        """Before Celery 5.7, a thread or greenlet leaves its acknowledgement to the consumer's loop, and does not wake that loop."""
        return WORKER.runs_tasks_itself and bool(self._with_celery)

    def next(self) -> tuple[Consumer, bytes, Held | None] | None:
        if self._new_consumers:
            added = [self._new_consumers.popleft() for _ in range(len(self._new_consumers))]
            self._loop.call_soon_threadsafe(self._start_feeds, added)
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
        if not self._free_slots:
            self._pace.note_end()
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
        self._holder.stop_keeper()

    def _is_below_prefetch(self) -> bool:
        return self._wanted() > 0

    def _wanted(self) -> int:
        """How many more messages Celery may get."""
        wanted = self._prefetch - len(self._with_celery) if self._prefetch else wire.BATCH_MAX
        return min(wanted, self._free_slots(self._with_celery)) if self._free_slots else wanted

    def _free(self) -> int:
        """What the prefetch count leaves. Negative while messages are taken ahead."""
        return self._wanted() - len(self._inbox)

    def _room(self) -> int:
        """How many messages to ask for now. Waiting until half of those ahead are used makes the batches large."""
        ahead = self._pace.ahead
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

    def _start_feeds(self, added: Sequence[tuple[Consumer, str]]) -> None:
        for consumer, queue in added:
            if not consumer.is_cancelled:
                self._start_feed(consumer, queue)

    def _start_feed(self, consumer: Consumer, queue: str) -> None:
        consumer.source = source = self._turns.add(queue)
        feed = self._start(self._feed(consumer, source, self._taker(queue)))
        feed.add_done_callback(lambda _: self._turns.remove(source))
        consumer.tasks.append(feed)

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

    async def _feed(self, consumer: Consumer, source: Source, taker: Taker) -> None:
        """The task that fills the inbox from one queue."""
        while True:
            try:
                if not source.has_backlog or self._turns.has_one_source:
                    await self._fill(consumer, source, taker, may_wait=True)
                    continue
                if self._turns.is_outranked(source, source.rank):
                    await self._turns.await_chance(source)
                async with self._turns.turn:
                    await self._fill(consumer, source, taker, may_wait=False)
            except TrineError as error:
                self._turns.note(source, source.rank, has_backlog=False)
                await _pause_after(error, taker.name)

    async def _fill(self, consumer: Consumer, source: Source, taker: Taker, *, may_wait: bool) -> None:
        turns = self._turns
        count = await self._await_room()
        await source.await_give_backs(self._broker.caller.deadline_s)
        if turns.is_outranked(source, source.rank):
            if not may_wait and turns.is_outranked(source, source.best_rank):
                return
            count = 1  # It will probably go back.
        taken = await self._take(taker, count, self._wait_s(consumer, source) if may_wait else 0)
        whole = await self._read_parts(taken)
        if source.give_backs:  # The messages that have gone back meanwhile come before these.
            self._give_back([(consumer, held) for held in taken])
            return
        ranks = [turns.rank_of(source, held.priority) for held in taken]
        turns.note(source, ranks[-1] if ranks else source.best_rank, has_backlog=bool(taken))
        early = [held for held, rank in zip(whole, ranks) if turns.is_outranked(source, rank)]
        self._give_back([(consumer, held) for held in early + taken[len(whole) :]])
        if due := [held for held in taken if not held.outcome]:
            self._make_way(source, ranks[0])
            self._inbox.extend([(consumer, held) for held in due])
            self._wake()

    def _wait_s(self, consumer: Consumer, source: Source) -> float:
        """Once messages go back to a queue, those of a later rank wait for its answer. That must come soon if another worker gets them."""
        if self._turns.has_one_source:
            return WAIT_S_MAX
        may_hold_up_others = source.has_backlog or any(owner is consumer for owner, _ in self._inbox.copy())
        return CHECK_S if may_hold_up_others else WAIT_S_MAX

    def _make_way(self, source: Source, rank: Rank) -> None:
        """Gives back the last messages of the inbox that are of other queues, and must not run before one of this rank."""
        with suppress(IndexError):  # The other thread takes from the inbox too.
            overtaken = []
            while True:
                owner, held = self._inbox[-1]
                if not owner.source or owner.source is source or self._turns.rank_of(owner.source, held.priority) <= rank:
                    break
                # Only this thread appends, so this removes the same message, or finds the inbox empty.
                overtaken.append(self._inbox.pop())
        self._give_back(overtaken)

    def _give_back(self, messages: Sequence[tuple[Consumer, Held]]) -> None:
        """Returns messages to their queues in the background. They keep their place in the order in which this worker runs tasks."""
        by_source: dict[Source | None, list[Held]] = {}
        for owner, held in messages:
            held.outcome = "give back"
            by_source.setdefault(owner.source, []).append(held)
        for source, same in by_source.items():
            assert source
            request = self._start(self._holder.report(same))
            self._turns.note_give_back(source, max(held.priority for held in same), request)

    async def _take(self, taker: Taker, count: int, wait_s: float) -> list[Held]:
        taken = await self._holder.take(taker, count, wait_s, self._visibility_s, self._name)
        if taken and (not self._upkeep or self._upkeep.done()):
            self._upkeep = self._start(self._keep_up())
        return taken

    async def _read_parts(self, taken: list[Held]) -> list[Held]:
        """Reads the parts of large messages, and returns the messages up to the first large one that exceeds the prefetch count.

        None of those is taken ahead, because a batch of them could exhaust the memory.
        """
        try:
            for count, held in enumerate(taken):
                if reference := reference_in(held.body):
                    if count and count >= self._free():
                        return taken[:count]
                    held.body = await self._broker.large.whole(held.body)
                    held.after_ack = partial(self._broker.large.release, reference)
        except (TrineError, asyncio.CancelledError):
            self._holder.give_back(taken)
            raise
        return taken

    async def _keep_up(self) -> None:
        """While messages are held: gives back those that were taken ahead once the worker slows down."""
        while self._holder.held:
            await asyncio.sleep(CHECK_S)
            if self._with_celery:
                self._wake()  # A task may be waiting for a renewal, or for the pool to grow.
            if not self._pace.ahead:
                self._give_back(self._take_from_inbox(-self._free()))
            self._note_room()

    async def _ack_early(self, part: Sequence[Held]) -> None:
        await self._holder.ack_early(part)
        self._wake()

    async def _report(self) -> None:
        self._is_report_due = False
        await self._holder.report([self._ended.popleft() for _ in range(len(self._ended))])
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
        unsettled = [held for held in self._holder.held.values() if not held.outcome]
        for held in unsettled:
            held.outcome = "give back"
        self._ended.extend(unsettled)
        self._start(self._report())
        if self._upkeep:
            self._upkeep.cancel()
        await asyncio.wait(self._tasks, timeout=2 * self._broker.caller.deadline_s)
        for task in self._tasks:
            task.cancel()
        if self._has_taken_tasks:
            await self._broker.caller.settle()  # The answer to a cancelled receive may still bring messages to give back.
        if left := list(self._holder.held.values()):
            LOG.warning("%d messages will be delivered again, because the cluster cannot be reached", len(left))
            self._holder.let_go(left)


async def _ensure_declared(topic: Topic) -> None:
    """A node that is short of space refuses a declaration even if the topic exists."""
    try:
        await topic.show()
    except NoSuchQueue:
        await topic.declare()


async def _pause_after(error: TrineError, name: str) -> None:
    LOG.error("cannot receive from '%s', and will try again: %s", name, error)
    await asyncio.sleep(REFUSED_RETRY_S if isinstance(error, Refused) else RETRY_S)
