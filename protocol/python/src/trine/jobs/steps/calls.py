"""`Job.call`: a step that sends another job exactly once, and ends with its result.

The node does all of that for one request, and may wait briefly for the result. If it has none by then, the job is suspended.
"""

from __future__ import annotations

from collections.abc import Sequence

from ... import wire
from ..._client.phrases import death_in
from ...errors import TooLarge
from ..joins import Prepared, as_detached
from ..options import with_headers
from ..record import Dead
from ..state import NoResult
from .history import Key, StoredSteps, not_stored


def error_of_call(why: str) -> Exception:
    death = death_in(why)
    if death is None:
        return NoResult(why)
    message, note = death
    return Dead(message, 0, note)


async def take_call(history: StoredSteps, name: str, called: Prepared, *, is_in_branch: bool, is_detached: bool) -> wire.StepLine:
    """Moves a call on as far as it can go, and returns its step."""
    job, options = called.outgoing
    if job.unique or options.get("dedup_id"):
        raise ValueError("a called job has no unique key and no dedup_id, because the step sends it once: use options(unique='')")
    options = as_detached(options) if is_detached else options
    known = history.lines.get(Key("Call", name))
    is_sent = bool(known and known.job)
    if history.blocks_key and options.get("key") and not is_sent:
        raise ValueError("a job that blocks a key calls no job with a key, which could wait behind it: leave that key out")
    # Outside the `try` below, because `TooLarge` for the events only fails the attempt.
    if history.emitter:
        await history.emitter.flush()
    claim, host = history.claim, history.claim.host
    may_wait = host is not None and not is_in_branch and host.may_wait_for(job.enqueue.queue)

    async def send(headers: Sequence[wire.Header]) -> wire.StepLine:
        return await history.call(wire.CallJob(claim.queue, claim.receipt, name, job._replace(headers=headers), may_wait, "priority" in options))

    # A call that suspends its job ends the run, and with it the timeout. One that waits must not use it up either.
    if host and may_wait:
        host.restart_timeout(wire.CALL_WAIT_MS_MAX / 1000)
    try:
        return await with_headers(job.enqueue.queue, [job.enqueue.body], options, send)
    except TooLarge as error:
        raise not_stored(name, error) from error
    finally:
        if host and may_wait:
            host.restart_timeout(0)
