"""kombu's channel: the verbs of AMQP, on `Broker` and `Intake`. `declarations` has those that declare and remove.

kombu's virtual channel is no base for this. It encodes bodies in Base64, and returns a message by sending it again.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import partial
from typing import TYPE_CHECKING, Any

import kombu

from .._deliveries.holder import Held, Outcome
from .batch import COLLECTING, PublishBatch, open_group
from .broker import Send
from .declarations import Declarations
from .envelope import Envelope
from .events import events_of, flush_events
from .intake import Consumer, Intake
from .large import CONTENT_TYPE, NO_PARTS
from .process import LOG, WORKER
from .send_ids import NOT_NUMBERED, SEND_ID, SendId
from .settings import warn_once

if TYPE_CHECKING:
    from .transport import Transport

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


class Channel(Declarations):
    def __init__(self, transport: Transport, channel_id: int) -> None:
        self.connection, self.channel_id = transport, channel_id
        self.closed = self._has_sent_events = False
        self._broker = transport.broker
        self._intake: Intake | None = None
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
        self._intake = self.intake or Intake(self._broker, self.connection.visibility_s, self.connection.queue_order, self.connection.waker.wake)
        return self._intake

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
            properties[SEND_ID] = next(given) if given else NOT_NUMBERED if COLLECTING.get() else SendId.random()
        payload = body.encode() if isinstance(body, str) else bytes(body)
        return Envelope(payload, content_type, content_encoding, headers or {}, {**properties, "priority": priority or 0})

    def basic_publish(self, message: Envelope, exchange: str = "", routing_key: str = "", **_: object) -> None:
        send = Send.of(message, exchange, routing_key)
        if batch := COLLECTING.get():
            batch.add(send)
            return
        if unsent := open_group():
            unsent.flush()
        if message.is_sent_event or (exchange == WORKER.event_exchange and WORKER.pid == os.getpid()):
            self._has_sent_events = True
            events_of(self._broker, exchange).send(message.routing_key, send.body)
            return
        # kombu repeats a control command without limit, so its caller would hang.
        with self.connection.retries.attempt(send.id, may_retry=not message.is_control):
            self.connection.sender.send(send)

    def create_publish_batch(self, max_size: int) -> PublishBatch:
        return PublishBatch(self, max_size)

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
        kinds, exchanges = self.connection.exchange_kinds, self.connection.filters.get(queue, {})
        fanouts = {exchange: keys for exchange, keys in exchanges.items() if kinds.get(exchange) == "fanout"}
        if fanouts:
            callback = partial(self._pass_if_matching, fanouts, callback)
        consumer = self._consumers[consumer_tag] = Consumer(callback, no_ack)
        for exchange, routing_keys in exchanges.items():
            self.connection.run(partial(intake.listen, consumer, exchange, [] if exchange in fanouts else sorted(routing_keys)))
        if not exchanges:
            self._warn_of_sharing(queue)
            intake.consume(consumer, self.connection.reply_queues.get(queue, queue))
        return consumer_tag

    def _pass_if_matching(self, fanouts: dict[str, set[str]], callback: Callable[[Any], object], message: Message) -> None:
        """In AMQP, a fanout exchange ignores routing keys. On Redis, that of a binding is a pattern unless `fanout_patterns` is off."""
        settings, exchange, routing_key = self.connection.settings, message.envelope.exchange, message.envelope.routing_key
        if exchange in fanouts and not any(fnmatchcase(routing_key, pattern.replace("#", "*")) for pattern in fanouts[exchange]):
            if settings.fanout_patterns:
                return
            if settings.is_from_redis and settings.fanout_patterns is None:
                warn_once(
                    f"a queue on the fanout exchange '{exchange}' gets messages whose routing key is not its own, unlike on Redis: "
                    "set the transport option fanout_patterns to True to leave those out, or to False to keep them"
                )
        callback(message)

    def _warn_of_sharing(self, queue: str) -> None:
        transport = self.connection
        is_on_fanout = any(transport.exchange_kinds.get(exchange) == "fanout" for exchange, _ in transport.bindings.get(queue, ()))
        if is_on_fanout and transport.settings.is_from_redis:
            warn_once(
                f"the consumers of the durable queue '{queue}' share the messages of its fanout exchange, while on Redis each gets a copy: "
                "declare it with durable=False for that"
            )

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

    def basic_recover(self, requeue: bool = False) -> None:
        if not requeue:
            raise NotImplementedError("as on Redis, messages can only be recovered into their queues: pass requeue=True")
        for tag in list(self._unacked):
            self.give_back(tag)

    def flow(self, active: bool = True) -> None:
        raise NotImplementedError("as on Redis, a channel cannot be paused: cancel its consumers, or use `trine queue pause`")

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
        if self._has_sent_events and WORKER.pid == os.getpid():
            flush_events()


def _why_rejected(task: str | None) -> str:
    """Celery gives no reason, but it rejects a message that it cannot run while it handles the exception."""
    error = sys.exc_info()[1]
    if isinstance(error, KeyError) and error.args == (task,):
        return f"unknown task '{task}'"
    return f"{type(error).__name__}: {error}" if isinstance(error, Exception) else "rejected by its task or its worker"
