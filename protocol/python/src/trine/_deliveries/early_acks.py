"""Acknowledges tasks before they start, which is Celery's default. The cluster accepts one acknowledgement of a message, so only one
worker starts the task.

That takes a sure answer. A new request after a lost answer cannot give one: the message is gone both if the first request has removed it,
and if another worker has run it meanwhile. So the request is repeated in its session, which remembers the answer.

The session keeps the answer for a minute, not counting outages of the cluster. A warm shutdown waits for it as for a running task.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from typing import Literal

from .. import wire
from .._client.call import Call, may_be_done
from .._client.client import PerLoop
from .._client.connection import Failure
from .._client.routes import Endpoint
from .._runtime.clock import certain_until, lease_time
from ..errors import DeadlineExceeded, NotDone, NotInFlight, OutcomeUnknown, TrineError, Unknown
from ..jobs.batches import errors_of
from ..jobs.state import CANCELLED
from .lease import Lease
from .outages import RETRY_S

Answer = Literal["committed", "refused", "not sent", "unknown"]


class _UntilAnswered(Call):
    """Has no deadline once an attempt may have been executed."""

    log: logging.Logger

    async def recover(self, target: Endpoint, failure: Failure) -> None:
        if self.maybe_done or may_be_done(failure):
            if self.remaining_s() < self.within_s / 2:
                self.log.warning("waiting for the cluster, which may have the acknowledgement of a task that has not started: %s", failure.error)
                self.until = time.monotonic() + 2 * self.within_s
            if isinstance(failure.error, DeadlineExceeded):
                failure = Failure(failure.how, OutcomeUnknown(failure.error.message))
        await super().recover(target, failure)


async def acknowledge(caller: PerLoop, leases: Sequence[Lease], log: logging.Logger) -> list[Answer]:
    """Returns an answer for each of these deliveries of one queue. It is unknown only if the session has expired before it came."""
    request = wire.AckBatch(leases[0].queue, [lease.receipt for lease in leases])
    owned_until = [0 if lease.is_lost else certain_until(lease.renewed, lease.visibility_ms) for lease in leases]
    is_in_doubt = False
    while True:
        call = _UntilAnswered(PerLoop.detour(caller) if PerLoop.detour else caller.of_portal(), request)
        call.log = log
        try:
            acked = await call.run(caller.deadline_s, anywhere=False)
            break
        except TrineError as error:
            log.warning("tasks of '%s' cannot start without their acknowledgement: %s", request.queue, error)
            await asyncio.sleep(RETRY_S)
            is_in_doubt = is_in_doubt or isinstance(error, Unknown)
            if not isinstance(error, (NotDone, Unknown)):
                return ["unknown" if is_in_doubt else "refused"] * len(leases)
            if not is_in_doubt:
                return ["not sent"] * len(leases)
    answers: list[Answer] = ["committed"] * len(leases)
    for index, refusal in errors_of(acked.refused).items():
        if is_in_doubt and isinstance(refusal, NotInFlight) and refusal.hint != CANCELLED:
            # The message is gone. While our lease lasts, only our own earlier request can have removed it.
            answers[index] = "committed" if lease_time() < owned_until[index] else "unknown"
        else:
            answers[index] = "refused"
    return answers
