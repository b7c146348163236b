"""A subscription to a topic that lasts as long as its process: a temporary queue with a lease.

One task renews the lease, and another one takes the messages. Both put what they learn into an inbox, so a loop over the listener can be
cancelled at any time without losing anything.

The cluster ends the subscription of a listener that is too far behind. The next renewal makes it again, which is a gap.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from . import wire
from ._client.client import Caller
from ._client.connection import Request
from ._client.routes import Backoff
from ._leases.guards import unguarded
from ._leases.hold import ms
from ._leases.scope import Scope, Scoped, scope_of
from ._runtime.clock import certain_until, lease_time
from ._runtime.within import within
from .errors import NotDone, TrineError, Unknown

if TYPE_CHECKING:
    from typing_extensions import Self

A = TypeVar("A")

ROUTING_KEY_HEADER = "trine:routing_key"
# The lease outlasts a failover and a few failed renewals.
LEASE_MS = 30_000
RENEW_S = 5.0
POLL_S = 5.0
# The messages of a lost answer come again after this time.
VISIBILITY_MS = 10_000


class TopicMessage(NamedTuple):
    """A message that a `Listener` has received. It needs no acknowledgement."""

    topic: str
    routing_key: str
    body: bytes
    headers: dict[str, str]

    @property
    def text(self) -> str:
        """The message, read as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """The message, read as JSON."""
        return json.loads(self.body)


class Gap(NamedTuple):
    """A `Listener` may have missed messages, and is subscribed again. Reload whatever the messages keep up to date."""

    topic: str


class Listener(Scoped[None]):
    """Receives the messages of a topic in this process. Made by `Topic.listen`."""

    def __init__(self, caller: Caller, topic: str, filters: Sequence[str]) -> None:
        self._caller, self._topic = caller, topic
        self._subscribe = wire.SubscribeQueue(topic, f"{topic}.listener-{secrets.token_hex(8)}", filters, LEASE_MS, temporary=True)
        self._inbox: deque[TopicMessage | Gap] = deque()
        # Wakes the program's loop: the inbox has news, or a task has ended.
        self._changed = asyncio.Event()
        # Lets `_receive` fetch more, once the program has read the inbox.
        self._emptied = asyncio.Event()
        self._closed = asyncio.Event()
        # The task that renews, and then the one that receives.
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def queue(self) -> str:
        """The name of its temporary queue."""
        return self._subscribe.queue

    async def __aenter__(self) -> Self:
        """Subscribes, and calls `close` at the end of the body. If the process dies, the subscription ends within 30 seconds."""
        await self._enter(scope_of(self))
        return self

    async def _begin(self, scope: Scope) -> None:
        if self._tasks or self._closed.is_set():
            raise RuntimeError("a listener is used once: call `listen` again")
        asked = lease_time()
        await self._caller.call(self._subscribe)
        scope.own(self._abandon)
        with unguarded():
            self._tasks = [asyncio.create_task(self._renew(asked)), asyncio.create_task(self._receive())]
        for task in self._tasks:
            task.add_done_callback(lambda _: self._changed.set())
        scope.leave = self._leave

    async def _leave(self, _: BaseException | None) -> None:
        with suppress(NotDone, Unknown):  # The lease ends the subscription too.
            await self.close()

    def _abandon(self) -> None:
        async def unsubscribe() -> None:
            with suppress(TrineError):
                await self._unsubscribe()

        self._closed.set()
        self._caller.spawn(unsubscribe())

    async def __aiter__(self) -> AsyncIterator[TopicMessage | Gap]:
        """Yields messages and gaps until `close`, through any outage. Raises a refusal, such as `NoSuchQueue` for a deleted topic."""
        if not self._tasks:
            raise RuntimeError("a listener subscribes at the start of its `with`: put the loop inside one")
        while not self._closed.is_set():
            if self._inbox:
                yield self._inbox.popleft()
                continue
            for task in self._tasks:
                if task.done():
                    task.result()  # Before `close`, only an error ends a task.
            self._emptied.set()
            self._changed.clear()
            await self._changed.wait()

    async def close(self) -> None:
        """Ends the subscription, and any loop over the listener."""
        was_open = self._tasks and not self._closed.is_set()
        self._closed.set()
        if was_open:
            await self._unsubscribe()

    async def _unsubscribe(self) -> None:
        for receiving in self._tasks[1:]:
            receiving.cancel()
        # The renewing task is awaited and not cancelled. A renewal on its way could otherwise arrive after the request below, and subscribe
        # the queue again.
        await asyncio.gather(*self._tasks, return_exceptions=True)
        with unguarded():
            await self._caller.call(wire.UnsubscribeQueue(self._topic, self.queue))

    async def _renew(self, renewed: float) -> None:
        has_lost_answer = False
        while True:
            with suppress(asyncio.TimeoutError):
                await within(self._closed.wait(), RENEW_S)
                return
            asked = lease_time()
            try:
                answer = await self._caller.call(self._subscribe)
            except (NotDone, Unknown) as error:
                has_lost_answer = has_lost_answer or isinstance(error, Unknown)
                continue
            has_lapsed = lease_time() >= certain_until(renewed, LEASE_MS)
            # A renewal whose answer was lost may have made the subscription again. Even a listener that keeps up cannot rule that out,
            # because its quota or an operator may have ended it.
            if answer.made or has_lapsed or has_lost_answer:
                self._add_gap()
            renewed, has_lost_answer = asked, False

    def _add_gap(self) -> None:
        # A program that is stuck would otherwise find one for each renewal.
        if not (self._inbox and isinstance(self._inbox[-1], Gap)):
            self._inbox.append(Gap(self._topic))
            self._changed.set()

    async def _take(self, visibility_ms: int, wait_s: float) -> Sequence[wire.Delivery]:
        answer = await self._call_through_outage(wire.Dequeue(self.queue, visibility_ms, wire.BATCH_MAX, ms(wait_s)), wait_s)
        return answer.deliveries

    async def _receive(self) -> None:
        while True:
            await self._emptied.wait()
            deliveries = await self._take(VISIBILITY_MS, POLL_S)
            if not deliveries:
                continue
            for delivery in deliveries:
                headers = dict(delivery.attributes.headers) if delivery.attributes else {}
                self._inbox.append(TopicMessage(self._topic, headers.get(ROUTING_KEY_HEADER, ""), delivery.body, headers))
            self._emptied.clear()
            self._changed.set()
            # No other process could take over a message, so its acknowledgement need not wait for the program.
            receipts = [wire.Receipt(delivery.id, delivery.token) for delivery in deliveries]
            await self._call_through_outage(wire.AckMany(self.queue, receipts))

    async def _call_through_outage(self, request: Request[A], wait_s: float = 0) -> A:
        backoff = Backoff()
        while True:
            try:
                return await self._caller.call(request, wait_s)
            except (NotDone, Unknown):
                await asyncio.sleep(backoff.next_in_outage())
