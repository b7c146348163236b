"""The channel layer's local state: the unread messages of this process's channels, and the groups that those channels are in.

All of it runs in the loop of the portal, except `take`. That runs in the receiver's own thread, so no cancellation can come between taking a
message and returning it. The two share only single operations on a deque, which are atomic.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import NamedTuple

from .. import wire

LOG = logging.getLogger("trine.channels")

# Messages arrive in batches that are larger than the default capacity, above all after a failover. So a channel whose consumer has
# received within `READING_S` holds `BURST` more.
READING_S, BURST = 1.0, 4 * wire.BATCH_MAX
SWEEP_S = 10.0


class Limits(NamedTuple):
    expiry_s: float
    group_expiry_s: float
    capacity_of: Callable[[str], int]


@dataclass(eq=False, slots=True)
class _Message:
    body: bytes
    until: float


class _Mailbox:
    def __init__(self) -> None:
        self.messages: deque[_Message] = deque()
        self.waiters: set[asyncio.Event] = set()
        self.last_read = -math.inf

    def is_read(self, within_s: float) -> bool:
        return bool(self.waiters) or monotonic() - self.last_read < within_s

    def drop_expired(self) -> None:
        # A receiver's thread may take the oldest message between the look and the removal. `popleft` would then drop a fresh one, while
        # `remove` only raises `ValueError`.
        with suppress(IndexError, ValueError):
            while (oldest := self.messages[0]).until <= monotonic():
                self.messages.remove(oldest)


def log_full(group: str, full: int, members: int) -> None:
    """This is no warning, because each consumer that has ended without `group_discard` causes it."""
    if full:
        LOG.info("%d of %d channels over capacity in group %s", full, members, group)


class Mailboxes:
    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self._boxes: defaultdict[str, _Mailbox] = defaultdict(_Mailbox)
        # For each group its channels, and when they leave it.
        self._groups: dict[str, dict[str, float]] = {}
        self._swept = monotonic()

    def take(self, channel: str) -> bytes | None:
        """The oldest message that has not expired, or None."""
        if box := self._boxes.get(channel):
            box.last_read = now = monotonic()
            with suppress(IndexError):
                while True:
                    message = box.messages.popleft()
                    if message.until > now:
                        return message.body
        return None

    async def wait(self, channel: str) -> None:
        """Returns when the channel may have a message."""
        box = self._box(channel)
        filled = asyncio.Event()
        box.waiters.add(filled)
        try:
            if not box.messages:
                await filled.wait()
        finally:
            box.waiters.discard(filled)
            box.last_read = monotonic()

    def has_messages(self, channel: str) -> bool:
        return bool(self._box(channel).messages)

    def put(self, channel: str, body: bytes, *, allows_burst: bool = True) -> bool:
        """Returns False if the channel is full."""
        box = self._box(channel)
        box.drop_expired()
        burst = BURST if allows_burst and box.is_read(READING_S) else 0
        if len(box.messages) >= self.limits.capacity_of(channel) + burst:
            return False
        box.messages.append(_Message(body, monotonic() + self.limits.expiry_s))
        for filled in box.waiters:
            filled.set()
        return True

    def add(self, group: str, channel: str) -> None:
        self._groups.setdefault(group, {})[channel] = monotonic() + self.limits.group_expiry_s

    def discard(self, group: str, channel: str) -> None:
        members = self._groups.get(group, {})
        members.pop(channel, None)
        if not members:
            self._groups.pop(group, None)

    def has_group(self, group: str) -> bool:
        return group in self._groups

    def broadcast(self, group: str, body: bytes) -> None:
        self._expire_members(group)
        members = list(self._groups.get(group, ()))
        accepted = [self.put(channel, body) for channel in members]
        log_full(group, accepted.count(False), len(members))

    def clear(self) -> None:
        self._groups.clear()
        for box in self._boxes.values():
            box.messages.clear()

    def _box(self, channel: str) -> _Mailbox:
        if monotonic() - self._swept >= SWEEP_S:
            self._sweep()
        return self._boxes[channel]

    def _has_consumer(self, channel: str) -> bool:
        return channel in self._boxes and self._boxes[channel].is_read(self.limits.expiry_s)

    def _expire_members(self, group: str) -> None:
        now = monotonic()
        for channel, until in list(self._groups.get(group, {}).items()):
            if until <= now and not self._has_consumer(channel):
                self.discard(group, channel)

    def _sweep(self) -> None:
        """Drops expired messages, memberships and unused mailboxes. Channels does not tell a layer that a consumer has ended."""
        self._swept = monotonic()
        for group in list(self._groups):
            self._expire_members(group)
        for channel, box in list(self._boxes.items()):
            box.drop_expired()
            if not box.messages and not self._has_consumer(channel):
                del self._boxes[channel]
