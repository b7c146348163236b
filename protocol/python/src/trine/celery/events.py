"""Sends a worker's events, and any process's `task-sent`, in the background, so that neither a commit nor an outage holds up a task.

A process waits for its last events when it exits.
"""

from __future__ import annotations

import asyncio
import multiprocessing.util
import os
from collections import deque
from functools import partial

from celery import signals  # type: ignore[import-untyped]

from .. import wire
from .._runtime.background import detached
from .._runtime.portal import PORTAL
from ..errors import TrineError
from ..jobs.batches import in_parts
from .broker import Broker
from .process import LOG, through_outage
from .url import Url

# Beyond this, the oldest events are dropped.
WAITING_MAX = 10_000
GATHER_S = 0.02


class EventSender:
    def __init__(self, broker: Broker, exchange: str) -> None:
        self._broker, self._exchange = broker, exchange
        self._waiting: deque[tuple[str, bytes]] = deque(maxlen=WAITING_MAX)
        self._sending: asyncio.Task[None] | None = None

    def send(self, routing_key: str, body: bytes) -> None:
        PORTAL.soon(partial(self._add, routing_key, body))

    def flush(self) -> None:
        async def sent() -> None:
            if self._sending:
                await asyncio.wait([self._sending], timeout=self._broker.caller.deadline_s)

        PORTAL.wait(sent())

    def _add(self, routing_key: str, body: bytes) -> None:
        self._waiting.append((routing_key, body))
        if not self._sending or self._sending.done():
            self._sending = detached(self._send_waiting())

    async def _send_waiting(self) -> None:
        while self._waiting:
            await asyncio.sleep(GATHER_S)
            events = list(self._waiting)
            self._waiting.clear()
            try:
                for part in in_parts(events, lambda event: len(event[1]), wire.BATCH_MAX, wire.VALUE_BYTES_MAX):
                    await through_outage(partial(self._broker.publish_events, self._exchange, part))
            except TrineError as error:
                LOG.warning("up to %d events were not sent: %s", len(events), error)


_SENDERS: dict[tuple[Url, str], EventSender] = {}


def events_of(broker: Broker, exchange: str) -> EventSender:
    """The one sender of this process for an exchange."""
    if sender := _SENDERS.get((broker.url, exchange)):
        return sender
    # Unlike `atexit`, this also runs at the end of a process that `multiprocessing` has forked.
    multiprocessing.util.Finalize(None, flush_events, exitpriority=0)
    return _SENDERS.setdefault((broker.url, exchange), EventSender(broker, exchange))


def flush_events(**_: object) -> None:
    for sender in list(_SENDERS.values()):
        sender.flush()


signals.worker_process_shutdown.connect(flush_events)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_SENDERS.clear)
