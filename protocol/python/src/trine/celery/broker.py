"""Maps kombu's queues, exchanges and bindings to Trine, and sends a message to its targets. Everything here is safe to repeat.

| in kombu | in Trine, after the prefix |
| --- | --- |
| a queue | the queue of that name |
| the bindings of an exchange | the key `celery-bindings:EXCHANGE`, by which the producer chooses the queues |
| a temporary queue for broadcasts | a listener of the topic `celery-exchange.EXCHANGE` |
| the replies to a control command, or the results of `rpc://` | the queue `celery-reply.ID`, whose messages expire |
| a task with an ETA | a delayed job, and the key `celery-eta:TASK_ID:UNIQUE_KEY:QUEUE` |
| a message above the size limit | a small one in its place, and the keys `celery-parts:*` |

Tasks do not go through topics, because a topic's copy has no unique key by which `revoke` could find it.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple
from urllib.parse import quote

from celery_trine import REPLY_PREFIX

from .. import wire
from ..cache import Cache
from ..errors import NoSuchQueue, QueueDraining, QueueFull, TooLarge, TrineError
from ..jobs import JobOptions, Queue
from ..jobs.partitions import Partitions
from ..jobs.sending import submission
from ..jobs.state import One
from ..listener import ROUTING_KEY_HEADER
from ..topics import Topic
from .doubt import Doubt
from .envelope import Envelope
from .large import LargeMessages, Owner, is_large
from .process import LOG, WORKER, caller_of, lacks_room
from .send_ids import SendId
from .shortcut import shortcut_of
from .url import Url

# How long a control command, its reply or an event waits for a reader. Celery gives its control queues the same time.
TRANSIENT_S = 300
# How long after its ETA a task can be cancelled in its queue. Celery's workers remember a revocation for the same time.
OVERDUE_S = 3 * 3600
# How long the sender of a control command waits for it to reach the workers' queues, and how often it looks.
HAND_OVER_S, HAND_OVER_POLL_S = 1.0, 0.005
REDIS_PRIORITY_MAX = 9
QUEUES_REMEMBERED_MAX = 1000


class Send(NamedTuple):
    """A message on its way: its encoded body, its deduplication id, and whether an earlier attempt may have stored it."""

    message: Envelope
    body: bytes
    id: SendId
    doubt: Doubt

    @property
    def unique(self) -> str:
        """The task's id cannot be the unique key: a retry has the same id, and is sent while the first message still exists."""
        return self.id.text.replace(":", "-")

    def with_message(self, message: Envelope) -> Send:
        return self._replace(message=message, body=message.encode())

    def job(self, queue: str, options: JobOptions) -> wire.Submit:
        """The request for the next attempt. If an earlier one may have stored the message, and the cluster may have forgotten its id by
        now, the copy is marked, and its receiver makes it a dead message.
        """
        body = replace(self.message, may_be_second=True).encode() if self.doubt.outlasts(self.id.keep_s) else self.body
        return submission(queue, body, None, {**options, "dedup_id": self.id.text})


class Binding(NamedTuple):
    kind: str
    routing_key: str
    queue: str

    def matches(self, routing_key: str) -> bool:
        if self.kind == "topic":
            return _words_match(self.routing_key.split("."), routing_key.split("."))
        return self.kind == "fanout" or self.routing_key == routing_key


def _words_match(pattern: Sequence[str], words: Sequence[str]) -> bool:
    """AMQP's topic patterns: `*` matches one word, and `#` any number of words."""
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(_words_match(pattern[1:], words[skipped:]) for skipped in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and _words_match(pattern[1:], words[1:])


def is_for_replies(exchange: str) -> bool:
    return exchange.startswith("reply.") and exchange.endswith(".pidbox")


def reply_queue(routing_key: str) -> str:
    return REPLY_PREFIX + routing_key


def _topic_of(exchange: str) -> str:
    return f"celery-exchange.{exchange}"


class Broker:
    def __init__(self, url: Url) -> None:
        self.url = url
        self.caller = caller_of(url)
        self._cache = Cache(self.caller)
        self.large = LargeMessages(self.caller, url.prefix)
        self._partitions: dict[str, Partitions] = {}

    def _partitions_of(self, queue: str) -> Partitions:
        if queue not in self._partitions:
            if len(self._partitions) >= QUEUES_REMEMBERED_MAX:
                self._partitions.clear()
            self._partitions[queue] = Partitions(self.caller, self.url.prefix + queue)
        return self._partitions[queue]

    def queue(self, name: str) -> Queue:
        return Queue(self.caller, self.url.prefix + name, self._partitions_of(name))

    def topic(self, exchange: str) -> Topic:
        return Topic(self.caller, self.url.prefix + _topic_of(exchange))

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
        """Sends a plain task from the caller's thread (see `shortcut`). Returns False if the message has to go through `publish`."""
        message = send.message
        is_plain_task = message.task and not message.exchange and not message.headers.get("eta")
        if not is_plain_task or is_large(send.body):
            return False
        if send.doubt or time.time() > send.doubt.valid_until:
            return False
        options = wire.EnqueueOptions(self._priority(message), dedup_id=send.id.text)
        enqueue = wire.Enqueue(self.url.prefix + message.routing_key, send.body, None, options)
        return shortcut_of(self.url).attempt(send.id.request(wire.Submit(enqueue)) if send.id.keep_s else enqueue, send.doubt)

    async def targets(self, send: Send) -> list[str]:
        """The queues and the topic to which its exchange routes a message. A large broadcast is refused here, before any queue has it."""
        message = send.message
        exchange, routing_key = message.exchange, message.routing_key
        if is_for_replies(exchange):
            return [reply_queue(routing_key)]
        matching = [binding for binding in await self._bindings(exchange) if binding.matches(routing_key)]
        targets = sorted({binding.queue for binding in matching})
        if not any(binding.kind == "direct" for binding in matching):
            with suppress(NoSuchQueue):  # The first listener declares the topic.
                if message.task:
                    await self.topic(exchange).show()
                if is_large(send.body):
                    sizes = f"{len(send.body)} bytes after compression, {wire.VALUE_BYTES_MAX} are allowed"
                    raise TooLarge(f"the broadcast for '{message.task or exchange}' has {sizes}: store the data elsewhere, and send its address")
                targets.append(_topic_of(exchange))
        if not targets:
            route = f"the exchange '{exchange}' with the routing key '{routing_key}'"
            raise NoSuchQueue(f"no queue is bound to {route}: name a queue, or start a worker that declares one")
        return targets

    async def publish(self, target: str, send: Send) -> None:
        message = send.message
        name = self.url.prefix + target
        if is_for_replies(message.exchange):
            await self.queue(target).send(await self.large.expiring(send.body, TRANSIENT_S), ttl=TRANSIENT_S)
        elif target == _topic_of(message.exchange):
            await self._broadcast(target, send)
        elif is_large(send.body):
            options: JobOptions = {"unique": send.unique}
            await self.large.send(Owner(name, send.unique), send.body, lambda stub: self._send(target, send.with_message(stub), options))
        else:
            await self._send(target, send, {})

    async def _broadcast(self, topic: str, send: Send) -> None:
        message = send.message
        if message.task:
            headers = [wire.Header(ROUTING_KEY_HEADER, message.routing_key)] if message.routing_key else []
            await send.id.send(self._partitions_of(topic), send.job(self.url.prefix + topic, {})._replace(headers=headers), send.doubt)
        else:
            with suppress(NoSuchQueue):
                await self.topic(message.exchange).publish(send.body, routing_key=message.routing_key, dedup_id=send.id.text, ttl=TRANSIENT_S)

    async def await_hand_over(self, exchange: str) -> None:
        """Waits a moment until the workers' queues have the control command that was just published.

        The copy from the topic takes a further commit. A task that the caller sends next could arrive first, and run although it is
        revoked.
        """
        until = time.monotonic() + HAND_OVER_S
        # By queue, how many messages it has to have got. Later publications do not count.
        due: dict[str, int] = {}
        # The message is sent all the same, also for a sender that may not look at the topic.
        with suppress(TrineError):
            while time.monotonic() < until:
                behind = [line for line in (await self.topic(exchange).show()).subscriptions if line.backlog and not line.error]
                due = due or {line.queue: line.delivered + line.backlog for line in behind}
                if all(line.delivered >= due.get(line.queue, 0) for line in behind):
                    return
                await asyncio.sleep(HAND_OVER_POLL_S)

    async def publish_events(self, exchange: str, events: Sequence[tuple[str, bytes]]) -> None:
        """Publishes routing keys with their bodies in one commit."""
        bindings = await self._bindings(exchange)
        events = [(routing_key, await self.large.expiring(body, TRANSIENT_S)) for routing_key, body in events]
        for routing_key, body in events:
            for queue in {binding.queue for binding in bindings if binding.matches(routing_key)}:
                await self.queue(queue).send(body, ttl=TRANSIENT_S)
        topic = self.topic(exchange)
        with suppress(NoSuchQueue):
            await topic.publish_many([topic.prepare(body, routing_key=routing_key) for routing_key, body in events], ttl=TRANSIENT_S)

    async def _send(self, queue: str, send: Send, options: JobOptions) -> None:
        message = send.message
        options = {**options, "priority": self._priority(message)}
        if message.is_result:
            options["ttl"] = WORKER.rpc_ttl_s
        if (eta := message.eta) and not message.is_revoked:
            # The key chooses the partition, so a repeat needs it even if the task is due by now.
            options["unique"] = send.unique
            if (wait_s := eta.timestamp() - time.time()) > 0:
                options["at"] = eta
                await self._note_eta(queue, message.headers.get("id"), options["unique"], wait_s)
        await send.id.send(self._partitions_of(queue), send.job(self.url.prefix + queue, options), send.doubt)

    async def _note_eta(self, queue: str, task_id: object, unique: str, wait_s: float) -> None:
        """Stores the key by which `revoke` finds a delayed task from its id."""
        try:
            await self._cache.set(f"{self._eta_prefix(task_id)}{unique}:{queue}", b"", ttl=min(wait_s + OVERDUE_S, wire.TTL_MS_MAX // 1000))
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
                    # The parts of a large task end with the job that is cancelled here.
                    body = await self.large.whole(notice.encode())
                    await postpone(name, Send(notice, body, SendId(f"revoked-{send_id}"), Doubt()))
                    await queue.cancel(send_id)

    async def _waiting(self, queue: str, unique: str) -> wire.PeekedMessage | None:
        """The message with this unique key if it is delayed or ready. A peek for one message after `id - 1` finds its body."""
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
