"""Plans how the jobs of a process that has died run again, so that a culprit ends up alone and healthy jobs lose little time.

The jobs run in groups. Each group has a *head start*, during which no other job starts in its process. A group that kills its process is
divided again. After the head start, the process retires with the group, or, if there is no room for a successor, lets the next jobs join.

A first SIGKILL may have come from outside, so its jobs all start again at once. After any other death there are three groups: the likeliest
culprit, and each half of the rest. The head start grows with each further death, up to twice the time that the group had run.

There is room for a successor only if no retired process lives, because a lack of memory may have caused the crashes.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from .journal import Entry

# About as long as a new process takes to start.
HEAD_START_S = 2.0
# With each death after a job's second, its head start grows by this factor, until it outlasts the time that a culprit needs to crash.
GROWTH = 4


class Interrupted(NamedTuple):
    entry: Entry
    ran_s: float


def plan(jobs: list[Interrupted], *, may_be_from_outside: bool) -> list[Entry]:
    """The entries for the next journal. The likeliest culprit is the first of `jobs`."""
    # A first SIGKILL says little about the jobs, so they go on as if nothing had happened.
    trusted = [job for job in jobs if may_be_from_outside and not job.entry.replays]
    doubted = [job for job in jobs if job not in trusted]
    # The likeliest culprit runs alone, and the other doubted jobs in two halves.
    middle = math.ceil((len(doubted) + 1) / 2)
    entries = []
    for group in (doubted[:1], doubted[1:middle], doubted[middle:]):
        head_start_s = max(map(_head_start_s, group), default=0)
        entries += _as_group(group, head_start_s)
    return entries + _as_group(trusted, 0)


def _head_start_s(job: Interrupted) -> float:
    # A crash tends to come at the same point of a job, so a longer wait would show nothing.
    longest_s = max(2 * job.ran_s, HEAD_START_S)
    factor: int = GROWTH ** max(job.entry.replays - 1, 0)
    return HEAD_START_S * min(factor, longest_s / HEAD_START_S)


def _as_group(jobs: list[Interrupted], head_start_s: float) -> list[Entry]:
    return [
        job.entry._replace(joins_previous=index > 0, replays=job.entry.replays + 1, head_start_s=head_start_s)
        for index, job in enumerate(jobs)
    ]
