"""Keeps the order of a client's sends while a queue is full.

Normally sends do not wait for each other: they arrive in order on one connection. But suppose that a full queue refuses send 1, a consumer
makes room, and send 2 is accepted. A repetition of send 1 would now land behind it. So:

- A refused send waits in its queue's `QueueOrder`, and new sends wait behind it.
- If a later send was in flight already and is accepted, the refused one raises its error and is not repeated.

Each `Call` that sends holds a `Ticket`. A *stored error* is such a refusal, which the session keeps as the final answer to that attempt.
"""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from .._runtime.within import within
from ..errors import TrineError

# For this long after a stored error, the line sends one message at a time. Several at once would overtake each other, and fail.
CROWDED_S = 2.0

UNORDERED: ContextVar[bool] = ContextVar("unordered", default=False)


@contextmanager
def unordered() -> Iterator[None]:
    """The sends in this block take no ticket. One that waits in line may get the error of an earlier send, and not the queue's own answer."""
    token = UNORDERED.set(True)
    try:
        yield
    finally:
        UNORDERED.reset(token)


class QueueOrder:
    """The enqueues to one queue, which are numbered from 1 as they start."""

    def __init__(self) -> None:
        self.started = 0
        # The last one that the queue has or may have.
        self.last_accepted = 0
        # How many are in flight outside the line, and the last that was sent so.
        self.in_flight = 0
        self.last_sent = 0
        # Those in the line, each with the event that makes it check for its turn.
        self.queued: dict[int, asyncio.Event] = {}
        # A heap of their numbers. One that has left the line stays here until it is the lowest.
        self._numbers: list[int] = []
        # The last stored error, and when it came.
        self.refused: tuple[float, TrineError] | None = None

    def enter(self, number: int) -> None:
        self.queued[number] = asyncio.Event()
        heapq.heappush(self._numbers, number)

    def first(self) -> int:
        """The lowest number in the line, which must not be empty."""
        while self._numbers[0] not in self.queued:
            heapq.heappop(self._numbers)
        return self._numbers[0]

    def wake_first(self) -> None:
        if self.queued:
            self.queued[self.first()].set()


class Ticket:
    """The position of one enqueue in its line, until `leave`."""

    def __init__(self, lines: dict[str, QueueOrder], queue: str, *, is_sent: bool = False) -> None:
        self._lines, self._queue = lines, queue
        line = lines[queue] = lines.get(queue) or QueueOrder()
        line.started += 1
        self._line = line
        self._number = line.started
        self.must_wait = bool(line.queued) and not is_sent
        self.may_be_stored = not self.must_wait
        if self.must_wait:
            line.enter(self._number)
        else:
            line.in_flight = line.in_flight + 1
            line.last_sent = self._number

    def refused(self, error: TrineError) -> None:
        """Enters the line after a stored error."""
        line = self._line
        if self._number not in line.queued:
            line.in_flight -= 1
            line.enter(self._number)
        line.refused, self.must_wait, self.may_be_stored = (time.monotonic(), error), True, False
        line.wake_first()

    def come_back(self, lines: dict[str, QueueOrder], error: TrineError) -> bool:
        """Enters the line again after `leave`, at the same position. Returns False if the queue has another line by now."""
        if lines is not self._lines or lines.setdefault(self._queue, self._line) is not self._line:
            return False
        self._line.enter(self._number)
        self.refused(error)
        return True

    async def turn(self, until: float) -> None:
        """Waits until the message may be sent. Raises the queue's last stored error if a later message has overtaken it, or the time is over."""
        wake = self._line.queued[self._number]
        is_late = False
        while not self._may_go(is_late):
            wake.clear()
            try:
                await within(wake.wait(), max(until - time.monotonic(), 0.001))
            except asyncio.TimeoutError:
                is_late = True
        self.must_wait, self.may_be_stored = False, True

    def _may_go(self, is_late: bool) -> bool:
        """Once the queue has free space again, an enqueue leaves the line in its turn, and the next need not wait."""
        line, number = self._line, self._number
        assert line.refused
        refused_at, error = line.refused
        if is_late or line.last_accepted > number:
            raise type(error)(error.message, error.retry_after_ms, error.reason) from None
        is_crowded = time.monotonic() < refused_at + CROWDED_S
        if line.first() != number:
            return False
        # A later send in flight may still be accepted, and while room is scarce an earlier one may still be refused.
        if line.in_flight and (is_crowded or line.last_sent > number):
            return False
        if not is_crowded:
            del line.queued[number]
            line.in_flight, line.last_sent = line.in_flight + 1, max(line.last_sent, number)
            line.wake_first()
        return True

    def leave(self) -> None:
        line = self._line
        if line.queued.pop(self._number, None) is None:
            line.in_flight -= 1
        if self.may_be_stored:
            line.last_accepted = max(line.last_accepted, self._number)
        line.wake_first()
        if not line.in_flight and not line.queued:
            del self._lines[self._queue]


class BatchPosition:
    """The ticket of a batch. A refused message of the batch is repeated by a call of its own, which must not go behind later sends."""

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self.ticket: Ticket | None = None
        # Set just before such a repetition.
        self.refusal: TrineError | None = None


# Set in the task that sends a batch.
BATCH_POSITION: ContextVar[BatchPosition | None] = ContextVar("batch_position", default=None)


def take_ticket(lines: dict[str, QueueOrder], queue: str, *, is_sent: bool) -> Ticket:
    """A ticket at the end of the line, or for the repetition of a batch's message, the ticket of that batch."""
    batch = BATCH_POSITION.get()
    if batch is None or batch.queue != queue:
        return Ticket(lines, queue, is_sent=is_sent)
    refusal, batch.refusal = batch.refusal, None
    if not (refusal and batch.ticket and batch.ticket.come_back(lines, refusal)):
        batch.ticket = Ticket(lines, queue, is_sent=is_sent)
    return batch.ticket
