"""Decides how many messages a worker takes ahead.

A receive is a commit, so a worker with quick tasks would mostly wait if it took only what it can start. It therefore also takes as many
messages as it has finished in the last `AHEAD_S`. They go back as soon as it slows down.
"""

from __future__ import annotations

import bisect
import time
from collections import deque

from .. import wire

AHEAD_S = 0.2
# A worker that finishes fewer messages in `AHEAD_S` takes none ahead.
AHEAD_MIN = 10


class Pace:
    """One thread may note ends while another asks."""

    def __init__(self) -> None:
        self._end_times: deque[float] = deque(maxlen=wire.BATCH_MAX)

    def note_end(self) -> None:
        self._end_times.append(time.monotonic())

    @property
    def ahead(self) -> int:
        recent = len(self._end_times) - bisect.bisect(self._end_times, time.monotonic() - AHEAD_S)
        return recent if recent >= AHEAD_MIN else 0
