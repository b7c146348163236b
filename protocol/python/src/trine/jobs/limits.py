"""Retries that a worker bounds, because the message has no limits: it was sent over REST or by `Queue.send`, or is a copy of a body."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import NamedTuple

from .. import wire
from ..client import Caller
from ..errors import Refused
from ..hold import ms
from .options import JITTER_PERCENT, Options
from .state import show

DEFAULTS: Options = {"max_deliveries": 10, "back_off": (1.0, 600.0)}


class Limits(NamedTuple):
    """The `max_deliveries` and the `back_off` of a task. The policy of the queue comes first."""

    deliveries_max: int
    first_ms: int
    longest_ms: int
    claimed: int = 0
    """The `max_deliveries` that the body says its message has. Anybody may have written that."""

    @staticmethod
    def of(options: Options) -> Limits:
        asked = options.get("back_off", 0)
        first, longest = asked if isinstance(asked, tuple) else (asked, asked)
        return Limits(options.get("max_deliveries", 0), ms(first), ms(longest))

    def is_last(self, attempt: int) -> bool:
        # The attempts count on after a redrive, which grants the same number again.
        return self.deliveries_max > 0 and attempt % self.deliveries_max == 0

    async def after(self, caller: Caller, queue: str, identity: int, attempt: int) -> tuple[bool, int | None]:
        """Whether a failed attempt is the last, and the wait until the next one; None leaves the wait to the cluster."""
        if self.claimed:
            own = None
            with suppress(Refused):
                own = (await show(caller, queue, {"Id": identity}, as_consumer=True)).max_deliveries
            if own is None:
                # An older cluster does not tell. A message that outlives its claim was redriven, or has no limit.
                return attempt > self.claimed and attempt % self.claimed == 0, None
            if own:
                return False, None
        policy = wire.Policy()
        with suppress(Refused):  # This client may take messages, and not look at the queue.
            policy = (await caller.call(wire.ShowQueue(queue))).policy or policy
        earlier = (attempt - 1) % self.deliveries_max if self.deliveries_max else attempt - 1
        wait_ms = min(self.first_ms << min(earlier, 32), self.longest_ms, wire.VISIBILITY_MS_MAX)
        if self.first_ms != self.longest_ms:
            wait_ms -= random.randint(0, wait_ms * JITTER_PERCENT // 100)
        return not policy.max_deliveries and self.is_last(attempt), wait_ms if policy.back_off == "None" else None
