"""Tracks since when a message may have been stored by a send whose outcome is unknown.

A worker repeats such a send under the same deduplication id, but the cluster remembers an id only for `keep_s`. If the doubt is older than
that, a repetition could run the task twice, so its copy is marked and ends as a dead message for a person to decide. A message without
doubt can wait for any time. A *holder* is a process that tries to send it: a postponed one passes from worker to worker.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from .._deliveries.outages import is_at_reserve
from ..errors import QueueDraining, QueueFull, Refused, Unknown

# The part of an id's lifetime that a sender relies on, since clocks differ and a request takes time.
CERTAIN_SHARE = 0.9
NEVER = math.inf


class Outdated(Refused):
    """The attempts have taken so long that another worker may have finished the write."""


@dataclass
class Doubt:
    """True if some attempt may have stored the message. All times are those of `time.time`."""

    earlier: float = NEVER
    """The earliest time at which a previous holder of the message may have stored it."""
    valid_until: float = NEVER
    """When `earlier` has to be looked up again."""
    own: float = NEVER
    """When this holder began its first attempt with an unknown outcome."""
    arrives_until: float = NEVER
    """Until when a request of a previous holder may still arrive. Only a later refusal shows that none has stored the message."""

    @property
    def since(self) -> float:
        return min(self.earlier, self.own)

    def __bool__(self) -> bool:
        return self.since != NEVER

    def outlasts(self, keep_s: float) -> bool:
        """Whether the cluster may have forgotten the id of the first doubtful attempt."""
        return bool(keep_s) and time.time() > self.since + keep_s * CERTAIN_SHARE

    def note_unknown(self, began: float) -> None:
        self.own = min(self.own, began)

    @contextmanager
    def attempt(self, keep_s: float) -> Iterator[None]:
        """Surrounds one send. An unknown outcome begins a doubt, and a full queue can end that of earlier holders."""
        began = time.time()
        if began > self.valid_until:
            raise Outdated("the cluster was out of reach for too long")
        try:
            yield
        except Unknown:
            self.note_unknown(began)
            raise
        except (QueueFull, QueueDraining) as error:
            # A full queue accepts a duplicate, so its refusal proves that the message is not stored. A node that is short of space refuses
            # duplicates too, and proves nothing.
            if began > self.arrives_until and not is_at_reserve(error) and not self.outlasts(keep_s):
                self.earlier = NEVER
            raise
