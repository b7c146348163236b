"""Sessions, which make it safe to repeat a command: section 5 of the wire contract.

    acked_below            next
         v                  v
   . . . 7  8* 9* 10 11*    12      * = in use by a caller
         '-- the lowest sequence in use

The cluster executes each sequence once and keeps its answer until `acked_below` is above it. An acquire that waits for a lock uses its
sequence for as long, so acquires that may wait have sessions of their own.

Sends wait while the *window* from `acked_below` to the next sequence is full. A busy node may leave one send unanswered for seconds, which must
not stop the acknowledgements and renewals of its session. So the other commands have a wider window.

A node's welcome offers a session in each group. The first command that is applied opens it, which saves the commit of an `OpenSession`.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from typing import NamedTuple

from ..wire import SESSION_WINDOW_MAX
from .held import Held

# An offer may be taken for this long after its welcome.
OFFER_S = 30.0
OFFERED_TIMEOUT_MS = 60_000
# The windows of hurried sends and of commands that are no sends, as multiples of `SESSION_WINDOW_MAX`. A node keeps the answers of 16.
HURRIED_WINDOWS, OTHER_WINDOWS = 4, 8


class Offer(NamedTuple):
    """A session that is not open yet. `opens` goes into the header of its commands."""

    group: int
    session: int
    opens: int


class Session:
    """A session of this client in one group.

    `trine._client.direct` takes and finishes sequences in other threads. That needs no lock: only one thread can get a number from the counter, and
    only one can pop it from a dictionary.
    """

    def __init__(self, session_id: int, sent: float, timeout_ms: int, opens: int | None = None) -> None:
        self.id, self.timeout_ms = session_id, timeout_ms
        self._opens = () if opens is None else (opens,)
        # When the last answered command was sent. The session lives for at least its timeout from then on.
        self.alive = sent
        self.ended = False
        self.lock_owner: object = None
        """Set once a lock is tied to the session. It keeps the session and the program's client alive."""
        self.keeping: asyncio.Task[None] | None = None
        self._next = self.acked_below = 1
        self._sequences = itertools.count(1)
        # Those above `acked_below` that are no longer in use.
        self._finished: dict[int, bool] = {}
        self._in_use: dict[int, bool] = {}
        self.waiters = 0
        self._held_sends = Held(self._fits_sends)
        self._held_others = Held(self._fits_others)

    def renew(self, sent: float) -> None:
        """Notes that a command sent then was executed, which restarted the timeout."""
        if sent > self.alive:  # noqa: PLR1730 - every command comes here, and `max` is slower
            self.alive = sent
        self._opens = ()

    def is_overdue(self, now: float) -> bool:
        """Whether it has missed a sign of life, and so may expire before a new command is settled."""
        # Two thirds of the timeout, in seconds. A sign of life is due after one third.
        return now > self.alive + self.timeout_ms / 1500

    @property
    def is_needed(self) -> bool:
        """Whether a command or a lock relies on it."""
        return bool(self._in_use or self.lock_owner)

    def has_room(self) -> bool:
        """Whether any command may take a sequence at once."""
        return self._next - self.acked_below < SESSION_WINDOW_MAX and not self.waiters

    async def room(self, request: object, within_s: float, *, is_send: bool) -> bool:
        """Returns whether the request may take a sequence, which it then has to do at once, or else its time is over."""
        until = time.monotonic() + within_s
        self.waiters += 1
        try:
            if is_send:
                return await self._held_sends.turn(request, 0, within_s)
            if not await self._held_sends.follow(request, within_s):
                return False
            has_room = not self._held_others.waiting and self._fits_others(1, 0, False)
            return has_room or await self._held_others.turn(request, 0, until - time.monotonic())
        finally:
            self.waiters -= 1

    def _fits_sends(self, count: int, size_bytes: int, is_hurried: bool) -> bool:
        windows = HURRIED_WINDOWS if is_hurried else 1
        return self._next + count - self.acked_below <= windows * SESSION_WINDOW_MAX

    def _fits_others(self, count: int, size_bytes: int, is_hurried: bool) -> bool:
        return self._next + count - self.acked_below <= OTHER_WINDOWS * SESSION_WINDOW_MAX

    def take(self) -> int:
        """A sequence for a command. Only one that keeps the session alive or makes room itself may take it without asking for room."""
        sequence = next(self._sequences)
        self._next = sequence + 1
        self._in_use[sequence] = True
        return sequence

    def free(self, sequence: int) -> None:
        """The answer to this sequence has arrived, or nobody needs it any more."""
        self.finish(sequence)
        if self.waiters:
            self.wake()

    def finish(self, sequence: int) -> None:
        """The part of `free` that any thread may call. A second call for a sequence does nothing."""
        if self._in_use.pop(sequence, False):
            self._finished[sequence] = True
        # Two threads may read the same `acked_below`. Only one can pop it, so only that one advances, and the value never goes back.
        while self._finished.pop(lowest := self.acked_below, False):
            self.acked_below = lowest + 1

    def wake(self) -> None:
        self._held_others.serve()
        self._held_sends.serve()

    def header(self, sequence: int, remaining_ms: int) -> tuple[int, ...]:
        """The fields of a `RequestHeader`, with `opens` until the session is known to be open."""
        return (remaining_ms, self.id, sequence, self.acked_below) + self._opens

    def end(self) -> None:
        self.ended = True
        if self.keeping and self.keeping is not asyncio.current_task():
            self.keeping.cancel()
