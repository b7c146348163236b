"""Tracks whether an attempt may have stored a message. Only then does it matter that the cluster forgets the message's id."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ..errors import QueueDraining, QueueFull, Refused, Unknown
from .process import is_at_reserve

# The part of an id's lifetime that a sender relies on, since clocks differ and a request takes time.
CERTAIN_SHARE = 0.9
NEVER = math.inf


class Outdated(Refused):
    """The attempts have taken so long that another worker may have finished the write."""


@dataclass
class Doubt:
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
        return bool(keep_s) and time.time() > self.since + keep_s * CERTAIN_SHARE

    def note_unknown(self, began: float) -> None:
        self.own = min(self.own, began)

    @contextmanager
    def attempt(self, keep_s: float) -> Iterator[None]:
        began = time.time()
        if began > self.valid_until:
            raise Outdated("the cluster was out of reach for too long")
        try:
            yield
        except Unknown:
            self.note_unknown(began)
            raise
        except (QueueFull, QueueDraining) as error:
            # A queue refuses no duplicate, but a node at its reserve does.
            if began > self.arrives_until and not is_at_reserve(error) and not self.outlasts(keep_s):
                self.earlier = NEVER
            raise
