"""Reads deliveries that are in flight, and judges a job by its earlier attempts."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from .. import wire
from ..client import Caller
from ..errors import TrineError
from ..jobs import Job

# By these words in a reason, any worker of the cluster knows a job that has cost a process.
DIED, REPLACED = "ProcessDied", ", and its process is replaced"
TIMED_OUT = "TimedOut"


async def in_flight(caller: Caller, queue: str, identity: int, token: int) -> wire.PeekedMessage | None:
    """The message of a delivery, unless the delivery is over or the cluster does not tell."""
    with suppress(TrineError):
        for message in (await caller.call(wire.Peek(queue, "InFlight", identity - 1, 1))).messages:
            if (message.id, message.token) == (identity, token):
                return message
    return None


async def earlier_ends(job: Job) -> list[str]:
    """The reason of each earlier attempt, or `TIMED_OUT`."""
    message = await in_flight(job.claim.caller, job.queue, job.id, job.token)
    if message is None:
        return []
    ends = [str(*end.values()) if isinstance(end := attempt.end, Mapping) else end for attempt in message.history]
    # A message without limits has a history only from its first reason on, and a worker always gives a reason.
    return ends or [TIMED_OUT] * min(job.attempt - 1, wire.HISTORY_MAX)


def is_dangerous(ends: list[str], is_last: bool) -> bool:
    """Whether a job has to run alone.

    A delivery times out if a worker dies with its supervisor, and nobody knows the culprit then. One such end is mostly that of a machine,
    whose jobs should not slow all other workers down.
    """
    if not ends:
        return False
    if ends[-1] == TIMED_OUT:
        return is_last or ends[-2:-1] == [TIMED_OUT]
    return ends[-1].startswith(DIED) or REPLACED in ends[-1]
