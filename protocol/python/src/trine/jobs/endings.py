"""The exceptions by which a program chooses how its job ends."""

from .. import wire
from .._leases.hold import Duration, ms


class Reject(Exception):
    """Raise it in a task or in `async with job` to mark the job dead at once. In a step, it fails that step without further attempts."""


class Snooze(Exception):
    """Raise it in a task or in `async with job` to put the job off. The arguments are those of `Job.snooze`."""

    def __init__(self, delay: Duration, hold: bool = False) -> None:
        if ms(delay) > wire.TTL_MS_MAX:
            raise ValueError(f"the delay is {delay}, up to {wire.TTL_MS_MAX // 1000} seconds are allowed")
        super().__init__(delay, hold)
        self.delay, self.hold = delay, hold
