"""Tells which tasks are *quick*, so that their slots gain by waiting for each other.

Waiting saves CPU time, and costs as much as the durations of the tasks differ. So a task is quick if it takes less time than a slot spends
on commits between two tasks. A fixed limit would not do: on a machine that is short of CPU time, even an empty task takes milliseconds.
"""

from __future__ import annotations

import time
from collections import deque

from .. import wire

# A task below the first is always quick. One above the second never is, because a slow disk shares its syncs without any help.
QUICK_S_MIN, QUICK_S_MAX = 0.001, 0.01
# The weight of the latest measurement in an average.
LATEST_SHARE = 1 / 32


def _averaged(mean_s: float, latest_s: float) -> float:
    return mean_s + LATEST_SHARE * (latest_s - mean_s)


class Timings:
    def __init__(self) -> None:
        self._runtimes_s: dict[str, float] = {}
        self._between_tasks_s = 0.0
        # When the commits began for each slot that has not started its next task.
        self._committing_since: deque[float] = deque(maxlen=wire.BATCH_MAX)

    def is_quick(self, task: str) -> bool:
        return self._runtimes_s.get(task, 0) < max(QUICK_S_MIN, min(self._between_tasks_s, QUICK_S_MAX))

    def note_runtime(self, task: str, runtime_s: float) -> None:
        self._runtimes_s[task] = _averaged(self._runtimes_s.get(task, 0), runtime_s)

    def note_round(self, size: int, *, has_backlog: bool) -> None:
        if has_backlog:
            self._committing_since.extend([time.monotonic()] * size)
        else:
            self._committing_since.clear()  # The next start may be any time away.

    def note_start(self) -> None:
        if self._committing_since:
            elapsed_s = time.monotonic() - self._committing_since.popleft()
            self._between_tasks_s = _averaged(self._between_tasks_s, min(elapsed_s, 2 * QUICK_S_MAX))
