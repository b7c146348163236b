"""Keeps the order of a client's enqueues while a queue has no free space.

An enqueue that gets a stored error is repeated under a new sequence, which puts it behind all that were sent meanwhile. So it waits in a line,
and later enqueues to that queue wait behind it. If a later one was in flight already and is taken, the earlier one raises its error.
"""

from __future__ import annotations

import asyncio
import time

from .errors import TrineError
from .within import within

# For this long after a stored error, the line sends one message at a time. Several at once would overtake each other, and fail.
CROWDED_S = 2.0


class Line:
    """The enqueues to one queue, which are numbered from 1 as they start."""

    def __init__(self) -> None:
        self.started = 0
        # The last one that the queue has or may have.
        self.taken = 0
        # How many are in flight outside the line, and the last that was sent so.
        self.flying = self.sent = 0
        self.queued: dict[int, asyncio.Event] = {}
        # The last stored error, and when it came.
        self.refused: tuple[float, TrineError] | None = None

    def wake_first(self) -> None:
        if self.queued:
            self.queued[min(self.queued)].set()


class Ticket:
    """The position of one enqueue in its line, until `leave`."""

    def __init__(self, lines: dict[str, Line], queue: str, *, is_sent: bool = False) -> None:
        self._lines, self._queue = lines, queue
        self._line = line = lines[queue] = lines.get(queue) or Line()
        self._number = line.started = line.started + 1
        self.must_wait = bool(line.queued) and not is_sent
        self.may_be_in = not self.must_wait
        if self.must_wait:
            line.queued[self._number] = asyncio.Event()
        else:
            line.flying, line.sent = line.flying + 1, self._number

    def refused(self, error: TrineError) -> None:
        """Enters the line after a stored error."""
        line = self._line
        if self._number not in line.queued:
            line.flying -= 1
            line.queued[self._number] = asyncio.Event()
        line.refused, self.must_wait, self.may_be_in = (time.monotonic(), error), True, False
        line.wake_first()

    async def turn(self, until: float) -> None:
        """Waits until the message may be sent. Raises the queue's last stored error if a later message has overtaken it, or the time is over."""
        wake, is_late = self._line.queued[self._number], False
        while not self._may_go(is_late):
            wake.clear()
            try:
                await within(wake.wait(), max(until - time.monotonic(), 0.001))
            except asyncio.TimeoutError:
                is_late = True
        self.must_wait, self.may_be_in = False, True

    def _may_go(self, is_late: bool) -> bool:
        """Once the queue has free space again, an enqueue leaves the line in its turn, and the next need not wait."""
        line, number = self._line, self._number
        assert line.refused
        refused_at, error = line.refused
        if is_late or line.taken > number:
            raise type(error)(error.message, error.retry_after_ms) from None
        is_crowded = time.monotonic() < refused_at + CROWDED_S
        if min(line.queued) != number or (line.flying and (is_crowded or line.sent > number)):
            return False
        if not is_crowded:
            del line.queued[number]
            line.flying, line.sent = line.flying + 1, max(line.sent, number)
            line.wake_first()
        return True

    def leave(self) -> None:
        line = self._line
        if line.queued.pop(self._number, None) is None:
            line.flying -= 1
        if self.may_be_in:
            line.taken = max(line.taken, self._number)
        line.wake_first()
        if not line.flying and not line.queued:
            del self._lines[self._queue]
