"""A channel layer for Django Channels.

    CHANNEL_LAYERS = {"default": {"BACKEND": "trine.channels.TrineChannelLayer", "CONFIG": {"hosts": "trine://node1/node2/node3"}}}

A message arrives at most once, and in the order of its sender. `router` serves the channels of consumers, which belong to one process.
`named` serves those of `runworker`, from which any process may receive. Both put what arrives into `mailboxes`.

`async_to_sync` makes an event loop for each call, so all connections and tasks are in the loop of the portal.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import re
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgpack  # type: ignore[import-untyped]

try:
    from channels.exceptions import ChannelFull, MessageTooLarge  # type: ignore[import-untyped]
    from channels.layers import BaseChannelLayer  # type: ignore[import-untyped]
    from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("trine.channels needs Channels: pip install 'trine[channels]'", name=missing.name) from missing

from .. import wire
from .._client.url import Url
from .._runtime.portal import PORTAL
from .._runtime.within import within
from ..app import connect
from ..django.settings import url_in
from ..errors import TrineError
from .mailboxes import Limits, Mailboxes
from .named import NamedChannels
from .router import Router, owner_of
from .together import together

__all__ = ["ForeignChannel", "TrineChannelLayer"]

# Leaves room for the names that travel with a message.
MESSAGE_BYTES_MAX = wire.VALUE_BYTES_MAX - 1024
# How long a process that exits tries to end its subscription, which otherwise ends with its lease.
EXIT_S = 1.0


class ForeignChannel(ValueError, AssertionError):
    """`receive` was given the channel of another process. channels_redis raises an `AssertionError` for that."""


class _Process(NamedTuple):
    mailboxes: Mailboxes
    router: Router
    named: NamedChannels


class TrineChannelLayer(BaseChannelLayer):  # type: ignore[misc]
    """The arguments are the layer's `CONFIG`.

    hosts: A URL or the endpoints, as for `trine.connect`, or as pairs of a host and a port.
    prefix: Keeps sites apart. The layer's topic is `channels.PREFIX`; by default `channels.asgi`.
    expiry: Seconds that an unread message waits in the cluster, and again in the process that has fetched it; by default 60.
    group_expiry: Seconds after which a channel leaves a group, unless it belongs to a consumer that still receives; by default 86,400.
    capacity: The unread messages that a channel holds; by default 100.
    channel_capacity: Other capacities, by patterns of channel names, such as `{"thumbnails*": 1000}`.
    topic: Replaces `channels.PREFIX`, with which the names of all the layer's queues and keys begin.
    options: The other arguments of `trine.connect`.

    The prefix of a URL comes before the topic, and its number after it: `trine://node1/2?prefix=shop.` has the topic `shop.channels.asgi-2`.

    A consumer that has received in the last second has room for 1,024 messages beyond its capacity, because messages arrive in batches.
    """

    extensions = ("groups", "flush")

    def __init__(
        self,
        hosts: str | Sequence[str | tuple[str, int]] | None = None,
        prefix: str = "asgi",
        expiry: float = 60,
        group_expiry: float = 86_400,
        capacity: int = 100,
        channel_capacity: Mapping[str | re.Pattern[str], int] | None = None,
        *,
        topic: str = "",
        **options: Any,
    ) -> None:
        super().__init__(expiry=expiry, capacity=capacity)
        self.prefix, self.group_expiry = prefix, group_expiry
        self.channel_capacity = self.compile_capacities(channel_capacity or {})
        numbers = [("expiry", expiry), ("group_expiry", group_expiry), ("capacity", capacity)]
        for name, number in numbers + [("channel_capacity", number) for _, number in self.channel_capacity]:
            if not isinstance(number, (int, float)) or not number > 0:
                raise ImproperlyConfigured(f"the {name} of a TrineChannelLayer is a number above 0, not {number!r}")
        for name, text in (("prefix", prefix), ("topic", topic)):
            if not isinstance(text, str) or not re.fullmatch(r"[\w.:-]{0,100}", text, re.ASCII):
                raise ImproperlyConfigured(f"the {name} of a TrineChannelLayer has up to 100 letters, digits and any of `_.:-`, unlike {text!r}")
        self._topic = topic
        self._url = _url_in(hosts)
        try:
            self._t = connect(**self._url.adapter_options(**options))
        except (TypeError, ValueError) as error:
            own = "`hosts`, `prefix`, `topic`, `expiry`, `group_expiry`, `capacity`, `channel_capacity`"
            raise ImproperlyConfigured(f"the CONFIG of a TrineChannelLayer has {own} and the arguments of `trine.connect`: {error}") from error
        self._processes: dict[int, _Process] = {}

    async def new_channel(self, prefix: str = "specific") -> str:
        """The name of a new channel, from which only this process can receive."""
        router = self._here.router
        await PORTAL.run(router.listen)
        return f"{prefix}.{router.id}!{secrets.token_hex(12)}"

    async def send(self, channel: str, message: Any) -> None:
        """Raises `ChannelFull` for a full channel, except for one of another process, which drops the message and logs that."""
        if not await self._run(self._carrier(channel).send, channel, self._body(message)):
            raise ChannelFull(channel)

    async def receive(self, channel: str) -> Any:
        """Waits for the next message, through any outage. A cancelled call takes none."""
        carrier = self._carrier(channel)
        here = self._here
        if owner_of(channel) not in (None, here.router.id):
            raise ForeignChannel(f"the channel '{channel}' belongs to another process: receive from one that `new_channel` has returned here")
        while (body := here.mailboxes.take(channel)) is None:
            await PORTAL.run(partial(carrier.wait, channel))
        return self.deserialize(body)

    async def group_add(self, group: str, channel: str) -> None:
        """The channel may belong to any process."""
        self.require_valid_group_name(group)
        await PORTAL.run(partial(self._carrier(channel).group_add, group, channel))

    async def group_discard(self, group: str, channel: str) -> None:
        self.require_valid_group_name(group)
        await PORTAL.run(partial(self._carrier(channel).group_discard, group, channel))

    async def group_send(self, group: str, message: Any) -> None:
        """Sends to each channel of the group that is not full."""
        self.require_valid_group_name(group)
        here, body = self._here, self._body(message)
        await self._run(lambda: together(here.router.group_send(group, body), here.named.group_send(group, body)))

    async def flush(self) -> None:
        """Drops the messages and groups of all processes with this prefix."""
        await self._run(self._here.named.flush)
        await self._run(self._here.router.flush)

    async def close(self) -> None:
        """Ends this process's subscription and connections. A later call connects again."""
        await PORTAL.run(self._close)

    async def close_pools(self) -> None:
        """For programs that close channels_redis's connections before their event loop ends. Here that loop has none."""

    def serialize(self, message: Any) -> bytes:
        """A subclass can replace this and `deserialize`, to send what MessagePack cannot."""
        body: bytes = msgpack.packb(message)
        return body

    def deserialize(self, message: bytes) -> Any:
        return msgpack.unpackb(message, strict_map_key=False)

    @property
    def _here(self) -> _Process:
        """The layer's state in this process. A forked child starts without channels. It keeps its parent's objects, whose tasks would
        complain if they were collected.
        """
        pid = os.getpid()
        if pid not in self._processes:
            of_number = f"-{self._url.number}" if self._url.number else ""
            topic = self._url.prefix + (self._topic or f"channels.{self.prefix}") + of_number
            longest_s = wire.TTL_MS_MAX / 1000
            mailboxes = Mailboxes(Limits(min(self.expiry, longest_s), min(self.group_expiry, longest_s), self.get_capacity))
            self._processes.setdefault(pid, _Process(mailboxes, Router(self._t, topic, mailboxes), NamedChannels(self._t, topic, mailboxes)))
            atexit.register(self._at_exit)
        return self._processes[pid]

    def _carrier(self, channel: str) -> Router | NamedChannels:
        self.require_valid_channel_name(channel)
        return self._here.named if owner_of(channel) is None else self._here.router

    def _body(self, message: Any) -> bytes:
        body = self.serialize(message)
        if len(body) > MESSAGE_BYTES_MAX:
            raise MessageTooLarge(f"the message has {len(body)} bytes, {MESSAGE_BYTES_MAX} are allowed")
        return body

    async def _run(self, work: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        """Fails at once while the cluster is known to be down, so that views which broadcast do not pile up."""
        return await PORTAL.run(partial(self._t.caller.unless_down, partial(work, *arguments)))

    async def _close(self) -> None:
        await self._here.named.close()
        await self._here.router.close()
        await self._t.close()

    def _at_exit(self) -> None:
        here = self._processes.get(os.getpid())
        if here and here.router.is_listening:
            with suppress(TrineError, asyncio.TimeoutError):
                PORTAL.wait(within(here.router.close(), EXIT_S))


def _url_in(hosts: Any) -> Url:
    if isinstance(hosts, (list, tuple)):
        hosts = [":".join(map(str, host)) if isinstance(host, (list, tuple)) else host for host in hosts]
    return url_in(hosts, '"hosts": ["node1:4101", "node2:4101", "node3:4101"]')
