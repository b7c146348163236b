"""For the outbox relay: finds out what a queue would make of a job with a unique key, without sending the job.

Suppose that a job's row waits because its queue is full, and a signal for the same key comes after it. The queue may be full of jobs that
wait for their signals, so that signal should not wait if it is really for the key's current *holder*. That is so if the row is a duplicate,
or a *rerun*: a job that runs only after the holder.
"""

from __future__ import annotations

import enum
import json

from .. import wire
from .._client.client import Caller
from .._client.requests import AGAIN_HEADER
from ..jobs.partitions import Partitions
from ..jobs.sending import partition_key
from ..jobs.state import UNFINISHED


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
    if holder.state not in UNFINISHED:
        return Conflict.MAY_TAKE_KEY
    if not is_plain(job):
        return Conflict.RERUN if is_taking_steps(holder) else Conflict.MAY_TAKE_KEY
    return Conflict.DUPLICATE if await _calls_same_task(caller, queue, holder.id, job) else Conflict.MAY_TAKE_KEY


async def _calls_same_task(caller: Caller, queue: str, holder_id: int, job: wire.Submit) -> bool:
    """The job of another task is no duplicate: the queue refuses it until the key is free. Counting needs only the permission `queue:look`."""
    try:
        task = json.loads(job.enqueue.body)["task"]
    except (ValueError, TypeError, KeyError):
        return True
    if not isinstance(task, str):
        return True
    found = await caller.call(wire.SearchMessages(queue, wire.MessageFilter(ids=[holder_id], task=task), "Count"))
    return found.matched > 0
