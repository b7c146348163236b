"""The clock of leases: it goes on while the machine sleeps, because the cluster does not wait until a laptop is opened again."""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable

# Part of a lease that the holder does not rely on: two clocks drift apart by less than that.
DRIFT = 0.01

# On macOS, CLOCK_MONOTONIC counts sleep, and `time.monotonic` reads another clock that does not.
_BOOT = getattr(time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)

lease_time: Callable[[], float] = time.monotonic if _BOOT is None else functools.partial(time.clock_gettime, _BOOT)
"""Seconds on the clock of leases. On Linux and macOS they include the time asleep."""


def certain_until(after: float, lease_ms: int) -> float:
    """The end of the time for which a lease is certain, if it began at `after` or later."""
    return after + lease_ms * (1 - DRIFT) / 1000 - 0.001
