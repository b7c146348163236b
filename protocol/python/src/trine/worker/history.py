"""Reads from the cluster how a job's earlier attempts have ended, so that the worker can tell whether it may crash a process.

A supervisor that sees a crash says so in the reason that it reports. If the whole machine dies, nobody reports, and the delivery times out.
`Attempt` runs a job alone after the former, and `suspects` deals with the latter.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from itertools import takewhile

from .. import wire
from .._client.client import Caller
from .._client.phrases import DIED, REPLACED, is_decline
from ..errors import TrineError
from ..jobs import Job
from ..jobs.forbidden import if_permitted

# The outcome of an attempt whose visibility timeout has passed without a report.
TIMED_OUT = "TimedOut"


async def in_flight(caller: Caller, queue: str, job_id: int, token: int) -> wire.PeekedMessage | None:
    """The message of a delivery, unless the delivery is over or the cluster does not tell."""
    with suppress(TrineError):
        return await peek_delivery(caller, queue, job_id, token)
    return None


async def peek_delivery(caller: Caller, queue: str, job_id: int, token: int) -> wire.PeekedMessage | None:
    """Like `in_flight`, but raises the cluster's errors."""
    # The page begins after the given id.
    page = await caller.call(wire.Peek(queue, "InFlight", job_id - 1, 1))
    for message in page.messages:
        if message.id == job_id and message.token == token:
            return message
    return None


async def earlier_outcomes(job: Job) -> list[str]:
    """The reason of each earlier attempt, or `TIMED_OUT`. The oldest comes first."""
    message = await in_flight(job.claim.caller, job.queue, job.id, job.token)
    if message is None:
        return []
    outcomes = []
    for attempt in message.history:
        # On the wire, a case with a value is a map with one entry, and a case without one is its name.
        if isinstance(attempt.end, Mapping):
            outcomes.append(str(*attempt.end.values()))
        else:
            outcomes.append(attempt.end)
    attempts = [outcome for outcome in outcomes if not is_decline(outcome)]
    # A message without limits has a history only from its first reason on, and a worker always gives a reason.
    return attempts or [TIMED_OUT] * min(job.attempt - 1, wire.HISTORY_MAX)


async def is_cleared(job: Job) -> bool | None:
    """Whether a suspect has run for much longer than its lost deliveries, or has ended. None if the cluster does not tell."""
    caller = job.claim.caller
    request = wire.ShowJobs(job.queue, [job.id], as_consumer=True)
    with suppress(TrineError):
        shown = await if_permitted(caller, (job.queue, "suspicion"), lambda: caller.call(request))
        return shown.jobs[0].state != "Running" or shown.jobs[0].suspicion == "None"
    return None


def with_replaced(reason: str) -> str:
    """The reason of a timeout for which the process was killed. The mark comes before the frames, which may be cut off."""
    head, bracket, frames = reason.partition(" [at ")
    return head + REPLACED + bracket + frames


def timeouts_in_a_row(outcomes: list[str]) -> int:
    latest = takewhile(lambda outcome: outcome == TIMED_OUT, reversed(outcomes))
    return len(list(latest))


def has_ended_process(outcome: str) -> bool:
    return outcome.startswith(DIED) or REPLACED in outcome
