"""The shared state of the cluster in memory: a clock that tests move, and the sign that there is no answer yet."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any


class Clock:
    """Milliseconds, and the numbers of the log: each entry has one, which is its ids, tokens and versions."""

    def __init__(self) -> None:
        self._ahead_s = 0.0
        self.last_index = 0

    def now(self) -> int:
        return int((time.time() + self._ahead_s) * 1000)

    def advance(self, seconds: float) -> None:
        self._ahead_s += seconds

    def index(self) -> int:
        self.last_index += 1
        return self.last_index


class Wait(Exception):
    """There is no answer yet. `outcome` makes the one at the end of the wait, or raises it. `again` takes the place of the request."""

    def __init__(self, outcome: Callable[[], Any], again: Callable[[], Any] | None = None) -> None:
        super().__init__()
        self.outcome, self.again = outcome, again
