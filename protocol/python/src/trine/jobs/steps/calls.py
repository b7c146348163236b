"""`Job.call`: a step that sends another job exactly once, and ends with its result. Follows `operations::call` of the Rust crate.

The step is stored before the send, and gets a unique key from the cluster. So if the worker dies between the send and storing the called
job's id, the next worker's send is a duplicate. Where the cluster does not pass the result on by itself, each replay polls for it.
"""

from __future__ import annotations

import asyncio

from ... import wire
from ..._client.phrases import death_in
from ..._runtime.within import within
from ...errors import QueueDraining, QueueFull
from ...placement import partition
from ..joins import CALLER_HEADER, Prepared
from ..partitions import Partitions
from ..record import Dead, Record
from ..sending import send
from ..state import UNFINISHED, NoResult, One, no_result, result_of
from .history import Key, StoredSteps

# So long a send may wait for room in another queue.
SEND_S = 1.0
# If it finds none, the caller comes again after this time.
FULL_MS = 5_000


def error_of_call(why: str) -> Exception:
    death = death_in(why)
    if death is None:
        return NoResult(why)
    message, note = death
    return Dead(message, 0, note)


async def take_call(history: StoredSteps, name: str, called: Prepared) -> wire.StepLine:
    """Moves a call on as far as it can go: sends the job, follows it to another queue, or stores its result or failure."""
    if called.outgoing.job.unique or called.outgoing.options.get("dedup_id"):
        raise ValueError("a called job has no unique key and no dedup_id, because the step sends it once: use options(unique='')")
    caller = history.claim.caller
    known = history.lines.get(Key("Call", name))
    if not (known and known.job):
        known = await history.take(name, "Calling")
    if not known.job:
        return await _send(history, known, called)
    queue, shown = await One(caller, known.job.queue, known.job.id).show(with_result=True)
    if shown.state == "Dead" and known.state == "Failed":
        return known
    if shown.state in UNFINISHED:
        return await history.take(name, {"Call": wire.JobPlace(queue, shown.id)})
    if shown.state == "Removed" and shown.moves and shown.moves.to:
        return await history.take(name, {"Call": shown.moves.to})
    result = await result_of(caller, queue, shown)
    if result is None:
        why = no_result(queue, shown).args[0]
        line = await history.take(name, {"CallFailed": why} if shown.state == "Dead" else {"CallLost": why})
        return await _send(history, line, called) if line.unique else line
    line = await history.take(name, {"Called": result.decode()})
    caller.spawn(Record(caller, queue, shown.id).remove())
    return line


async def _send(history: StoredSteps, step: wire.StepLine, called: Prepared) -> wire.StepLine:
    job, options = called.outgoing
    claim = history.claim
    if history.blocks_key and options.get("key"):
        raise ValueError("a job that blocks a key calls no job with a key, which could wait behind it: leave that key out")
    # The unique key covers a job that is unfinished, and the id one that has just ended.
    enqueue = job.enqueue._replace(options=(job.enqueue.options or wire.EnqueueOptions())._replace(dedup_id=step.unique))
    headers = {**options.get("headers", {}), CALLER_HEADER: f"{claim.delivery.id}@{claim.queue}"}
    sending = send(Partitions(claim.caller, enqueue.queue), job._replace(enqueue=enqueue, unique=wire.Unique(step.unique)), {"headers": headers})
    if partition(enqueue.queue)[0] == partition(claim.queue)[0]:
        sent = await sending  # Its own queue would wait for the callers in turn, so a lack of room is a failure.
    else:
        try:
            sent = await within(sending, SEND_S)
        except (QueueFull, QueueDraining, asyncio.TimeoutError):
            return step._replace(left_ms=FULL_MS)
    return await history.take(step.name, {"Call": wire.JobPlace(sent.queue, sent.id)})
