"""kombu's transport. A connection has no socket to a node: the process has one client, which fails over by itself.

That client runs in a thread of its own, and puts arriving messages into the `Intake` of a channel. It then wakes kombu's thread through a
`Waker`, and `drain_events` or the worker's event loop passes the messages to their consumers.
"""

from __future__ import annotations

import itertools
import os
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from operator import itemgetter
from typing import Any, TypeVar
from urllib.parse import quote

from kombu import exceptions
from kombu.transport import base

from .. import wire
from .._client.levels import LEVEL_MIN, too_old
from .._runtime.portal import PORTAL
from ..errors import NotDone, Unknown
from .batch import sending_group
from .broker import Broker
from .channel import Channel
from .declarations import EXCHANGE_KINDS, Lifetime
from .failures import NotConnected, Repeatable, Retries
from .process import WORKER, run, waits_for_cluster
from .sender import Sender
from .settings import Settings
from .url import Url, with_token

A = TypeVar("A")

# The clusters that this process has reached.
REACHED: set[Url] = set()


class Waker:
    """A socket that becomes readable when kombu's thread has something to do. gevent and kombu's event loop can both wait for one."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._is_set = False

    def wake(self) -> None:
        if not self._is_set:
            self._is_set = True
            with suppress(OSError):  # It is closed.
                self._writer.send(b".")

    def wait(self, timeout_s: float | None) -> None:
        if self.reader.gettimeout() != timeout_s:
            self.reader.settimeout(timeout_s)
        try:
            with suppress(TimeoutError, BlockingIOError):
                self.reader.recv(4096)
        finally:
            self._is_set = False

    def close(self) -> None:
        self.reader.close()
        self._writer.close()


class Transport(base.Transport):  # type: ignore[misc]
    """The broker for `trine://` URLs."""

    driver_type = driver_name = "trine"
    can_parse_url = True
    implements = base.Transport.implements.extend(asynchronous=True, batch_publish=True, exchange_type=EXCHANGE_KINDS)
    connection_errors = (exceptions.ConnectionError,)
    recoverable_connection_errors = (NotConnected,)
    recoverable_channel_errors = (Repeatable,)
    sending_group = staticmethod(sending_group)
    """For `celery_trine`, which does not import this package."""

    def __init__(self, client: Any, **options: object) -> None:
        super().__init__(client, **options)
        self.settings = Settings.of(client)
        # `inspect stats` shows a connection's host name, and hides only its password.
        client.hostname = with_token(client.hostname, "")
        client.password = self.settings.url.credentials or None
        self.broker = Broker(self.settings.url, self.settings)
        self.sender = Sender(self.broker)
        self.retries = Retries(client.transport_options)
        self.visibility_s = self.settings.visibility_s
        self.queue_order = self.settings.queue_order
        """From which of its queues a worker takes the next task: `round_robin`, `priority` (as listed) or `sorted` (by name)."""
        self.channels: list[Channel] = []
        self.exchange_kinds: dict[str, str] = {}
        self.lifetimes: dict[str, Lifetime] = {}
        self.bindings: dict[str, set[tuple[str, str]]] = {}
        """The exchanges and routing keys of the stored bindings that this connection has declared, by queue."""
        self.filters: dict[str, dict[str, set[str]]] = {}
        """The routing key patterns of each listener, by its queue and exchange."""
        self.reply_queues: dict[str, str] = {}
        self.start_tasks: Callable[[], None] = lambda: None
        """Starts the waiting tasks. `Gate` sets it on the connection from which a worker takes its tasks."""
        self.report: Callable[[str, wire.AttemptReport], None] = lambda _queue, _report: None
        """Takes the outcome of a task. `Gate` sets this too."""
        self._channel_ids = itertools.count(1)
        self._waker: Waker | None = None
        self._hub: Any = None

    @property
    def waker(self) -> Waker:
        if not self._waker or self._waker.pid != os.getpid():
            self._waker = Waker()
        return self._waker

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        token = quote(self.broker.url.credentials, safe="")
        return with_token(uri, mask if token and not include_password else token)

    def run(self, work: Callable[[], Awaitable[A]]) -> A:
        with self.retries.attempt("request"):
            return run(self.broker.caller, work)

    def establish_connection(self) -> Transport:
        caller, url = self.broker.caller, self.broker.url
        # A task that needs a new connection during an outage has to get as far as its send, which waits.
        is_starting = WORKER.pid in (0, os.getpid()) and url not in REACHED
        if is_starting or not waits_for_cluster():
            try:
                status = PORTAL.wait(caller.unless_down(lambda: caller.call(wire.Status())))
            except (NotDone, Unknown) as error:
                raise NotConnected(str(error)) from error
            # No worker could run what a producer sends. The level rises during an upgrade, so this is worth a retry.
            if status.level < LEVEL_MIN and url not in REACHED:
                raise NotConnected(too_old(f"the cluster has {status.level}").message)
            REACHED.add(url)
        return self

    def close_connection(self, connection: Transport) -> None:
        for channel in list(self.channels):
            channel.close()
        # A forked process shares its parent's epoll set.
        if self._waker and self._waker.pid == os.getpid():
            if self._hub:
                self.unregister_from_event_loop(connection, self._hub)
            self._waker.close()
        self._waker = None

    def create_channel(self, connection: Transport) -> Channel:
        channel = Channel(self, next(self._channel_ids))
        self.channels.append(channel)
        return channel

    def close_channel(self, channel: Channel) -> None:
        channel.close()

    def drain_events(self, connection: Transport, timeout: float | None = None) -> None:
        until = None if timeout is None else time.monotonic() + timeout
        has_waited = False
        while not self._deliver():
            self.start_tasks()
            left_s = None if until is None else until - time.monotonic()
            awaits_pool = any(channel.intake and channel.intake.awaits_pool for channel in self.channels)
            if (left_s is not None and left_s <= 0) or (has_waited and awaits_pool):
                raise TimeoutError("no message has arrived")
            self.waker.wait(left_s)
            has_waited = True
        self.start_tasks()
        self.wake_if_ready()

    def register_with_event_loop(self, connection: Transport, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self.waker.reader, self._on_wake)

    def unregister_from_event_loop(self, connection: Transport, loop: Any) -> None:
        self._hub = None
        if self.waker.reader.fileno() in loop.readers:
            loop.remove(self.waker.reader)

    def wake_if_ready(self) -> None:
        for channel in self.channels:
            if (intake := channel.intake) and intake.has_next:
                self.waker.wake()

    def _on_wake(self) -> None:
        self.waker.wait(0)
        for _ in range(wire.BATCH_MAX):
            if not self._deliver():
                break
        else:
            self.wake_if_ready()
        self.start_tasks()

    def _deliver(self) -> bool:
        ready = [(intake.has_broadcast, channel) for channel in self.channels if (intake := channel.intake) and intake.has_next]
        # A backlog of tasks must not hold up a control command, which may revoke the next of them.
        ready.sort(key=itemgetter(0), reverse=True)
        return any(channel.deliver() for _, channel in ready)
