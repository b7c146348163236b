"""For the outbox relay: finds out what a queue would make of a job with a unique key, without sending the job.

Suppose that a job's row waits because its queue is full, and a signal for the same key comes after it. The queue may be full of jobs that
wait for their signals, so that signal should not wait if it is really for the key's current *holder*. That is so if the row is a duplicate,
or a *rerun*: a job that runs only after the holder.
"""

from __future__ import annotations

import enum

from .. import wire
from ..client import Caller
from ..jobs.partitions import Partitions
from ..jobs.sending import partition_key
from ..jobs.state import UNFINISHED
from ..requests import AGAIN_HEADER


class Conflict(enum.Enum):
    DUPLICATE = enum.auto()
    """The job would not be stored."""
    RERUN = enum.auto()
    """It would run after the holder of its key, so the signal is for the holder."""
    MAY_TAKE_KEY = enum.auto()
    """It might get the signal itself. Any holder has no steps, so it does not wait for that signal yet."""


def is_plain(job: wire.Submit) -> bool:
    """Whether the job has neither `replace` nor `again`."""
    return not (job.unique and job.unique.replace) and AGAIN_HEADER not in dict(job.headers)


def is_taking_steps(job: wire.JobShown) -> bool:
    """Such a job cannot be replaced."""
    return job.state in UNFINISHED and bool(job.run and job.run.steps)


async def conflict_of(partitions: Partitions, job: wire.Submit) -> Conflict:
    return await partitions.follow(lambda count: _conflict_in(partitions.caller, partitions.address(partition_key(job), count), job))


async def _conflict_in(caller: Caller, queue: str, job: wire.Submit) -> Conflict:
    if not job.unique:
        return Conflict.MAY_TAKE_KEY
    holder = await caller.call(wire.ShowJob(queue, {"Unique": job.unique.key}))
    if is_plain(job) and holder.state in UNFINISHED:
        return Conflict.DUPLICATE
    if not is_taking_steps(holder):
        return Conflict.MAY_TAKE_KEY
    if AGAIN_HEADER in dict(job.headers) or await _has_rerun(caller, queue, holder):
        return Conflict.RERUN
    # If the holder has ended since the first look, its rerun is not delayed any more, and the search has missed it. The row would be
    # dropped as a duplicate by mistake, so the holder is checked again.
    holder = await caller.call(wire.ShowJob(queue, {"Id": holder.id}))
    return Conflict.DUPLICATE if is_taking_steps(holder) else Conflict.MAY_TAKE_KEY


async def _has_rerun(caller: Caller, queue: str, holder: wire.JobShown) -> bool:
    """A rerun is delayed, and has a higher id than the holder. Counting needs only the permission `queue:look`."""
    after: wire.SearchPlace | None = wire.SearchPlace(0, holder.id)
    while after:
        found = await caller.call(wire.SearchMessages(queue, wire.MessageFilter("Delayed", unique=holder.unique), "Count", after))
        if found.matched:
            return True
        after = found.next
    return False
