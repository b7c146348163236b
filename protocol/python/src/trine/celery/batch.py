"""Collects the messages of a `group`, or of kombu's `Producer.batch`, so that they share their commits.

    GroupProducer.publish --> kombu --> Channel.basic_publish --> Batch.add ... Batch.flush --> Sender.send_together

A batch is flushed when it is full, at its end, and before any other send of the same thread. A group may come from a slow generator, so a
second thread flushes what has waited for `HOLD_S`. The first error ends the batch, and its caller gets it from the next call.

The event `task-sent` waits behind its task, and is passed on only when that is stored. The signal `after_task_publish` cannot wait like that:
its receivers expect to run right after those of `before_task_publish`. So a task that has such a receiver is sent by itself.
"""

from __future__ import annotations

import itertools
import math
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from celery import signals  # type: ignore[import-untyped]
from celery.exceptions import SoftTimeLimitExceeded  # type: ignore[import-untyped]

from .. import wire
from .broker import Send
from .envelope import Envelope
from .events import events_of
from .failures import Failed, Repeatable, Retries
from .send_ids import Stream

if TYPE_CHECKING:
    from .transport import Transport

# Long enough for Celery to fill most of a batch.
HOLD_S = 0.1

GROUP: ContextVar[Batch | None] = ContextVar("trine_group", default=None)
"""The batch of the group that this thread is sending."""
COLLECTING: ContextVar[Batch | None] = ContextVar("trine_collecting", default=None)
"""The same, but only while kombu passes on a member. A generator or a signal's receiver may send other tasks in between."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: GROUP.set(None))


class Batch:
    def __init__(self, transport: Transport, count_max: int = wire.BATCH_MAX) -> None:
        self.retry_policy: Mapping[str, Any] | None = None
        """None if a failed send is not to be repeated."""
        self._transport, self._count_max = transport, min(count_max, wire.BATCH_MAX)
        self._stream = Stream()
        self._sends: list[Send] = []
        self._events: list[Send] = []
        self._bytes = 0
        self._held_since = math.inf
        self._error: BaseException | None = None
        self.is_closed = False
        # Messages are added while the second thread waits for the commit of earlier ones.
        self._changing, self._flushing = threading.RLock(), threading.RLock()

    def add(self, send: Send) -> None:
        if self._error:
            raise self._error
        with self._changing:
            (self._events if send.message.is_sent_event else self._sends).append(send)
            self._bytes += len(send.body)
            if self._held_since == math.inf:
                self._held_since = time.monotonic()
        if len(self._sends) >= self._count_max or self._bytes >= wire.ENQUEUE_BATCH_BYTES_MAX:
            self.flush()

    def flush_if_held(self, seconds: float) -> None:
        if time.monotonic() >= self._held_since + seconds:
            self.flush()

    def flush(self) -> None:
        with self._flushing:
            if self._error:
                raise self._error
            with self._changing:
                sends, events = self._sends, self._events
                self.discard()
            try:
                self._store(sends)
            except BaseException as error:
                self._error = error
                raise
            for event in events:
                events_of(self._transport.broker, event.message.exchange).send(event.message.routing_key, event.body)

    def discard(self) -> None:
        self._sends, self._events, self._bytes, self._held_since = [], [], 0, math.inf

    def close(self) -> None:
        self.discard()
        self.is_closed = True

    def _store(self, sends: Sequence[Send]) -> None:
        sender = self._transport.sender
        for can_share, run in itertools.groupby(self._numbered(sends), attrgetter("can_share_commit")):
            if can_share:
                self._with_retries(partial(sender.send_together, list(run)))
            else:
                for send in run:
                    self._with_retries(partial(sender.send, send))

    def _numbered(self, sends: Sequence[Send]) -> list[Send]:
        """With ordinary ids, a few large groups would fill the cluster's table. An id with a lifetime has to stay as it is."""
        ids = self._stream.next_ids(len(sends))
        return [send if send.id.keep_s else Send(send.message, send.body, send_id, send.doubt) for send, send_id in zip(sends, ids)]

    def _with_retries(self, send: Callable[[], None]) -> None:
        """kombu cannot repeat these sends, because it has been told that they are done."""
        retries = Retries(self.retry_policy or {})
        while True:
            try:
                with retries.attempt(send):
                    return send()
            except Repeatable as error:
                if self.retry_policy is None:
                    raise Failed(str(error)) from error.__cause__


def open_group() -> Batch | None:
    """A copy of the context, as in a task of asyncio, may outlive its group."""
    batch = GROUP.get()
    return None if batch is None or batch.is_closed else batch


class PublishBatch(Batch):
    """The session behind kombu's `Producer.batch`. As on Redis, nothing is repeated, and an exception discards what is not flushed."""

    def __init__(self, channel: Any, max_size: int) -> None:
        super().__init__(channel.connection, max_size)
        self.channel = channel

    def publish(self, message: Envelope, exchange: str = "", routing_key: str = "", **_: object) -> None:
        self.add(Send.of(message, exchange, routing_key))


class GroupProducer:
    """Stands in for kombu's producer while Celery sends the members of a group."""

    def __init__(self, producer: Any) -> None:
        # A group inside another may get the producer of the outer one.
        self.inner: Any = producer.inner if isinstance(producer, GroupProducer) else producer
        self.connection = producer.connection
        self.batch = Batch(self.connection.transport)
        self._declared: dict[str, object] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def publish(self, body: Any, retry: bool = False, retry_policy: Any = None, declare: Any = None, **options: Any) -> Any:
        task = (options.get("headers") or {}).get("task")
        # A task class may keep this producer, and send its task from another thread or when a transaction commits.
        if open_group() is not self.batch or _is_announced(task):
            return self.inner.publish(body, retry=retry, retry_policy=retry_policy, declare=declare, **options)
        self.batch.retry_policy = (retry_policy or {}) if retry else None
        # A message that needs neither a connection nor a declaration cannot fail before the flush. kombu's preparations for those would take
        # longer than all that Trine does for it.
        if not declare or any(self._declared.get(entity.name) is not entity for entity in declare):
            options.update(retry=retry, retry_policy=retry_policy, declare=declare)
        before = COLLECTING.set(self.batch)
        try:
            self.inner.publish(body, **options)
        finally:
            COLLECTING.reset(before)
        if declare := options.get("declare"):
            self._declared.update({entity.name: entity for entity in declare})
        # The second thread does not get its turn if it is a greenlet, and the generator computes.
        self.batch.flush_if_held(2 * HOLD_S)
        return None


def _is_announced(task: str | None) -> bool:
    """Whether Celery will tell a receiver that this task was sent. Protocol 1 has no name in the headers."""
    if not (signals.after_task_publish.receivers or signals.task_sent.receivers):
        return False
    return not task or bool(signals.after_task_publish.has_listeners(task) or signals.task_sent.has_listeners(task))


@contextmanager
def sending_group(producer: Any) -> Iterator[GroupProducer]:
    """All that the block publishes with the new producer is stored when it ends."""
    group = GroupProducer(producer)
    batch, has_ended = group.batch, threading.Event()

    def flush_held() -> None:
        with suppress(Exception):  # The batch keeps it for the caller.
            while not has_ended.wait(HOLD_S / 2):
                batch.flush_if_held(HOLD_S)

    if outer := open_group():
        outer.flush()
    with suppress(RuntimeError):  # No thread can start while the interpreter exits.
        threading.Thread(target=copy_context().run, args=[flush_held], name="trine-group", daemon=True).start()
    before = GROUP.set(batch)
    try:
        yield group
    except Exception as error:
        # The members before a faulty one are sent, as with other brokers. A task that is out of time must not wait for that.
        if not isinstance(error, SoftTimeLimitExceeded):
            batch.flush()
        raise
    else:
        batch.flush()
    finally:
        GROUP.reset(before)
        batch.close()
        has_ended.set()
