"""Decides which keys of a read of several are worth a copy.

A copy takes a request for each key, which costs several times as much as the key's share of one request for all. It also delays the key's
next write. So a key gets a copy only once it has missed a few times in short succession.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from .. import wire

# A key gets a copy at each of these misses. They grow, because a key that goes on missing is written too often for its copies to pay off.
COPY_AT_MISSES = frozenset((4, 16, 64, 256))
# The counts start again after this time. A process that reads less often loses its copies between the reads, because their lease ends.
COUNTED_S = 1.0
# The most keys that are counted in that time: as many as a node lets a client copy from one group.
COUNTED_MAX = wire.COPIES_MAX


class Misses:
    """Counts the recent misses of each key."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._until = 0.0

    def note(self, keys: Iterable[str]) -> set[str]:
        """Counts a miss of each key. Returns those that should get a copy now, at most `MULTI_MAX`."""
        now = time.monotonic()
        if now >= self._until:
            self._counts, self._until = {}, now + COUNTED_S
        counts, due = self._counts, set[str]()
        for key in keys:
            count = counts.get(key, 0) + 1
            if count in COPY_AT_MISSES:
                if len(due) == wire.MULTI_MAX:
                    continue  # It is due again at its next miss.
                due.add(key)
            if count > 1 or len(counts) < COUNTED_MAX:
                counts[key] = count
        return due
