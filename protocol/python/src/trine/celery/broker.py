"""Where a message goes. Everything here is safe to repeat.

| in kombu | in Trine, after the prefix |
| --- | --- |
| a queue | the queue of that name |
| the bindings of an exchange | the key `celery-bindings:EXCHANGE`, by which the producer chooses the queues |
| a temporary queue for broadcasts | a listener of the topic `celery-exchange.EXCHANGE` |
| the replies to a control command | the queue `celery-reply.ID`, whose messages expire |
| a task with an ETA | a delayed job, and the key `celery-eta:TASK_ID:UNIQUE_KEY:QUEUE` |
| a task that a worker sends | a job, and in the same commit the key `celery-sent:{QUEUE}SEND_ID`, which refuses a repeat |

Tasks do not go through topics, because a topic's copy has no unique key by which `revoke` could find it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote

from .. import wire
from ..cache import Cache
from ..errors import ConditionFailed, Forbidden, NoSuchQueue, NotColocated, QueueDraining, QueueFull, QueuePartitioned, TrineError
from ..jobs import JobOptions, Queue
from ..jobs.state import One
from ..topics import Topic
from .envelope import Envelope
from .process import LOG, WORKER, caller_of, lacks_room
from .shortcut import shortcut_of
from .url import Url

# How long a control command, its reply or an event waits for a reader. Celery gives its control queues the same time.
TRANSIENT_S = 300
# How long after its ETA a task can be cancelled in its queue. Celery's workers remember a revocation for the same time.
OVERDUE_S = 3 * 3600
REDIS_PRIORITY_MAX = 9
QUEUES_REMEMBERED_MAX = 1000
# How long the cluster remembers that a worker has sent a task. Unlike the deduplication window, this time stands still in an outage.
KEEP_S = 900
# Another process repeats a send after a visibility timeout.
KEEP_SHARED_S = wire.VISIBILITY_MS_MAX // 1000 + KEEP_S


class Send(NamedTuple):
    message: Envelope
    body: bytes
    id: str
    """The same for each attempt to send this message."""
    is_shared: bool = False
    """Another process may make the same send."""

    @property
    def keep_s(self) -> int:
        """0 for a sender that gives up within the deduplication window."""
        if self.is_shared:
            return KEEP_SHARED_S
        return KEEP_S if WORKER.pid and self.message.task else 0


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

    def try_publish(self, send: Send) -> bool:
        """Runs in the caller's thread. Returns False if the message has to go through `publish`."""
        message = send.message
        if message.exchange or message.headers.get("eta") or not message.task:
            return False
        request = self._marked_enqueue if send.keep_s else self._enqueue
        return shortcut_of(self.url).attempt(request(message.routing_key, send))

    def _enqueue(self, queue: str, send: Send) -> wire.Enqueue:
        return wire.Enqueue(self.url.prefix + queue, send.body, None, wire.EnqueueOptions(self._priority(send.message), dedup_id=send.id))

    def _marked_enqueue(self, queue: str, send: Send) -> wire.Transact:
        mark = wire.Put(self._sent_key(queue, send), b"", "Absent", send.keep_s * 1000, through=True)
        return wire.Transact(enqueue=self._enqueue(queue, send), write={"Put": mark})

    def _sent_key(self, queue: str, send: Send) -> str:
        return f"{self.url.prefix}celery-sent:{{{self.url.prefix}{queue}}}{send.id}"

    async def publish(self, send: Send) -> None:
        message, body = send.message, send.body
        exchange, routing_key = message.exchange, message.routing_key
        if not exchange:
            await self._send(routing_key, send)
            return
        if is_for_replies(exchange):
            await self.queue(reply_queue(routing_key)).send(body, ttl=TRANSIENT_S)
            return
        matching = [binding for binding in await self._bindings(exchange) if binding.matches(routing_key)]
        for queue in {binding.queue for binding in matching}:
            await self._send(queue, send)
        if any(binding.kind == "direct" for binding in matching):
            return
        try:
            await self.topic(exchange).publish(body, routing_key=routing_key, dedup_id=send.id, ttl=0 if message.task else TRANSIENT_S)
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

    async def _send(self, name: str, send: Send) -> None:
        message, queue = send.message, self.queue(name)
        options: JobOptions = {"priority": self._priority(message), "dedup_id": send.id}
        is_result = not message.task and "correlation_id" in message.properties and "reply_to" not in message.properties
        if is_result:
            options["ttl"] = WORKER.rpc_ttl_s
        eta = message.eta
        if eta and not message.is_revoked and (wait_s := eta.timestamp() - time.time()) > 0:
            # The task's id cannot be the unique key: a retry has the same id, and is sent while the first message still exists.
            options.update({"at": eta, "unique": send.id})
            await self._note_eta(name, send, wait_s)
        elif send.keep_s:
            # A task with an ETA may have been stored without a mark, when it was not yet due.
            if not (eta or is_result) and await self._try_marked(name, send):
                return
            options["unique"] = send.id  # This at least refuses a repeat until the task has ended.
        await queue.send(send.body, **options)

    async def _try_marked(self, queue: str, send: Send) -> bool:
        """Returns False if the task is not sent, and may still be accepted without its mark."""
        try:
            with suppress(ConditionFailed):
                await self.caller.call(self._marked_enqueue(queue, send), anywhere=True)
        except (NotColocated, QueuePartitioned, Forbidden):
            return False
        except TrineError as error:
            if not lacks_room(error):
                raise
            return await self._cache.get(self._sent_key(queue, send)) is not None
        return True

    async def _note_eta(self, queue: str, send: Send, wait_s: float) -> None:
        task_id = send.message.headers.get("id")
        try:
            await self._cache.set(f"{self._eta_prefix(task_id)}{send.id}:{queue}", b"", ttl=min(wait_s + OVERDUE_S, wire.TTL_MS_MAX // 1000))
        except TrineError as error:
            if not lacks_room(error):
                raise
            LOG.info("if task %s is revoked, only the workers will remember that: %s", task_id, error)

    def _priority(self, message: Envelope) -> int:
        if message.is_revoked:
            return wire.PRIORITY_MAX
        priority = max(int(message.properties.get("priority") or 0), 0)
        if self.url.priorities == "redis":
            return max(REDIS_PRIORITY_MAX - priority, 0)
        return min(priority, wire.PRIORITY_MAX)

    def _eta_prefix(self, task_id: object) -> str:
        return f"{self.url.prefix}celery-eta:{quote(str(task_id))}:"

    async def revoke(self, task_id: str, postpone: Callable[[str, Send], Awaitable[None]]) -> None:
        """Cancels the task if it was sent with an ETA, and no worker has it yet."""
        prefix = self._eta_prefix(task_id)
        async for key in self._cache.keys(prefix):
            send_id, _, name = key.removeprefix(prefix).partition(":")
            queue = self.queue(name)
            if waiting := await self._waiting(queue.name, send_id):
                # Only a worker can store the state, send the signal and the event, and fail the task's chord. It gets a copy to discard.
                notice = Envelope.decode(waiting.body)
                notice.is_revoked, notice.exchange, notice.routing_key = True, "", name
                try:
                    # A replacement needs no room in its queue, and so pushes out no other task.
                    await queue.send(notice.encode(), priority=self._priority(notice), unique=send_id, replace=True)
                except (QueueFull, QueueDraining):
                    await postpone(name, Send(notice, notice.encode(), f"revoked-{send_id}"))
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
