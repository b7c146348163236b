"""Where a message goes. Everything here is safe to repeat.

| in kombu | in Trine, after the prefix |
| --- | --- |
| a queue | the queue of that name |
| the bindings of an exchange | the key `celery-bindings:EXCHANGE`, by which the producer chooses the queues |
| a temporary queue for broadcasts | a listener of the topic `celery-exchange.EXCHANGE` |
| the replies to a control command | the queue `celery-reply.ID`, whose messages expire |
| a task with an ETA | a delayed job, and the key `celery-eta:TASK_ID:UNIQUE_KEY:QUEUE` |

Tasks do not go through topics, because a topic's copy has no unique key by which `revoke` could find it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from .. import wire
from ..cache import Cache
from ..errors import NoSuchQueue
from ..jobs import JobOptions, Queue
from ..jobs.sending import together
from ..jobs.state import One
from ..topics import Topic
from .envelope import Envelope
from .process import caller_of
from .shortcut import shortcut_of
from .url import Url

# How long a control command, its reply or an event waits for a reader. Celery gives its control queues the same time.
TRANSIENT_S = 300
# How long after its ETA a task can be cancelled in its queue. Celery's workers remember a revocation for the same time.
OVERDUE_S = 3 * 3600
REDIS_PRIORITY_MAX = 9
QUEUES_REMEMBERED_MAX = 1000


class Binding(NamedTuple):
    kind: str
    routing_key: str
    queue: str

    def matches(self, routing_key: str) -> bool:
        if self.kind == "topic":
            return _words_match(self.routing_key.split("."), routing_key.split("."))
        return self.kind == "fanout" or self.routing_key == routing_key


def _words_match(pattern: Sequence[str], words: Sequence[str]) -> bool:
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(_words_match(pattern[1:], words[skipped:]) for skipped in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and _words_match(pattern[1:], words[1:])


def is_for_replies(exchange: str) -> bool:
    return exchange.startswith("reply.") and exchange.endswith(".pidbox")


def reply_queue(routing_key: str) -> str:
    return f"celery-reply.{routing_key}"


class Broker:
    def __init__(self, url: Url) -> None:
        self.url = url
        self.caller = caller_of(url)
        self._cache = Cache(self.caller)
        self._queues: dict[str, Queue] = {}

    def queue(self, name: str) -> Queue:
        """A queue remembers its number of partitions, so it is kept."""
        if name not in self._queues:
            if len(self._queues) >= QUEUES_REMEMBERED_MAX:
                self._queues.clear()
            self._queues[name] = Queue(self.caller, self.url.prefix + name)
        return self._queues[name]

    def topic(self, exchange: str) -> Topic:
        return Topic(self.caller, f"{self.url.prefix}celery-exchange.{exchange}")

    async def set_binding(self, exchange: str, binding: Binding, *, is_bound: bool) -> None:
        def change(stored: bytes) -> list[Binding]:
            others = [other for other in _bindings_in(stored) if other != binding]
            return [*others, binding] if is_bound else others

        if (binding in await self._bindings(exchange)) != is_bound:
            await self._cache.update(self._bindings_key(exchange), change)

    def _bindings_key(self, exchange: str) -> str:
        return f"{self.url.prefix}celery-bindings:{exchange}"

    async def _bindings(self, exchange: str) -> list[Binding]:
        return _bindings_in(await self._cache.get(self._bindings_key(exchange)))

    def try_publish(self, message: Envelope, body: bytes, send_id: str) -> bool:
        """Runs in the caller's thread. Returns False if the message has to go through `publish`."""
        if message.exchange or message.headers.get("eta"):
            return False
        options = wire.EnqueueOptions(self._priority(message), dedup_id=send_id)
        return shortcut_of(self.url).attempt(wire.Enqueue(self.url.prefix + message.routing_key, body, None, options))

    async def publish(self, message: Envelope, body: bytes, send_id: str) -> None:
        """send_id: The same for each attempt to send this message."""
        exchange, routing_key = message.exchange, message.routing_key
        if not exchange:
            await self._send(routing_key, message, body, send_id)
            return
        if is_for_replies(exchange):
            await self.queue(reply_queue(routing_key)).send(body, ttl=TRANSIENT_S)
            return
        matching = [binding for binding in await self._bindings(exchange) if binding.matches(routing_key)]
        for queue in {binding.queue for binding in matching}:
            await self._send(queue, message, body, send_id)
        if any(binding.kind == "direct" for binding in matching):
            return
        try:
            await self.topic(exchange).publish(body, routing_key=routing_key, dedup_id=send_id, ttl=0 if message.task else TRANSIENT_S)
        except NoSuchQueue:  # The first listener declares the topic.
            if message.task and not matching:
                route = f"the exchange '{exchange}' with the routing key '{routing_key}'"
                raise NoSuchQueue(f"no queue is bound to {route}: name a queue, or start a worker that declares one") from None

    async def publish_events(self, exchange: str, events: Sequence[tuple[str, bytes]]) -> None:
        """Publishes routing keys with their bodies in one commit."""
        bindings = await self._bindings(exchange)
        for routing_key, body in events:
            for queue in {binding.queue for binding in bindings if binding.matches(routing_key)}:
                await self.queue(queue).send(body, ttl=TRANSIENT_S)
        topic = self.topic(exchange)
        with suppress(NoSuchQueue):
            await topic.publish_many([topic.prepare(body, routing_key=routing_key) for routing_key, body in events], ttl=TRANSIENT_S)

    async def _send(self, queue: str, message: Envelope, body: bytes, send_id: str) -> None:
        options: JobOptions = {"priority": self._priority(message), "dedup_id": send_id}
        eta = message.eta
        if eta and (wait_s := eta.timestamp() - time.time()) > 0:
            # The task's id cannot be the unique key: a retry has the same id, and is sent while the first message still exists.
            options.update({"at": eta, "unique": send_id})
            key = f"{self._eta_prefix(message.headers.get('id'))}{send_id}:{queue}"
            await self._cache.set(key, b"", ttl=min(wait_s + OVERDUE_S, wire.TTL_MS_MAX // 1000))
        await self.queue(queue).send(body, **options)

    def _priority(self, message: Envelope) -> int:
        priority = max(int(message.properties.get("priority") or 0), 0)
        if self.url.priorities == "redis":
            return max(REDIS_PRIORITY_MAX - priority, 0)
        return min(priority, wire.PRIORITY_MAX)

    def _eta_prefix(self, task_id: object) -> str:
        return f"{self.url.prefix}celery-eta:{quote(str(task_id))}:"

    async def revoke(self, task_ids: Sequence[str]) -> None:
        """Cancels those of the tasks that were sent with an ETA, and that no worker has yet."""
        await together([partial(self._revoke, task_id) for task_id in task_ids])

    async def _revoke(self, task_id: str) -> None:
        prefix = self._eta_prefix(task_id)
        async for key in self._cache.keys(prefix):
            send_id, _, name = key.removeprefix(prefix).partition(":")
            queue = self.queue(name)
            if waiting := await self._waiting(queue.name, send_id):
                # Only a worker can store the state, send the signal and the event, and fail the task's chord. It gets a copy to discard.
                notice = Envelope.decode(waiting.body)
                notice.is_revoked = True
                await queue.send(notice.encode(), priority=wire.PRIORITY_MAX, dedup_id=f"revoked-{send_id}")
                await queue.cancel(send_id)

    async def _waiting(self, queue: str, unique: str) -> wire.PeekedMessage | None:
        partition, job = await One(self.caller, queue, unique).show()
        if job.state not in ("Delayed", "Waiting"):
            return None
        states: tuple[wire.MessageState, ...] = ("Delayed", "Ready")  # in this order, since its delay may end meanwhile
        for state in states:
            for message in (await self.caller.call(wire.Peek(partition, state, job.id - 1, 1))).messages:
                if message.id == job.id:
                    return message
        return None


def _bindings_in(stored: bytes | None) -> list[Binding]:
    return [Binding(*fields) for fields in json.loads(stored or b"[]")]
