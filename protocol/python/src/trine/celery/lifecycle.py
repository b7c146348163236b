"""Connects to the signals of a Celery worker's main process.

At its start, this installs the `Gate` that decides when tasks start, and has failures noted as the reasons of dead messages. While the
worker runs, it repeats postponed writes and sweeps the parts of large messages.
"""

from __future__ import annotations

import asyncio
import functools
from contextlib import suppress
from typing import Any

from celery import signals  # type: ignore[import-untyped]

from .backend import Backend
from .channel import Channel
from .postponed import Postponed
from .process import client_loop
from .transport import Transport

# The postponed writes that this process repeats.
_OWN: list[Postponed] = []
_SWEEPS: list[asyncio.Task[None]] = []


@functools.cache
def _watch_failures() -> None:
    """Celery tells a transport no reason for a rejection, and sends its signals about the failure in the pool's process."""
    from celery.worker.request import Request  # type: ignore[import-untyped]

    on_failure = Request.on_failure

    @functools.wraps(on_failure)
    def note_and_fail(request: Any, exc_info: Any, *args: Any, **kwargs: Any) -> Any:
        with suppress(Exception):  # An exception whose `__str__` fails must not end the worker.
            message, error = request.message, exc_info.exception
            if isinstance(message.channel, Channel):
                # billiard wraps an exception that comes from another process.
                message.channel.note_failure(message.delivery_tag, getattr(error, "exc", None) or error)
        return on_failure(request, exc_info, *args, **kwargs)

    Request.on_failure = note_and_fail


def _claim(sender: Any, **_: object) -> None:
    """Runs before the pool is forked, so that its processes leave the work to this one."""
    transport, backend = sender.app.connection_for_write().transport, sender.app.backend
    if isinstance(transport, Transport) and transport.sender.postponed.claim():
        _OWN.append(transport.sender.postponed)
        _watch_failures()
    if isinstance(backend, Backend) and backend.postponed.claim():
        _OWN.append(backend.postponed)


def _add_gate(sender: Any, **_: object) -> None:
    if isinstance(sender.app.connection_for_read().transport, Transport):
        from .gate import Gate  # Only a worker needs the modules that this imports.

        sender.app.steps["consumer"].add(Gate)


def _start(**_: object) -> None:
    for postponed in _OWN:
        postponed.start()


def _start_sweeping(sender: Any, **_: object) -> None:
    if isinstance(transport := sender.app.connection_for_read().transport, Transport):
        client_loop().call_soon_threadsafe(lambda: _SWEEPS.append(asyncio.create_task(transport.broker.large.keep_sweeping())))


def _stop(**_: object) -> None:
    while _SWEEPS:
        client_loop().call_soon_threadsafe(_SWEEPS.pop().cancel)
    while _OWN:
        _OWN.pop().stop()


def connect_signals() -> None:
    signals.worker_init.connect(_claim)
    signals.worker_init.connect(_add_gate)
    signals.worker_ready.connect(_start)
    signals.worker_ready.connect(_start_sweeping)
    signals.worker_shutdown.connect(_stop)
