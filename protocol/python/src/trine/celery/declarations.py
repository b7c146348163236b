"""The verbs of kombu's channel that declare and remove exchanges, queues and bindings.

Any queue exists, so a declaration only decides how a queue gets the messages of an exchange:

| the queue | how it gets them |
| --- | --- |
| is temporary, on a fanout exchange | as a listener of the exchange's topic, which ends with its process |
| is deleted automatically and is not durable, on a topic exchange | the same, with its routing keys as filters |
| receives Celery's events | the same |
| has the replies to control commands | by its routing key |
| any other | by a binding in the cache, which stays until it is removed |

A *temporary* queue is not durable, expires, or is deleted automatically.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, NamedTuple

from amqp.protocol import queue_declare_ok_t  # type: ignore[import-untyped]
from celery.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]
from kombu import exceptions
from kombu.transport import base

from celery_trine import REPLY_PREFIX

from ..errors import InvalidArgument
from .broker import Binding, is_for_replies, reply_queue
from .process import WORKER

if TYPE_CHECKING:
    from .transport import Transport

EXCHANGE_KINDS = frozenset({"direct", "topic", "fanout"})
# Celery's default for `event_queue_prefix`. On Redis, the exchange of such a queue is a fanout.
EVENT_QUEUE_PREFIX = "celeryev."


class Lifetime(NamedTuple):
    """What a declaration says about the end of a queue."""

    durable: bool = True
    auto_delete: bool = False
    expires: bool = False

    def listens_to(self, kind: str) -> bool:
        """Tasks must not be copied to every worker by mistake, so this is strict for any exchange but a fanout."""
        if kind == "fanout":
            return self.auto_delete or self.expires or not self.durable
        return kind == "topic" and self.auto_delete and not self.durable


class Declared:
    """The answer to a declaration, like AMQP's tuple. Counting needs a request and a permission, so it waits until somebody asks."""

    consumer_count = 0

    def __init__(self, queue: str, count: Callable[[], int]) -> None:
        self.queue, self._count = queue, count

    @cached_property
    def message_count(self) -> int:
        return self._count()

    def __getitem__(self, index: int) -> Any:
        return self.queue if index == 0 else tuple(self)[index]

    def __iter__(self) -> Iterator[Any]:
        return iter((self.queue, self.message_count, self.consumer_count))

    def __len__(self) -> int:
        return 3


class Declarations(base.StdChannel):  # type: ignore[misc]
    connection: Transport

    def exchange_declare(self, exchange: str, type: str | None = "direct", passive: bool = False, **_: object) -> None:
        kinds, kind = self.connection.exchange_kinds, type or "direct"
        if kind not in EXCHANGE_KINDS:
            raise InvalidArgument(f"the exchange '{exchange}' has the type '{kind}': use direct, topic or fanout")
        if not passive:
            kinds[exchange] = kind
        elif exchange not in kinds:
            raise exceptions.ChannelError(f"NOT_FOUND - no exchange '{exchange}' was declared on this connection")

    def exchange_delete(self, exchange: str, **_: object) -> None:
        """Removes the bindings of its empty queues, as on Redis."""
        transport = self.connection
        for binding in transport.run(partial(transport.broker.bindings, exchange)):
            if not self._count(binding.queue):
                self.queue_unbind(binding.queue, exchange, binding.routing_key)
        transport.exchange_kinds.pop(exchange, None)

    def exchange_bind(self, *_: object, **__: object) -> None:
        raise NotImplementedError("as on Redis, an exchange cannot be bound to another: bind the queues to both")

    exchange_unbind = exchange_bind

    def get_exchanges(self) -> list[str]:
        return list(self.connection.exchange_kinds)

    def list_bindings(self) -> Iterator[tuple[str, str, str]]:
        """The queue, exchange and routing key of each stored binding of the exchanges that this connection has declared."""
        for exchange in self.get_exchanges():
            for binding in self.connection.run(partial(self.connection.broker.bindings, exchange)):
                yield binding.queue, exchange, binding.routing_key

    def prepare_queue_arguments(self, arguments: Mapping[str, Any], **options: object) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(
        self,
        queue: str = "",
        passive: bool = False,
        durable: bool = False,
        auto_delete: bool = False,
        arguments: Mapping[str, Any] | None = None,
        **_: object,
    ) -> Any:
        """Of the arguments, Redis reads only `x-expires`."""
        queue = queue or f"celery-unnamed.{secrets.token_hex(8)}"
        if passive:
            return queue_declare_ok_t(queue, self._count(queue), 0)
        self.connection.lifetimes[queue] = Lifetime(durable, auto_delete, (arguments or {}).get("x-expires") is not None)
        # kombu asks for the count of a worker's control queue, which is a listener. No permission has to cover the worker's name.
        if queue.endswith(".pidbox"):
            return queue_declare_ok_t(queue, 0, 0)
        return Declared(queue, partial(self._count, queue))

    def _count(self, queue: str) -> int:
        return self.connection.run(self.connection.broker.queue(queue).size)

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_: object) -> None:
        transport = self.connection
        kind, lifetime = transport.exchange_kinds.get(exchange, "direct"), transport.lifetimes.get(queue, Lifetime())
        binding = Binding(kind, routing_key, queue)
        is_for_events = kind == "topic" and lifetime.expires and (exchange == WORKER.event_exchange or queue.startswith(EVENT_QUEUE_PREFIX))
        if is_for_replies(exchange):
            transport.reply_queues[queue] = reply_queue(routing_key)
        elif lifetime.listens_to(kind) or is_for_events:
            # The queue may have been durable before. Its binding would fill it for ever, since a listener does not read it.
            if queue not in transport.filters and not lifetime.auto_delete:
                transport.run(partial(transport.broker.set_binding, exchange, binding, is_bound=False))
            transport.filters.setdefault(queue, {}).setdefault(exchange, set()).add(routing_key)
        elif exchange:
            self._check_lasting(queue)
            with transport.retries.attempt((exchange, routing_key, queue)):
                transport.sender.bind(exchange, binding)
            transport.bindings.setdefault(queue, set()).add((exchange, routing_key))

    def _check_lasting(self, queue: str) -> None:
        """Refuses an expiry for a queue that gets a stored binding. The results of `rpc://` expire one by one."""
        if self.connection.lifetimes.get(queue, Lifetime()).expires and not queue.startswith(REPLY_PREFIX):
            remedy = "remove `expires` or `x-expires`. An empty queue goes away by itself, and `trine queue declare --messages-max` bounds a full one"
            raise ImproperlyConfigured(f"the queue '{queue}' cannot expire, since it is not on a fanout exchange: {remedy}")

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", **_: object) -> None:
        transport = self.connection
        for kind in EXCHANGE_KINDS:
            transport.run(partial(transport.broker.set_binding, exchange, Binding(kind, routing_key, queue), is_bound=False))
        transport.bindings.get(queue, set()).discard((exchange, routing_key))

    def queue_purge(self, queue: str, **_: object) -> int:
        """Spares the tasks that workers have, the dead ones, and those whose ETA has not come. On Redis, workers have those too."""
        broker = self.connection.broker

        async def purge() -> int:
            count = await broker.queue(queue).purge("Ready")
            await broker.large.sweep()
            return count

        return self.connection.run(purge)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: object) -> int:
        """Also removes the bindings that this connection has declared. An empty queue goes away by itself."""
        transport = self.connection
        if if_unused and not if_empty:
            raise InvalidArgument("Trine cannot tell whether a queue is unused, and Redis deletes it anyway: pass if_empty, or no condition")
        if if_empty and self._count(queue):
            return 0
        for exchange, routing_key in list(transport.bindings.get(queue, ())):
            self.queue_unbind(queue, exchange, routing_key)
        for declared in (transport.bindings, transport.filters, transport.lifetimes):
            declared.pop(queue, None)
        return 0 if if_empty else transport.run(transport.broker.queue(queue).delete)

    def after_reply_message_received(self, queue: str) -> None:
        self.connection.reply_queues.pop(queue, None)
        self.connection.lifetimes.pop(queue, None)
