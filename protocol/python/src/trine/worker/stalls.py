"""Warns when all slots have been busy for unusually long, because tasks have no timeout by default.

It only looks at the running jobs every few seconds, so a job pays nothing for it. The workers of all languages have the same rule.

The warning has the task, id and age of the ten oldest jobs, and is repeated whenever the age of the newest has doubled.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from operator import attrgetter

from .. import wire
from .._reporting.attempts import ANNOUNCE_S
from .logs import log_event

LOOK_S = ANNOUNCE_S
# Even the newest job must have run this long, and `STALL_FACTOR` times as long as any job that has ended.
STALL_S = 60.0
STALL_FACTOR = 10
NAMED_MAX = 10


class Stalls:
    def __init__(self, event: str) -> None:
        self._event = event
        # The age of each job at the last look, by its queue and id.
        self._ages_s: dict[tuple[str, int], float] = {}
        self._longest_ended_s = 0.0
        # The age of the newest job at the last warning of this stall.
        self._warned_at_s = 0.0

    def look(self, running: Sequence[wire.RunningJob], *, is_full: bool) -> None:
        """Call it every `LOOK_S`. is_full: No other job can start."""
        ages_s = {(job.queue, job.id): job.for_ms / 1000 for job in running}
        for job, earlier_s in self._ages_s.items():
            # A job that is younger than before is in a new attempt.
            has_ended = ages_s.get(job, -1) < earlier_s
            if has_ended:
                self._longest_ended_s = max(self._longest_ended_s, earlier_s + LOOK_S)
        self._ages_s = ages_s

        newest_s = min(ages_s.values(), default=0)
        if not is_full or newest_s <= max(STALL_S, STALL_FACTOR * self._longest_ended_s):
            self._warned_at_s = 0.0
        elif newest_s >= 2 * self._warned_at_s:
            self._warned_at_s = newest_s
            log_event(self._event, logging.WARNING, jobs=_describe(running), advice="if they hang, give their tasks a timeout")


def _describe(running: Sequence[wire.RunningJob]) -> str:
    oldest = sorted(running, key=attrgetter("for_ms"), reverse=True)[:NAMED_MAX]
    named = ", ".join(f"{job.task} (job {job.id}, {job.for_ms // 1000} s)" for job in oldest)
    unnamed = len(running) - len(oldest)
    return f"{named} and {unnamed} more" if unnamed else named
