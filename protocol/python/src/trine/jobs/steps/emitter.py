"""Sends the events of one delivery to its job's stream, in their order.

One request is on its way at a time, and the next takes what has gathered meanwhile. So a lone event leaves at once, and a flood needs few
commits. Each request says how many events came before it, which makes it safe to repeat through a failover.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from ... import wire
from ..._runtime.background import detached
from ...errors import TooLarge
from ...values import write_anyhow
from ...values.hints import ANY
from .history import StoredSteps

# Beyond these, `emit` waits.
BUFFERED_MAX = 4096
BUFFERED_BYTES_MAX = 4 * 1024 * 1024


class Emitted(NamedTuple):
    """An event that is not stored yet."""

    step: str
    value: bytes


def encode_event(value: object) -> bytes:
    encoded = write_anyhow(value, ANY, "the event")
    if len(encoded) > wire.VALUE_BYTES_MAX:
        raise TooLarge(f"the event has {len(encoded)} bytes as JSON, {wire.VALUE_BYTES_MAX} are allowed: emit it in parts")
    return encoded


class Emitter:
    """on_failure: Gets the error after which no event can be sent, which is a refusal or the loss of the job."""

    def __init__(self, history: StoredSteps, on_failure: Callable[[Exception], None]) -> None:
        self._history = history
        self._on_failure = on_failure
        self._buffer: deque[Emitted] = deque()
        self._buffered_bytes = 0
        # The number of events that the cluster has confirmed.
        self._stored = 0
        self._request: asyncio.Task[None] | None = None
        self._failure: Exception | None = None
        if host := history.claim.host:
            host.note_emitted()

    def check(self) -> None:
        if self._failure:
            raise self._failure

    def add(self, event: Emitted) -> None:
        if self._failure:
            return
        self._buffer.append(event)
        self._buffered_bytes += len(event.value)
        self._request = self._request or detached(self._send_next())

    async def room(self) -> None:
        """Waits while the buffer is over its limits."""
        while self._request and (len(self._buffer) > BUFFERED_MAX or self._buffered_bytes > BUFFERED_BYTES_MAX):
            await asyncio.wait([self._request])
        self.check()

    async def flush(self) -> None:
        """Waits until the events so far are stored. Those that other tasks add meanwhile do not hold it up."""
        count = self._stored + len(self._buffer)
        while self._request and self._stored < count:
            await asyncio.wait([self._request])
        self.check()

    async def _send_next(self) -> None:
        claim = self._history.claim
        events, size = self._next_batch()
        keep_ms = claim.host.keep_ms if claim.host else 0
        try:
            await self._history.repeat("", wire.EmitEvents(claim.queue, claim.receipt, events, self._stored, keep_ms))
        except Exception as error:  # noqa: BLE001 - the job's function gets it
            self._fail(error)
            return
        except asyncio.CancelledError:
            self._fail(RuntimeError("the task that sends the job's events was cancelled"))
            raise
        for _ in events:
            self._buffer.popleft()
        self._buffered_bytes -= size
        self._stored += len(events)
        self._request = detached(self._send_next()) if self._buffer else None

    def _next_batch(self) -> tuple[list[wire.NewEvent], int]:
        """The oldest events that fit into one request, and the size of their values."""
        events: list[wire.NewEvent] = []
        size = 0
        for step, value in self._buffer:
            if len(events) == wire.LIST_MAX or size + len(value) > wire.VALUE_BYTES_MAX:
                break
            events.append(wire.NewEvent(step, value.decode()))
            size += len(value)
        return events, size

    def _fail(self, error: Exception) -> None:
        self._failure = error
        self._request = None
        self._buffer.clear()
        self._on_failure(error)
