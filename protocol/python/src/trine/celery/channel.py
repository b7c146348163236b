"""kombu's channel: the verbs of AMQP, on `Broker` and `Intake`.

kombu's virtual channel is no base for this. It encodes bodies in Base64, and returns a message by sending it again.
"""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import kombu
from amqp.protocol import queue_declare_ok_t  # type: ignore[import-untyped]
from kombu.transport import base

from ..errors import InvalidArgument
from .broker import Binding, Send, is_for_replies, reply_queue
from .doubt import Doubt
from .envelope import Envelope
from .events import EventSender
from .intake import Consumer, Intake
from .large import CONTENT_TYPE, NO_PARTS
from .leases import Held, Outcome
from .process import LOG, WORKER
from .send_ids import SendId

if TYPE_CHECKING:
    from .transport import Transport

EXCHANGE_KINDS = frozenset({"direct", "topic", "fanout"})
SEND_ID = "trine_send_id"
SEND_IDS: ContextVar[Iterator[SendId] | None] = ContextVar("trine_send_ids", default=None)
"""The deduplication ids for the next messages, where another process may repeat the same sends."""


class Message(kombu.Message):  # type: ignore[misc]
    envelope: Envelope
    held: Held | None = None
    """None for a broadcast, and for a message that needs no acknowledgement."""
    has_outcome = False
    """Whether the end of its task has been noted for the history."""
    is_retried = False
    """Whether Celery has sent its task again."""
    _decode_error: Exception | None = None

    def decode(self) -> Any:
        try:
            return super().decode()
        except Exception as error:
            self._decode_error = error
            raise

    def ack(self, multiple: bool = False) -> None:
        """Celery acknowledges a message that it cannot decode. As a dead message, it can be redriven after a fix."""
        if self._decode_error or self.errors:
            self.reject()
        else:
            super().ack(multiple)


class Channel(base.StdChannel):  # type: ignore[misc]
    def __init__(self, transport: Transport, channel_id: int) -> None:
        self.connection, self.channel_id = transport, channel_id
        self.closed = False
        self._broker = transport.broker
        self._intake: Intake | None = None
        self._events: EventSender | None = None
        self._consumers: dict[str, Consumer] = {}
        # By delivery tag: the delivery, and the name of its task.
        self._unacked: dict[int, tuple[Held, str | None]] = {}
        self._failures: dict[int, str] = {}
        self._last_tag = 0

    @property
    def intake(self) -> Intake | None:
        """The intake, if this process has opened it. A forked process must leave its parent's deliveries alone."""
        return self._intake if self._intake and self._intake.pid == os.getpid() else None

    def _open_intake(self) -> Intake:
        self._intake = self.intake or Intake(self._broker, self.connection.visibility_s, self.connection.waker.wake)
        return self._intake

    # Declarations.

    def exchange_declare(self, exchange: str, type: str = "direct", **_: object) -> None:
        if type not in EXCHANGE_KINDS:
            raise InvalidArgument(f"the exchange '{exchange}' has the type '{type}': use direct, topic or fanout")
        self.connection.exchange_kinds[exchange] = type

    def queue_declare(self, queue: str = "", passive: bool = False, durable: bool = False, auto_delete: bool = False, **_: object) -> Any:
        """Any queue exists. Only a passive declaration counts its messages, which needs a request and a permission."""
        queue = queue or f"celery-unnamed.{secrets.token_hex(8)}"
        if passive:
            return queue_declare_ok_t(queue, self.connection.run(lambda: self._broker.queue(queue).size()), 0)
        if auto_delete:
            self.connection.listens_to[queue] = ("fanout",) if durable else ("fanout", "topic")
        return queue_declare_ok_t(queue, 0, 0)

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_: object) -> None:
        transport = self.connection
        kind = transport.exchange_kinds.get(exchange, "direct")
        if is_for_replies(exchange):
            transport.reply_queues[queue] = reply_queue(routing_key)
        elif kind in transport.listens_to.get(queue, ()):
            filters = transport.filters.setdefault(queue, {}).setdefault(exchange, set())
            if kind == "topic":
                filters.add(routing_key)
        elif exchange:
            with transport.retries.attempt((exchange, routing_key, queue)):
                transport.sender.bind(exchange, Binding(kind, routing_key, queue))

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", **_: object) -> None:
        for kind in EXCHANGE_KINDS:
            self.connection.run(partial(self._broker.set_binding, exchange, Binding(kind, routing_key, queue), is_bound=False))

    def queue_purge(self, queue: str, **_: object) -> int:
        """Spares the tasks that workers have, and the dead ones."""

        async def purge() -> int:
            purged = self._broker.queue(queue)
            count = await purged.purge("Delayed") + await purged.purge("Ready")
            await self._broker.large.sweep()
            return count

        return self.connection.run(purge)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: object) -> int:
        """An unused, empty queue goes away by itself, so a conditional deletion has nothing to do."""
        return 0 if if_unused or if_empty else self.connection.run(lambda: self._broker.queue(queue).delete())

    def after_reply_message_received(self, queue: str) -> None:
        self.connection.reply_queues.pop(queue, None)
        self.connection.listens_to.pop(queue, None)

    # Sending.

    def prepare_message(
        self,
        body: str | bytes,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> Envelope:
        properties = {} if properties is None else properties
        # kombu passes the same dictionary when it repeats a send whose outcome is unknown.
        if SEND_ID not in properties:
            given = SEND_IDS.get()
            properties[SEND_ID] = next(given) if given else SendId.random()
        payload = body.encode() if isinstance(body, str) else bytes(body)
        return Envelope(payload, content_type, content_encoding, headers or {}, {**properties, "priority": priority or 0})

    def basic_publish(self, message: Envelope, exchange: str = "", routing_key: str = "", **_: object) -> None:
        message.exchange, message.routing_key = exchange or "", routing_key or ""
        send_id = message.properties.pop(SEND_ID, None) or SendId.random()
        body = message.encode()
        if exchange == WORKER.event_exchange and WORKER.pid == os.getpid():
            self._events = self._events or EventSender(self._broker, exchange)
            self._events.send(message.routing_key, body)
            return
        # kombu repeats a control command without limit, so its caller would hang.
        with self.connection.retries.attempt(send_id, may_retry=not message.is_control):
            # An id with a lifetime comes from `SEND_IDS`, so another process may have sent this message already.
            doubt = Doubt(send_id.since) if send_id.keep_s else Doubt()
            self.connection.sender.send(Send(message, body, send_id, doubt))

    def send_again(self, message: Message, *, may_be_second: bool) -> None:
        """Sends a copy of a received message to the queue that it came from."""
        assert message.held
        queue = message.held.queue.removeprefix(self._broker.url.prefix).partition("#")[0]
        self.basic_publish(replace(message.envelope, may_be_second=may_be_second), routing_key=queue)

    # Receiving.

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._open_intake().set_prefetch(prefetch_count)
        self.connection.wake_if_ready()

    def basic_consume(self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: object) -> str:
        intake = self._open_intake()
        consumer = self._consumers[consumer_tag] = Consumer(callback, no_ack)
        exchanges = self.connection.filters.get(queue, {})
        for exchange, filters in exchanges.items():
            self.connection.run(partial(intake.listen, consumer, exchange, sorted(filters)))
        if not exchanges:
            intake.consume(consumer, self.connection.reply_queues.get(queue, queue))
        return consumer_tag

    def basic_cancel(self, consumer_tag: str) -> None:
        consumer = self._consumers.pop(consumer_tag, None)
        if consumer and self.intake:
            self.intake.cancel(consumer)

    def cancel_consumers(self) -> None:
        for tag in list(self._consumers):
            self.basic_cancel(tag)

    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> Message | None:
        while held := self.connection.run(partial(self._open_intake().get, queue)):
            if message := self._message(held.body, held, no_ack):
                return message
        return None

    def deliver(self) -> bool:
        """Passes one message to its consumer. Returns False if there is none."""
        intake = self.intake
        while intake and (arrived := intake.next()):
            consumer, body, held = arrived
            if message := self._message(body, held, consumer.no_ack):
                consumer.callback(message)
                return True
        return False

    def _message(self, body: bytes, held: Held | None, no_ack: bool) -> Message | None:
        """Makes kombu's message of a body. Rejects one that must not run, and returns None for it."""
        tag = self._last_tag = self._last_tag + 1
        try:
            envelope = Envelope.decode(body)
        except ValueError as error:
            self._refuse(held, str(error))
            return None
        if envelope.content_type == CONTENT_TYPE:
            self._refuse(held, NO_PARTS)
            return None
        if envelope.may_be_second and not (held and held.is_redriven):
            remedy = f"run `trine queue redrive {held.queue} --id {held.id}`" if held else "send it again"
            self._refuse(held, f"this task may have run before. If it has not, {remedy}. Its id is {envelope.headers.get('id')}")
            return None
        if held:
            self._unacked[tag] = (held, envelope.task)
        if no_ack:
            self.basic_ack(tag)
        if envelope.is_revoked:
            from celery.worker import state  # type: ignore[import-untyped]

            state.revoked.add(envelope.headers.get("id"))
        is_redelivered = envelope.may_be_second or bool(held and held.is_redelivered)
        route = {"exchange": envelope.exchange, "routing_key": envelope.routing_key, "redelivered": is_redelivered}
        content = (envelope.content_type, envelope.content_encoding)
        message = Message(envelope.payload, tag, *content, route, envelope.properties, envelope.headers, channel=self)
        message.envelope, message.held = envelope, None if no_ack else held
        return message

    def _refuse(self, held: Held | None, reason: str) -> None:
        LOG.error("a message is rejected: %s", reason)
        if held:
            self._open_intake().settle(held, "reject", reason)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        tags = [tag for tag in self._unacked if tag <= delivery_tag] if multiple else [delivery_tag]
        for tag in tags:
            self._settle(tag, "ack")

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        self._settle(delivery_tag, "requeue" if requeue else "reject")

    def give_back(self, delivery_tag: int) -> None:
        """Returns a message to its place in the queue, without using an attempt."""
        self._settle(delivery_tag, "give back")

    def decline(self, delivery_tag: int, reason: str) -> None:
        """Leaves a message to other workers for a while, without using an attempt."""
        self._failures[delivery_tag] = reason
        self._settle(delivery_tag, "decline")

    def note_failure(self, delivery_tag: int, error: BaseException) -> None:
        """Remembers a task's error, which becomes the reason if its message is rejected."""
        if delivery_tag in self._unacked:
            self._failures[delivery_tag] = f"{type(error).__name__}: {error}"

    def _settle(self, tag: int, outcome: Outcome) -> None:
        held, task = self._unacked.pop(tag, (None, None))
        failure = self._failures.pop(tag, "")
        if held and (intake := self.intake):
            intake.settle(held, outcome, "" if outcome == "ack" else failure or _why_rejected(task))
            self.connection.wake_if_ready()

    def close(self) -> None:
        if self.closed:
            return
        self.closed = True
        self.connection.channels.remove(self)
        self.cancel_consumers()
        self._unacked.clear()
        if self.intake:
            self.intake.close()
        if self._events and WORKER.pid == os.getpid():
            self._events.flush()


def _why_rejected(task: str | None) -> str:
    """Celery gives no reason, but it rejects a message that it cannot run while it handles the exception."""
    error = sys.exc_info()[1]
    if isinstance(error, KeyError) and error.args == (task,):
        return f"unknown task '{task}'"
    return f"{type(error).__name__}: {error}" if isinstance(error, Exception) else "rejected by its task or its worker"
