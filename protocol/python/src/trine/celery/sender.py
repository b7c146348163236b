"""Sends a channel's messages in the caller's thread, and decides what becomes of those that find no room."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from kombu import serialization

from ..errors import NoSuchQueue, QueueDraining, QueueFull, TrineError
from ..jobs.sending import together
from .broker import Binding, Broker, Send, is_for_replies
from .envelope import Envelope
from .postponed import Postponed, Write
from .process import LOG, WORKER, lacks_room, run_unless_full


class Sender:
    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._run = partial(run_unless_full, broker.caller)
        self._postponed_exchanges: set[str] = set()
        self.postponed = Postponed(broker.url, "sends", self._apply)

    def bind(self, exchange: str, binding: Binding) -> None:
        write = {"exchange": exchange, "binding": list(binding)}
        try:
            self._apply(write)
        except TrineError as error:
            if not (WORKER.pid and lacks_room(error)):
                raise
            self._postponed_exchanges.add(exchange)
            self.postponed.add("bindings", write, error)

    def send(self, send: Send) -> None:
        message = send.message
        try:
            self._send(send)
        except (QueueFull, QueueDraining, NoSuchQueue) as error:
            if not WORKER.pid or (isinstance(error, NoSuchQueue) and message.exchange not in self._postponed_exchanges):
                raise
            if message.exchange == WORKER.event_exchange or (message.is_control and not _revoked_by(message)):
                LOG.warning("a message for '%s' is dropped: %s", message.exchange, error)
            else:
                self.postponed.add(f"{message.exchange} {message.routing_key}", {"body": send.body, "id": send.id}, error)

    def _send(self, send: Send) -> None:
        if revoked := _revoked_by(send.message):
            self._run(partial(self._revoke, revoked))
        if not self._broker.try_publish(send):
            self._run(partial(self._broker.publish, send))

    async def _revoke(self, task_ids: Sequence[str]) -> None:
        async def postpone(queue: str, notice: Send) -> None:
            await self.postponed.enqueue(queue, {"body": notice.body, "id": notice.id})

        await together([partial(self._broker.revoke, task_id, postpone) for task_id in task_ids])

    def _apply(self, write: Write) -> None:
        if "binding" in write:
            self._run(partial(self._broker.set_binding, write["exchange"], Binding(*write["binding"]), is_bound=True))
        else:
            self._send(Send(Envelope.decode(write["body"]), write["body"], write["id"], is_shared=True))


def _revoked_by(message: Envelope) -> list[str]:
    """The ids of the tasks, if this is a control command that revokes them on all workers."""
    if not message.is_control or is_for_replies(message.exchange):
        return []
    command = serialization.loads(message.payload, message.content_type, message.content_encoding, accept=[message.content_type])
    if command.get("method") not in ("revoke", "terminate") or command.get("destination") or command.get("pattern"):
        return []
    task_ids = command["arguments"].get("task_id") or []
    return list(task_ids) if isinstance(task_ids, (list, tuple, set)) else [task_ids]
