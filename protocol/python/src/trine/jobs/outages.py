"""Keeps an outage of the cluster from using up the attempts of a job.

A report is repeated until a node answers. A function whose own call fails in an outage of the job's cluster is not to blame, so its job is
snoozed. The error alone does not prove an outage: its client may have a wrong address, or too short a deadline. No wait repairs that, so
such a job has to fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .. import errors
from .._client.call import FOUND_AWAY
from .._client.routes import Backoff
from .endings import Reject, Snooze

A = TypeVar("A")

# A call ends with one of these only after it has tried the nodes until its deadline, or has lost its answer.
OUTAGE_ERRORS = (
    errors.Unreachable,
    errors.NoLeader,
    errors.NotLeader,
    errors.NotReady,
    errors.BusLeaseLapsed,
    errors.ShuttingDown,
    errors.OutcomeUnknown,
    errors.DeadlineExceeded,
)
# Only a part of the cluster may be away, and the job would then come back at once.
SNOOZE_S = 1.0


def causes(error: BaseException | None) -> list[BaseException]:
    """An exception, those that have led to it, and the members of any groups among them."""
    found = [error] if error is not None else []
    # The loop also visits what it appends.
    for each in found:
        earlier = each.__cause__ if each.__suppress_context__ else each.__context__
        is_group = any(kind.__name__ == "BaseExceptionGroup" for kind in type(each).__mro__)
        members = getattr(each, "exceptions", ()) if is_group else ()
        found += [other for other in (earlier, *members) if other is not None and all(other is not known for known in found)]
    return found


def unserved_calls(error: BaseException | None) -> list[BaseException]:
    """The causes that come from calls which no node has served. With a `Reject` or a `Snooze`, the function has decided for itself."""
    if not isinstance(error, Exception) or isinstance(error, (Reject, Snooze)):
        return []
    return [cause for cause in causes(error) if isinstance(cause, OUTAGE_ERRORS) or _is_unrenewed_lock(cause)]


def _is_unrenewed_lock(error: BaseException) -> bool:
    return isinstance(error, errors.Lost) and error in FOUND_AWAY


async def through_outage(request: Callable[[], Awaitable[A]]) -> A:
    """Repeats a request, which must do no harm twice, until a node answers it."""
    backoff = Backoff()
    while True:
        try:
            return await request()
        except OUTAGE_ERRORS:
            await asyncio.sleep(backoff.next())
