"""Maps kombu's queues, exchanges and bindings to Trine, and sends a message to its targets. Everything here is safe to repeat.

| in kombu | in Trine, after the prefix |
| --- | --- |
| a queue | the queue of that name |
| the bindings of an exchange | the key `celery-bindings:EXCHANGE`, by which the producer chooses the queues |
| a temporary queue for broadcasts | a listener of the topic `celery-exchange.EXCHANGE` |
| the replies to a control command, or the results of `rpc://` | the queue `celery-reply.ID`, whose messages expire |
| a task with an ETA | a delayed job with a unique key: see `delayed` |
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
from functools import partial
from typing import NamedTuple

from celery_trine import REPLY_PREFIX

from .. import wire
from ..cache import Cache
from ..errors import Forbidden, NoSuchQueue, QueueDraining, QueueFull, TooLarge, TrineError
from ..jobs import JobOptions, Queue
from ..jobs.batches import Outgoing, send_many
from ..jobs.partitions import Partitions, Sent
from ..jobs.sending import submission, together
from ..listener import ROUTING_KEY_HEADER
from ..topics import Topic
from .delayed import DelayedTasks, Found, key_beside
from .doubt import Doubt
from .envelope import Envelope
from .large import LargeMessages, Owner, is_large
from .process import WORKER, caller_of
from .send_ids import SEND_ID, SendId
from .settings import Settings, warn_once
from .shortcut import shortcut_of
from .url import Url

# How long a control command, its reply or an event waits for a reader. Celery gives its control queues the same time.
TRANSIENT_S = 300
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

    @classmethod
    def of(cls, message: Envelope, exchange: str | None, routing_key: str | None) -> Send:
        message.exchange, message.routing_key = exchange or "", routing_key or ""
        send_id = message.properties.pop(SEND_ID, None) or SendId.random()
        # An id with a lifetime comes from `SEND_IDS`, so another process may have sent this message already.
        return cls(message, message.encode(), send_id, Doubt(send_id.since) if send_id.keep_s else Doubt())

    @property
    def can_share_commit(self) -> bool:
        message = self.message
        return not (is_large(self.body) or message.is_control or message.is_result)

    @property
    def unique(self) -> str:
        """A unique key that no other message has."""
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
    def __init__(self, url: Url, settings: Settings | None = None) -> None:
        self.url = url
        self._settings = settings or Settings(url)
        self.caller = caller_of(url)
        self._cache = Cache(self.caller)
        self.large = LargeMessages(self.caller, url.prefix)
        self.delayed = DelayedTasks(self.caller, url.prefix)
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

        if (binding in await self.bindings(exchange)) != is_bound:
            await self._cache.update(self._bindings_key(exchange), change)

    def _bindings_key(self, exchange: str) -> str:
        return f"{self.url.prefix}celery-bindings:{exchange}"

    async def bindings(self, exchange: str) -> list[Binding]:
        return _bindings_in(await self._cache.get(self._bindings_key(exchange)))

    def try_publish(self, send: Send) -> bool:
        """Sends a plain task from the caller's thread (see `shortcut`). Returns False if the message has to go through `publish`."""
        message = send.message
        is_plain_task = message.task and not message.exchange and not message.headers.get("eta")
        if not is_plain_task or is_large(send.body):
            return False
        if send.doubt or time.time() > send.doubt.valid_until:
            return False
        enqueue = self._plain_request(self.url.prefix + message.routing_key, send)
        return shortcut_of(self.url).attempt(send.id.request(wire.Submit(enqueue)) if send.id.keep_s else enqueue, send.doubt)

    async def targets(self, send: Send) -> list[str]:
        """The queues and the topic to which its exchange routes a message. A large broadcast is refused here, before any queue has it."""
        message = send.message
        exchange, routing_key = message.exchange, message.routing_key
        if is_for_replies(exchange):
            return [reply_queue(routing_key)]
        bindings = await self.bindings(exchange)
        matching = [binding for binding in bindings if binding.matches(routing_key)]
        targets = sorted({binding.queue for binding in matching})
        is_direct = any(binding.kind == "direct" for binding in bindings)
        if is_direct and not targets and (unrouted := self._settings.unrouted_queue):
            return [unrouted]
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
            await self.large.send(Owner(name, send.unique), send.body, lambda stub: self._send_under(send.unique, target, send.with_message(stub)))
        else:
            options = self._options(send)
            if (await self._send(target, send, options)).duplicate and "unique" in options:
                await self._send_beside_holder(target, send, options)

    async def routes(self, sends: Sequence[Send]) -> list[list[str]]:
        """The `targets` of each message. None of them is large."""
        known: dict[tuple[str, str, bool], list[str]] = {}
        routes = []
        for send in sends:
            message = send.message
            route = (message.exchange, message.routing_key, bool(message.task))
            if route not in known:
                known[route] = await self.targets(send) if message.exchange else [message.routing_key]
            routes.append(known[route])
        return routes

    async def publish_many(self, sends: Sequence[Send]) -> None:
        """Sends messages in one batch for each queue. Their ids have no lifetime, because a batch has no room for that."""
        by_target: dict[str, list[Send]] = {}
        for send, targets in zip(sends, await self.routes(sends)):
            for target in targets:
                by_target.setdefault(target, []).append(send)
        await _all([self._publish_to(target, its_sends) for target, its_sends in by_target.items()])

    async def _publish_to(self, target: str, sends: Sequence[Send]) -> None:
        name = self.url.prefix + target
        if target == _topic_of(sends[0].message.exchange):
            await together([partial(self._broadcast, target, send) for send in sends])
            return
        messages = [self._outgoing(name, send) for send in sends]
        answers = await send_many(self._partitions_of(target), messages)
        clashing = [(send, options) for send, (job, options), sent in zip(sends, messages, answers) if sent.duplicate and job.unique]
        await together([partial(self._send_beside_holder, target, send, options) for send, options in clashing])

    def _outgoing(self, queue: str, send: Send) -> Outgoing:
        if send.message.headers.get("eta"):
            options = self._options(send)
            return Outgoing(send.job(queue, options), options)
        return Outgoing(wire.Submit(self._plain_request(queue, send)), {})

    def _plain_request(self, queue: str, send: Send) -> wire.Enqueue:
        """The request for a message without an ETA or a doubt. It takes a fraction of the time of `Send.job`."""
        return wire.Enqueue(queue, send.body, None, wire.EnqueueOptions(self._priority(send.message), dedup_id=send.id.text))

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
        bindings = await self.bindings(exchange)
        events = [(routing_key, await self.large.expiring(body, TRANSIENT_S)) for routing_key, body in events]
        for queue in {binding.queue for binding in bindings}:
            own = [binding for binding in bindings if binding.queue == queue]
            bodies = [body for routing_key, body in events if any(binding.matches(routing_key) for binding in own)]
            await self.queue(queue).send_many(bodies, ttl=TRANSIENT_S)
        topic = self.topic(exchange)
        with suppress(NoSuchQueue):
            if await _may_have_listeners(topic):
                await topic.publish_many([topic.prepare(body, routing_key=routing_key) for routing_key, body in events], ttl=TRANSIENT_S)

    async def _send(self, queue: str, send: Send, options: JobOptions) -> Sent:
        return await send.id.send(self._partitions_of(queue), send.job(self.url.prefix + queue, options), send.doubt)

    async def _send_beside_holder(self, queue: str, send: Send, options: JobOptions) -> None:
        """Repeats a send that was answered as a duplicate, since another message with its task id may hold its unique key."""
        await self._send_under(key_beside(options["unique"], send.unique, self._partitions_of(queue)), queue, send)

    async def _send_under(self, unique: str, queue: str, send: Send) -> None:
        """Sends a message under a unique key of its own, which `revoke` could not guess."""
        options: JobOptions = {**self._options(send), "unique": unique}
        if "at" in options:
            await self.delayed.note(send.message.headers.get("id"), queue, unique, options["at"])
        await self._send(queue, send, options)

    def _options(self, send: Send) -> JobOptions:
        message = send.message
        options: JobOptions = {"priority": self._priority(message)}
        if message.is_result:
            options["ttl"] = WORKER.rpc_ttl_s
        if (eta := message.eta) and not message.is_revoked:
            # The key chooses the partition, so a repeat needs it even if the task is due by now.
            options["unique"] = self.delayed.unique_key(message)
            if eta.timestamp() > time.time():
                options["at"] = eta
        return options

    def _priority(self, message: Envelope) -> int:
        if message.is_revoked:
            return wire.PRIORITY_MAX
        priority = max(int(message.properties.get("priority") or 0), 0)
        if self.url.priorities == "redis":
            return REDIS_PRIORITY_MAX - self._settings.step_of(min(priority, REDIS_PRIORITY_MAX))
        if priority and self._settings.is_from_redis:
            warn_once(
                "the transport options are for Redis, where priority 0 runs first, but on Trine the highest runs first: "
                "add priorities=redis to the broker's URL to keep Redis's order, or priorities=rabbitmq to keep this one"
            )
        return min(self._settings.step_of(priority), wire.PRIORITY_MAX)

    async def revoke(self, task_ids: Sequence[str], postpone: Callable[[str, Send], Awaitable[None]]) -> None:
        """Cancels the tasks that were sent with an ETA, and that no worker has yet."""
        await together([partial(self._replace_by_notice, found, postpone) for found in await self.delayed.find(task_ids)])

    async def _replace_by_notice(self, found: Found, postpone: Callable[[str, Send], Awaitable[None]]) -> None:
        """Only a worker can store the state, send the signal and the event, and fail the task's chord. It gets a copy to discard."""
        queue, notice = self.queue(found.queue), Envelope.decode(found.body)
        notice.is_revoked, notice.exchange, notice.routing_key = True, "", found.queue
        try:
            # A replacement needs no room in its queue, and so pushes out no other task.
            await queue.send(notice.encode(), priority=self._priority(notice), unique=found.unique, replace=True)
        except (QueueFull, QueueDraining):
            # The parts of a large task end with the job that is cancelled here.
            body = await self.large.whole(notice.encode())
            await postpone(found.queue, Send(notice, body, SendId(f"revoked-{found.id}-{found.unique}"), Doubt()))
            await queue.cancel(found.unique)


async def _may_have_listeners(topic: Topic) -> bool:
    """This read saves a commit, which a publish costs even if it is refused or dropped."""
    try:
        return bool((await topic.show()).subscriptions)
    except Forbidden:
        return True


async def _all(work: Sequence[Awaitable[object]]) -> None:
    """Runs all of it at once and to its end, and then raises the first error."""
    for outcome in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


def _bindings_in(stored: bytes | None) -> list[Binding]:
    return [Binding(*fields) for fields in json.loads(stored or b"[]")]
