"""Carries the channel layer's messages for consumers, such as WebSocket connections, between processes through one topic.

Each process that has such channels listens with one temporary queue. It gets the events with its id as their routing key, and all
broadcasts, because a subscription has too few filters to name its groups. Only the process knows the groups of its channels. So they cost
the cluster nothing, outlast any outage, and end with the process.

A change of a group goes through the topic too, which puts it in order with the broadcasts. A call that concerns this process's own channels
waits until its event has come back. So it has taken effect when it returns, and a process cannot send faster than it receives.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from functools import partial
from typing import Literal, NamedTuple

import msgpack  # type: ignore[import-untyped]

from .._client.client import PerLoop
from ..app import Trine
from ..errors import NoSuchQueue, NotDone, TrineError, Unknown
from ..listener import Gap, Listener
from .mailboxes import LOG, Mailboxes
from .ordered import OrderedListener

TO_ALL = "all"
RESUBSCRIBE_S = 1.0


class Event(NamedTuple):
    """A message of the topic. Later versions may add kinds and fields."""

    kind: Literal["send", "broadcast", "add", "discard", "flush"]
    group: str = ""
    channel: str = ""
    body: bytes = b""
    # Set if the sender waits for the event to come back.
    ticket: str = ""

    @property
    def changes_group(self) -> bool:
        return self.kind in ("add", "discard")


def owner_of(channel: str) -> str | None:
    """The id of the process in `PREFIX.ID!NAME`. None for a named channel."""
    process, mark, _ = channel.partition("!")
    return process.rpartition(".")[2] if mark else None


class Router:
    def __init__(self, t: Trine, topic: str, mailboxes: Mailboxes) -> None:
        self.id = secrets.token_hex(8)
        self._caller = t.caller
        self._topic = t.topic(topic)
        self._mailboxes = mailboxes
        self._starting: asyncio.Task[None] | None = None
        self._following: asyncio.Task[None] | None = None
        # By ticket, the events that this process has published and waits to get back.
        self._awaited: dict[str, asyncio.Future[bool]] = {}
        self._detour: object = None

    @property
    def is_listening(self) -> bool:
        # The pytest fixture gives each test a new node by a new `PerLoop.detour`, while Channels keeps its layer. A subscription on an
        # earlier test's node does not count.
        return self._following is not None and not self._following.done() and self._detour is PerLoop.detour

    async def listen(self) -> None:
        if self.is_listening:
            return
        if self._starting is None or self._starting.done():
            self._starting = asyncio.create_task(self._caller.unless_down(self._start))
        await asyncio.shield(self._starting)

    async def wait(self, channel: str) -> None:
        await self.listen()
        await self._mailboxes.wait(channel)

    async def send(self, channel: str, body: bytes) -> bool:
        """Returns False if the channel is known to be full."""
        was_accepted = await self._publish(Event("send", channel=channel, body=body), waits=owner_of(channel) == self.id)
        return was_accepted is None or was_accepted

    async def group_send(self, group: str, body: bytes) -> None:
        await self._publish(Event("broadcast", group, body=body), waits=self._mailboxes.has_group(group))

    async def group_add(self, group: str, channel: str) -> None:
        await self._change_group(Event("add", group, channel))

    async def group_discard(self, group: str, channel: str) -> None:
        await self._change_group(Event("discard", group, channel))

    async def flush(self) -> None:
        if not await self._publish(Event("flush"), waits=self.is_listening):
            self._mailboxes.clear()

    async def close(self) -> None:
        if self._starting:
            await asyncio.wait([self._starting])
        await self._stop()

    async def _change_group(self, event: Event) -> None:
        if owner_of(event.channel) != self.id:
            await self._caller.unless_down(partial(self._publish, event, waits=False))
            return
        came_back = None
        try:
            with suppress(NotDone, Unknown):
                came_back = await self._caller.unless_down(partial(self._publish, event, waits=True))
        finally:
            # A browser that connects during an outage has to get the broadcasts after it.
            if not came_back:
                self._apply(event)

    async def _publish(self, event: Event, *, waits: bool) -> bool | None:
        """Returns the result of `_apply`, or None if the event has not come back."""
        if not waits:
            await self._store(event)
            return None
        await self.listen()
        ticket = secrets.token_hex(8)
        applied = self._awaited[ticket] = asyncio.get_running_loop().create_future()
        try:
            await self._store(event._replace(ticket=ticket))
            await asyncio.wait([applied], timeout=self._caller.deadline_s)
            return applied.result() if applied.done() else None
        finally:
            self._awaited.pop(ticket, None)

    async def _store(self, event: Event) -> None:
        routing_key = f"process.{owner_of(event.channel)}" if event.channel else TO_ALL
        ttl = self._mailboxes.limits.expiry_s if event.kind in ("send", "broadcast") else 0
        publish = partial(self._topic.publish, msgpack.packb(event), routing_key=routing_key, ttl=ttl)
        try:
            await publish()
        except NoSuchQueue:
            await self._topic.declare()
            await publish()

    async def _start(self) -> None:
        await self._stop()
        self._detour = PerLoop.detour
        self._following = asyncio.create_task(self._follow(await self._subscribe()))

    async def _stop(self) -> None:
        following, self._following = self._following, None
        if following:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)

    async def _subscribe(self) -> Listener:
        # The listener needs to inspect its queue. Without that permission, the caller should get the error, and not only the log.
        try:
            await self._topic.show()
        except NoSuchQueue:
            await self._topic.declare()
        return await OrderedListener(self._caller, self._topic.name, [TO_ALL, f"process.{self.id}"]).__aenter__()

    async def _follow(self, listener: Listener | None) -> None:
        """A listener outlasts an outage by itself. This also outlasts a refusal, as after the deletion of the topic."""
        while self.is_listening:
            try:
                await self._read(listener or await self._subscribe())
            except TrineError as error:
                if self.is_listening:
                    LOG.error("this process gets no messages from '%s', and subscribes again: %s", self._topic.name, error)
            listener = None
            await asyncio.sleep(RESUBSCRIBE_S)

    async def _read(self, listener: Listener) -> None:
        try:
            async for message in listener:
                if isinstance(message, Gap):
                    LOG.warning("this process was cut off from '%s' or fell behind, and its consumers may have missed messages", message.topic)
                    continue
                try:
                    known_fields = msgpack.unpackb(message.body)[: len(Event._fields)]
                    self._arrive(Event(*known_fields))
                except (ValueError, TypeError, LookupError):
                    LOG.warning("a message in '%s' is not from a channel layer, and is skipped", message.topic)
        finally:
            with suppress(TrineError):  # The lease ends the subscription too.
                await listener.close()

    def _arrive(self, event: Event) -> None:
        if applied := self._awaited.pop(event.ticket, None):
            applied.set_result(self._apply(event, is_awaited=True))
            return
        # `_change_group` has stopped waiting for this event, and has made the change itself. If that was an "add" and a "discard" has
        # followed, applying the late event would put the channel back into its group.
        is_applied = event.changes_group and event.ticket
        if not is_applied and not self._apply(event):
            LOG.warning("the channel %s is full, so a message is dropped: raise the layer's `capacity`", event.channel)

    def _apply(self, event: Event, *, is_awaited: bool = False) -> bool:
        """Returns False for a send to a full channel."""
        match event.kind:
            case "send":
                return self._mailboxes.put(event.channel, event.body, allows_burst=not is_awaited)
            case "broadcast":
                self._mailboxes.broadcast(event.group, event.body)
            case "add":
                self._mailboxes.add(event.group, event.channel)
            case "discard":
                self._mailboxes.discard(event.group, event.channel)
            case "flush":
                self._mailboxes.clear()
        return True
