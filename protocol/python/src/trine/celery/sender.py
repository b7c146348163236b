"""Sends the messages of a Celery channel, in the caller's thread.

An ordinary producer gets any error. A worker or beat must not lose a retry, the rest of a chain or a scheduled run. So it waits through an
outage, and sends under an id that the cluster remembers for long (`send_ids`). A worker also hands a message that finds no room to
`Postponed`, which calls `_apply` later, perhaps in another worker.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial

from celery import current_task  # type: ignore[import-untyped]
from kombu import serialization
from kombu.utils import json

from .. import wire
from .._deliveries.outages import lacks_room
from ..errors import InvalidArgument, NoSuchQueue, QueueDraining, QueueFull, TrineError
from ..jobs import Job
from .broker import Binding, Broker, Send, is_for_replies
from .doubt import Doubt
from .envelope import Envelope
from .postponed import Postponed, Write
from .process import LOG, WORKER, run_unless_full, waits_for_cluster
from .send_ids import KEEP_S, SendId, borrow, is_overtaken, leave_open

# How many sends of a worker are under way at once. Each leaves an id in its queue for `KEEP_S` after the process has ended.
PIPELINED_MAX = 32


class Sender:
    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._run = partial(run_unless_full, broker.caller)
        self._postponed_exchanges: set[str] = set()
        self.postponed = Postponed(broker.url, "sends", self._apply)

    def bind(self, exchange: str, binding: Binding) -> None:
        write = {"exchange": exchange, "binding": list(binding)}
        try:
            self._apply(write, None, Doubt())
        except TrineError as error:
            if not (WORKER.pid and lacks_room(error)):
                raise
            self._postponed_exchanges.add(exchange)
            self.postponed.add("bindings", write, error)

    def send(self, send: Send) -> None:
        message = send.message
        is_transient = message.is_control or message.is_result or message.exchange == WORKER.event_exchange
        has_lasting_id = bool(send.id.keep_s)
        if is_transient or has_lasting_id or not waits_for_cluster():
            self._send_or_postpone(send, owns_id=False)
            # A control command waits until the workers have it, except in a task. One that fails a chord revokes the callbacks and then
            # stores their failure, and a wait in between would let a worker store `REVOKED` first.
            if message.is_control and not is_for_replies(message.exchange) and not current_task:
                self._run(partial(self._broker.await_hand_over, message.exchange))
            return
        with borrow(KEEP_S) as send_id:
            self._send_or_postpone(send._replace(id=send_id), owns_id=True)

    def send_together(self, sends: Sequence[Send]) -> None:
        """Sends messages that `can_share_commit`, in their order."""
        if not (waits_for_cluster() or any(send.id.keep_s for send in sends)):
            self._run(partial(self._broker.publish_many, sends))
            return
        # A batch cannot have ids with a lifetime. Requests that are under way together share their commits too.
        for start in range(0, len(sends), PIPELINED_MAX):
            self._pipeline(sends[start : start + PIPELINED_MAX])

    def _pipeline(self, given: Sequence[Send]) -> None:
        with ExitStack() as streams:
            sends = [send if send.id.keep_s else send._replace(id=streams.enter_context(borrow(KEEP_S))) for send in given]
            are_stored = self._run(partial(self._attempt_all, sends))
            for original, send, is_stored in zip(given, sends, are_stored):
                if not is_stored:
                    self._send_or_postpone(send, owns_id=not original.id.keep_s)

    async def _attempt_all(self, sends: Sequence[Send]) -> list[bool]:
        """Tries each message once, and returns whether all its targets have it."""
        try:
            routes = await self._broker.routes(sends)
        except NoSuchQueue:  # Its binding may be postponed.
            return [False] * len(sends)
        began = time.time()
        attempts: dict[str, list[tuple[int, Send]]] = {}
        for index, targets in enumerate(routes):
            for target in targets:
                attempts.setdefault(target, []).append((index, sends[index]))
        stored = [0] * len(sends)

        async def attempt(target: str, index: int, send: Send) -> None:
            await self._broker.publish(target, send)
            stored[index] += 1

        async def in_order(target: str, its_sends: list[tuple[int, Send]]) -> None:
            with suppress(TrineError):
                # The first message goes alone: it opens the session and finds the partitions, which would reorder the others.
                await attempt(target, *its_sends[0])
                await asyncio.gather(*(attempt(target, *later) for later in its_sends[1:]), return_exceptions=True)

        await asyncio.gather(*(in_order(target, its_sends) for target, its_sends in attempts.items()))
        for send, targets, count in zip(sends, routes, stored):
            if 0 < count < len(targets):
                send.doubt.note_unknown(began)  # The targets that have it will get it again.
        return [count == len(targets) for count, targets in zip(stored, routes)]

    def _send_or_postpone(self, send: Send, *, owns_id: bool) -> None:
        """owns_id: No other process makes the same send."""
        try:
            targets = self._targets(send)
        except NoSuchQueue as error:
            if send.message.exchange not in self._postponed_exchanges:
                raise
            self._postpone(None, send, error, is_untried=owns_id)
            return
        for target in targets:
            copy = send._replace(doubt=replace(send.doubt))
            try:
                self._send(target, copy)
            except (QueueFull, QueueDraining) as error:
                if not WORKER.pid:
                    raise
                self._postpone(target, copy, error, is_untried=owns_id and not copy.doubt)

    def _postpone(self, target: str | None, send: Send, why: TrineError, *, is_untried: bool) -> None:
        """is_untried: No attempt has stored the message or will store it, so it does not need to keep its id."""
        message = send.message
        if message.exchange == WORKER.event_exchange or (message.is_control and not _revoked_by(message)):
            LOG.warning("a message for '%s' is dropped: %s", message.exchange, why)
            return
        if is_untried:
            send = send._replace(id=SendId.random(KEEP_S))
        else:
            leave_open(send.id)
        self.postponed.add(target or message.exchange, _write_of(target, send, is_untried=is_untried), why, send.doubt.since)

    def _targets(self, send: Send) -> list[str]:
        return self._run(partial(self._broker.targets, send)) if send.message.exchange else [send.message.routing_key]

    def _send(self, target: str, send: Send) -> bool:
        """Returns False if the queue has stored a later id of the same stream (see `send_ids`), as when another process has made the send.
        """
        if revoked := _revoked_by(send.message):
            self._run(partial(self._revoke, revoked))
        try:
            if not self._broker.try_publish(send):
                self._run(partial(self._broker.publish, target, send))
        except InvalidArgument as error:
            if not is_overtaken(error):
                raise
            return False
        return True

    async def _revoke(self, task_ids: Sequence[str]) -> None:
        async def postpone(queue: str, notice: Send) -> None:
            with borrow(KEEP_S) as send_id:
                await self.postponed.enqueue(queue, json.dumps(_write_of(queue, notice, is_untried=False)).encode(), send_id, Doubt())

        await self._broker.revoke(task_ids, postpone)

    def _apply(self, write: Write, job: Job | None, doubt: Doubt) -> None:
        """Makes a postponed write, which is a binding or a message."""
        if "binding" in write:
            self._run(partial(self._broker.set_binding, write["exchange"], Binding(*write["binding"]), is_bound=True))
            return
        send = Send(Envelope.decode(write["body"]), write["body"], SendId(*write["id"]), doubt)
        for target in [write["target"]] if write["target"] else self._targets(send):
            began = min(doubt.since, time.time())
            self._repeat(target, send, job if write["untried"] else None)
            doubt.note_unknown(began)  # If the next target refuses, this one gets the message again.

    def _repeat(self, target: str, send: Send, job: Job | None) -> None:
        """Sends a postponed message: under the id of the job that holds it, if there is one, and otherwise under its own."""
        if job:
            if self._send(target, send._replace(id=SendId.of_job(job))):
                return
            # Later jobs have overtaken this one. Either another worker has finished it, and `Extend` raises, or it was dead for a while,
            # and the message is still to be sent.
            self._run(partial(self._broker.caller.call, wire.Extend(job.queue, wire.Receipt(job.id, job.token), job.claim.visibility_ms)))
        self._send(target, send)


def _write_of(target: str | None, send: Send, *, is_untried: bool) -> Write:
    return {"target": target, "body": send.body, "id": list(send.id), "untried": is_untried}


def _revoked_by(message: Envelope) -> list[str]:
    """The ids of the tasks, if this is a control command that revokes them on all workers."""
    if not message.is_control or is_for_replies(message.exchange):
        return []
    command = serialization.loads(message.payload, message.content_type, message.content_encoding, accept=[message.content_type])
    if command.get("method") not in ("revoke", "terminate") or command.get("destination") or command.get("pattern"):
        return []
    task_ids = command["arguments"].get("task_id") or []
    return list(task_ids) if isinstance(task_ids, (list, tuple, set)) else [task_ids]
