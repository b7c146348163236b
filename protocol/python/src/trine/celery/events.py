"""Sends a worker's events in the background, so that neither a commit nor an outage holds up its tasks."""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial

from .. import wire
from .._runtime.portal import PORTAL
from ..errors import TrineError
from ..jobs.batches import in_parts
from .broker import Broker
from .process import LOG, client_loop, through_outage

# Beyond this, the oldest events are dropped.
WAITING_MAX = 10_000
GATHER_S = 0.02


class EventSender:
    def __init__(self, broker: Broker, exchange: str) -> None:
        self._broker, self._exchange = broker, exchange
        self._loop = client_loop()
        self._waiting: deque[tuple[str, bytes]] = deque(maxlen=WAITING_MAX)
        self._sending: asyncio.Task[None] | None = None

    def send(self, routing_key: str, body: bytes) -> None:
        self._loop.call_soon_threadsafe(self._add, routing_key, body)

    def flush(self) -> None:
        async def sent() -> None:
            if self._sending:
                await asyncio.wait([self._sending], timeout=self._broker.caller.deadline_s)

        PORTAL.wait(sent())

    def _add(self, routing_key: str, body: bytes) -> None:
        self._waiting.append((routing_key, body))
        if not self._sending or self._sending.done():
            self._sending = asyncio.create_task(self._send_waiting())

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
