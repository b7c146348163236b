"""The attempts and the back-off of a task: what a sender gives its message, and what a worker applies if message and queue have none."""

from __future__ import annotations

import random
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from .. import wire
from ..client import Caller
from ..errors import Refused
from ..hold import ms
from .options import JITTER_PERCENT, Options, back_off_to_wire
from .state import show

DEFAULTS: Options = {"max_deliveries": 10, "back_off": (1.0, 600.0)}

# Below feature level 4 a delivery does not tell the settings of its message, so two fields of the body do.
# This one has the limit, or null. After a null, every worker from 0.2.0 on applies the settings of its task.
LIMIT = "sent_with_max_deliveries"
# This one names the setting of a message that has only one.
ONLY = "sent_with_only"
# If a body ends with `LIMIT`, a node applies the default back-off to a `Nack` without a delay, and after a null the default limit too.
# The oldest workers and plain consumers rely on that.
LACKS_DEFAULT = b'"%s":null}' % LIMIT.encode()


def claims_of(options: Options, task: Limits) -> dict[str, object]:
    """The last fields of the body of a message with these options."""
    limit = options.get("max_deliveries")
    if "back_off" in options:
        return {ONLY: {"back_off": True}, LIMIT: None} if limit is None else {LIMIT: limit}
    if limit is None:
        return {LIMIT: None}
    # A null would let a node or a worker of 0.2.0 end such a job before its chosen limit.
    outlasts_task = limit == 0 or 0 < task.deliveries_max < limit
    return {ONLY: {"max_deliveries": limit}, LIMIT: limit if outlasts_task else None}


class Limits(NamedTuple):
    """The `max_deliveries` and the `back_off` of a task. The policy of the queue comes first."""

    deliveries_max: int
    first_ms: int
    longest_ms: int
    claimed: int = 0
    """The `max_deliveries` that the body says its message has. Anybody may have written that."""
    claims_back_off: bool = False
    """Likewise, whether its message has a back-off."""

    @staticmethod
    def of(chosen: Options) -> Limits:
        options: Options = {**DEFAULTS, **chosen}
        asked = options["back_off"]
        first, longest = asked if isinstance(asked, tuple) else (asked, asked)
        return Limits(options["max_deliveries"], ms(first), ms(longest))

    def with_claims(self, body: Mapping[str, Any]) -> Limits:
        """Reads what `claims_of` has written."""
        only = body.get(ONLY)
        if isinstance(only, dict):
            return Limits(*self[:3], _as_limit(only.get("max_deliveries")), "back_off" in only)
        claimed = _as_limit(body.get(LIMIT))
        return Limits(*self[:3], claimed, True) if claimed else self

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
        if shown and shown.max_deliveries is not None:
            terms = (shown.run and shown.run.terms) or wire.DeliveryTerms(0, 0, None, 0)
            attempt -= terms.forgiven + terms.excused
            # Without a delay, the node might apply the default limit in place of the task's: see `LACKS_DEFAULT`.
            wait_ms = self._wait_ms(attempt, wire.BACK_OFF_MS_MAX) if terms.back_off_ms is None else terms.back_off_ms
            return not terms.max_deliveries and 0 < self.deliveries_max <= attempt, wait_ms
        return await self._after_without_terms(caller, queue, attempt)

    async def _after_without_terms(self, caller: Caller, queue: str, attempt: int) -> tuple[bool, int | None]:
        policy = wire.Policy()
        if not (self.claimed and self.claims_back_off):
            with suppress(Refused):  # This client may take messages, and not look at the queue.
                policy = (await caller.call(wire.ShowQueue(queue))).policy or policy
        if self.claimed:
            # A message that outlives its claim was redriven, or has no limit.
            is_last = attempt > self.claimed and attempt % self.claimed == 0
        else:
            is_last = not policy.max_deliveries and self.is_last(attempt)
        if self.claims_back_off or policy.back_off != "None":
            return is_last, None
        limit = self.claimed or policy.max_deliveries or self.deliveries_max
        since_redrive = (attempt - 1) % limit + 1 if limit else attempt
        # An older cluster refuses a longer wait than this.
        return is_last, self._wait_ms(since_redrive, wire.VISIBILITY_MS_MAX)

    def _wait_ms(self, attempt: int, most_ms: int) -> int:
        wait_ms = min(self.first_ms << min(max(attempt - 1, 0), 32), self.longest_ms, most_ms)
        return wait_ms - (random.randint(0, wait_ms * JITTER_PERCENT // 100) if self.first_ms != self.longest_ms else 0)


def _as_limit(claimed: object) -> int:
    # The comparison of types leaves out booleans.
    return claimed if type(claimed) is int and 0 < claimed < 2**32 else 0
