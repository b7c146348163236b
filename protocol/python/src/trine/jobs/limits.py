"""The attempts and the back-off of a task: what a sender gives its message, and what a worker applies if message and queue have none.

The queue applies the defaults that a sender has set, so such a job ends even with a plain consumer. If only the worker's task allows more
attempts, the worker lifts that limit when it reports a failure of the fifth to ninth attempt.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._leases.hold import ms
from ..errors import Refused
from .options import JITTER_PERCENT, Options, back_off_to_wire
from .state import show

DEFAULTS: Options = {"max_deliveries": 10, "back_off": (1.0, 600.0)}

# The field of a body with the `max_deliveries` that it was sent with. It is part of the stored format of tasks.
LIMIT = "sent_with_max_deliveries"
# A sender sets the defaults on each message, and this field names those that nobody has chosen. A node lets them yield to the queue's
# policy and the worker's task. It finds the field only at the end of a body.
UNCHOSEN = "sent_with_default"


def last_fields(chosen: Options) -> dict[str, object]:
    """The fields that end the body of a task which is sent with these options."""
    if "max_deliveries" not in chosen:
        return {LIMIT: DEFAULTS["max_deliveries"], UNCHOSEN: "attempts" if "back_off" in chosen else "both"}
    if "back_off" not in chosen:
        return {LIMIT: chosen["max_deliveries"], UNCHOSEN: "back_off"}
    return {LIMIT: chosen["max_deliveries"]}


class Limits(NamedTuple):
    """The `max_deliveries` and the `back_off` of a task. The policy of the queue comes first."""

    deliveries_max: int
    first_ms: int
    longest_ms: int
    claimed: int = 0
    """The `max_deliveries` that the body says its message has. Anybody may have written that."""

    @staticmethod
    def of(chosen: Options) -> Limits:
        options: Options = {**DEFAULTS, **chosen}
        asked = options["back_off"]
        first, longest = asked if isinstance(asked, tuple) else (asked, asked)
        return Limits(options["max_deliveries"], ms(first), ms(longest))

    def with_claims(self, body: Mapping[str, Any]) -> Limits:
        """Adds the limit that a body claims for its message."""
        claimed = body.get(LIMIT)
        # The comparison of types leaves out booleans.
        return Limits(*self[:3], claimed) if type(claimed) is int and 0 < claimed < 2**32 else self

    @property
    def back_off(self) -> wire.BackOff:
        first_s, longest_s = self.first_ms / 1000, self.longest_ms / 1000
        return back_off_to_wire(first_s if first_s == longest_s else (first_s, longest_s))

    def is_last(self, attempt: int) -> bool:
        # The attempts count on after a redrive, which grants the same number again.
        return self.deliveries_max > 0 and attempt % self.deliveries_max == 0

    async def after(self, caller: Caller, queue: str, identity: int, attempt: int) -> tuple[bool, int | None]:
        """Whether a failed attempt is the last, and the wait until the next one; None leaves the wait to the cluster."""
        shown = None
        with suppress(Refused):
            shown = await show(caller, queue, {"Id": identity}, as_consumer=True)
        if shown is None or shown.max_deliveries is None:
            # The job has left its queue, or the worker has just lost its permission. The report is refused then too.
            return False, self._wait_ms(attempt)
        terms = (shown.run and shown.run.terms) or wire.DeliveryTerms(0, 0, None, 0)
        attempt -= terms.forgiven + terms.excused
        own_ms = self._wait_ms(attempt) if terms.back_off_ms is None else None
        return not terms.max_deliveries and 0 < self.deliveries_max <= attempt, own_ms

    def _wait_ms(self, attempt: int) -> int:
        wait_ms = min(self.first_ms << min(max(attempt - 1, 0), 32), self.longest_ms, wire.BACK_OFF_MS_MAX)
        return wait_ms - (random.randint(0, wait_ms * JITTER_PERCENT // 100) if self.first_ms != self.longest_ms else 0)
