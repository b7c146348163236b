"""Topics, which copy each message to their subscribed queues.

    orders = t.topic("orders")
    await orders.declare()
    await orders.subscribe("billing", "*.paid")
    await orders.publish({"order": 17}, routing_key="eu.paid")
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache, partial
from typing import TYPE_CHECKING

from . import wire
from ._client.client import Caller
from ._client.probes import probing
from ._leases.conditions import LEFT_OUT, check_conditions
from ._leases.hold import Duration, ms
from ._runtime.unawaited import must_be_awaited
from .errors import Forbidden, InvalidArgument, NoSuchQueue, TrineError
from .jobs import Job, JobOptions, Options, Prepared, Sent, checked, manage
from .jobs.batches import Outgoing, errors_of, sent_of
from .jobs.options import headers_to_wire, with_headers
from .listener import ROUTING_KEY_HEADER, Listener
from .locks import Held, if_token_of
from .values.bodies import to_bytes

if TYPE_CHECKING:
    from typing_extensions import Unpack

LOG = logging.getLogger("trine.topics")
# The signs of another system's syntax in a filter, each with its advice. The node's side is `filter_warning` in the Rust crate.
FOREIGN_SYNTAX = {
    r"(^|[./])>([./]|$)|^%|%$": "'#' stands for any number of words",
    r"(^|[./])\+([./]|$)": "dots separate the words, and '*' stands for one word",
    r"[,|; ]": "give each alternative as a filter of its own",
    r"[\\^\[(?]|\$$": "the only wildcards are the words '*' and '#'",
}


class TopicStatus(wire.TopicShown):
    """A topic with its subscriptions and its settings.

    line: Its summary.
    subscriptions: Each has its `queue`, `filters`, `backlog` and `error`.
    refuse_unrouted: Whether it refuses a message that matches no subscription.
    adopted: The adopted messages that it keeps for new subscriptions.
    """

    refuse_unrouted: bool = False
    adopted: int = 0


class Topic:
    """A topic. Each subscribed queue gets its messages once and in order."""

    def __init__(self, caller: Caller, name: str) -> None:
        self._caller, self._name = caller, name
        self._can_block = caller.can_block

    @property
    def name(self) -> str:
        """The name of the topic."""
        return self._name

    async def declare(self, *, refuse_unrouted: bool | None = None) -> bool:
        """Creates the topic, unless it exists. Returns whether it is new.

        refuse_unrouted: Whether a message that matches no subscription raises `InvalidArgument` with the reason "unrouted", instead of
            being dropped. None keeps the setting, which is False at first.
        """
        return (await self._caller.call(wire.DeclareTopic(self._name, refuse_unrouted))).made

    @must_be_awaited
    async def publish(
        self, body: object, *, routing_key: str = "", if_token: Held = LEFT_OUT, if_delivery: Job = LEFT_OUT, **options: Unpack[Options]
    ) -> Sent:
        """Publishes a message, with the arguments of `Queue.send`. Raises `NoSuchQueue` unless the topic is declared. The answer's
        `subscriptions` tells how many queues get it.

        body: As for `Queue.send`, or the call of a task from `Task.prepare`.
        routing_key: Words between dots, which the filters of subscriptions match.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        (sent,) = await self._publish([self.prepare(body, routing_key=routing_key, **options)], if_token, if_delivery)
        return sent

    @must_be_awaited
    async def publish_many(
        self,
        bodies: Iterable[object],
        *,
        routing_key: str = "",
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        **options: Unpack[Options],
    ) -> list[Sent]:
        """Publishes all messages or none: 256 at most, with 1 MiB in all. The arguments are those of `publish`, and apply to each message.
        A `dedup_id` gets each message's index as a suffix.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        if isinstance(bodies, (str, bytes, bytearray, memoryview, Mapping)):
            raise TypeError(f"`publish_many` takes several bodies, and would take this {type(bodies).__name__} apart: use `publish`, or a list")
        dedup_id = options.get("dedup_id")
        messages = []
        for index, body in enumerate(bodies):
            if dedup_id:
                options["dedup_id"] = f"{dedup_id}:{index}"
            messages.append(self.prepare(body, routing_key=routing_key, **options))
        return await self._publish(messages, if_token, if_delivery) if messages else []

    def prepare(self, body: object, *, routing_key: str = "", **options: Unpack[Options]) -> Prepared:
        """A message with a routing key and options of its own, for `publish_many` or for a schedule."""
        earlier: JobOptions = {}
        if isinstance(body, Prepared):
            job, earlier = body.outgoing
            if job.unique:
                raise ValueError("a topic has no unique jobs: prepare the call with options(unique=''), and use a dedup_id")
            body = job.enqueue.body
        headers = {**(earlier.get("headers") or {}), **(options.get("headers") or {})}
        if routing_key:
            headers[ROUTING_KEY_HEADER] = routing_key
        merged: JobOptions = {**checked(earlier, JobOptions), **checked(options), "headers": headers}
        return Prepared(self._name, to_bytes(body), None, merged)

    async def _publish(self, messages: Sequence[Prepared], if_token: Held | None, if_delivery: Job | None) -> list[Sent]:
        delivery = if_delivery.claim.named if if_delivery else None
        batch = partial(wire.EnqueueBatch, self._name, atomic=True, if_token=if_token_of(if_token), if_delivery=delivery)

        async def send(trace: Sequence[wire.Header]) -> wire.PublishedBatch:
            return await self._caller.call(wire.Publish(batch([_with_trace(message.outgoing, trace) for message in messages])))

        answer = await with_headers(self._name, (message.outgoing.job.enqueue.body for message in messages), {}, send)
        for error in errors_of(answer.batch.refused).values():
            raise error
        published = sent_of(self._name, answer.batch, len(messages))
        for sent, count in zip(published, answer.subscriptions):
            sent.subscriptions = count
        return published

    async def subscribe(self, queue: str, *filters: str, lease: Duration = 0, temporary: bool = False) -> bool:
        """Gives a queue the messages that are published from now on, or replaces its subscription. Returns whether that is new.

        filters: The queue gets the messages whose routing key matches any of these, or all if there are none. The word `*` matches one word,
            and `#` any number of words. A filter that seems to have another system's syntax is logged as a warning.
        lease: The subscription ends unless this call is repeated within this time; 0 for never.
        temporary: The messages of the queue are removed when the subscription ends. Its name has to begin with `TOPIC.listener-`.
        """
        # The cluster cannot check this, because the queue may be in another group than the topic. A call with a lease may be a renewal,
        # which must not depend on another group, so it skips the check.
        if not lease and await self._is_known_topic(queue):
            raise InvalidArgument(f"'{queue}' is a topic, and only queues can subscribe: name a queue")
        _warn_of_syntax(self._name, filters)
        return (await self._caller.call(wire.SubscribeQueue(self._name, queue, filters, ms(lease), temporary))).made

    async def _is_known_topic(self, name: str) -> bool:
        try:
            await self._caller.call(wire.ShowTopic(name))
        except TrineError:
            return False
        return True

    async def unsubscribe(self, queue: str) -> wire.QueueUnsubscribed:
        """Ends a subscription. The answer says whether it `existed`, and how many messages were `dropped` on their way to the queue."""
        try:
            with probing():
                return await self._caller.call(wire.UnsubscribeQueue(self._name, queue))
        except Forbidden:
            # A client without permission on the queue may still end the subscription if it has `queue:manage` on the topic.
            return await self._caller.call(wire.UnsubscribeQueue(self._name, queue, as_manager=True))

    def listen(self, *filters: str) -> Listener:
        """A subscription of this process, for `async with`. The filters are those of `subscribe`."""
        _warn_of_syntax(self._name, filters)
        return Listener(self._caller, self._name, filters)

    async def show(self) -> TopicStatus:
        """The topic's summary, subscriptions and settings."""
        described = await self._caller.call(wire.DescribeTopic(self._name))
        status = TopicStatus(*described.shown)
        status.refuse_unrouted, status.adopted = described.refuse_unrouted, described.adopted
        return status

    async def delete(self) -> bool:
        """Removes the topic with its subscriptions and its backlog, and returns whether it existed. A queue of this name stays."""
        try:
            await self.show()
        except NoSuchQueue:
            return False
        await manage.delete(self._caller, self._name)
        return True


def _warn_of_syntax(topic: str, filters: Sequence[str]) -> None:
    for text in filters:
        # The node refuses a filter that is no text.
        advice = [advice for signs, advice in FOREIGN_SYNTAX.items() if isinstance(text, str) and re.search(signs, text)]
        if advice:
            _warn_once(f"topic '{topic}': the filter '{text}' seems to have another system's syntax, which counts as plain text: {advice[0]}")


@lru_cache(maxsize=1000)
def _warn_once(warning: str) -> None:
    """A subscription with a lease is repeated all the time."""
    LOG.warning("%s", warning)


def _with_trace(message: Outgoing, trace: Sequence[wire.Header]) -> wire.BatchMessage:
    own = message.options["headers"]
    headers = own if "traceparent" in own else {**dict(trace), **own}
    return wire.BatchMessage(message.job.enqueue.body, headers_to_wire(headers), message.job.enqueue.options)
