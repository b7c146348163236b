"""Rate limits, holds, back-off and changes of settings for the deprecated in-memory cluster, with the arithmetic of a real one.

A rate keeps one time for each scope, at which its next delivery is allowed. Each delivery moves that time on by one interval. It may lag
behind the clock by a small *slack*, so that a late consumer loses nothing, and by the *lead* that a burst allows.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Any, TypeAlias

from .. import wire
from ..errors import InvalidArgument
from ..jobs.table import FIELDS

# The queue, a key or a tenant.
Scope: TypeAlias = tuple[wire.LimitBy, str]

SLACK_MS_MAX = 250


def scope_of(by: wire.LimitBy, options: wire.EnqueueOptions) -> Scope | None:
    """None for a message without a key, or without a tenant."""
    subject = {"Queue": "", "Key": options.key, "Tenant": options.tenant}[by]
    return (by, subject) if subject or by == "Queue" else None


@dataclass
class RateLimiter:
    """Times are milliseconds."""

    rated: dict[Scope, float] = field(default_factory=dict)
    """When the rate allows the next delivery."""
    lead: float = 0
    """By so much a burst has brought those times forward."""
    held: dict[Scope, int] = field(default_factory=dict)

    def opens(self) -> Iterable[int]:
        return [*(int(at) + 1 for at in self.rated.values()), *self.held.values()]

    def cause(self, scope: Scope | None, now: int) -> wire.FurtherCause | None:
        """Why this scope has to wait, if it has to."""
        if scope is None:
            return None
        opens = max(self.rated.get(scope, 0), self.held.get(scope, 0))
        if opens <= now:
            return None
        by, subject = scope
        who = f"{by.lower()} '{subject}'" if subject else "the queue"
        left = max(1, int(opens - now))
        if opens == self.held.get(scope):
            return wire.FurtherCause("Held", f"{who} is held for another {left} ms", left)
        return wire.FurtherCause("Rate", f"{who} has a rate, and its next delivery is in {left} ms", left)

    def hold(self, scope: Scope, for_ms: int, now: int) -> int:
        """Returns the time that is left."""
        self.held[scope] = max(self.held.get(scope, 0), now + for_ms) if for_ms else now
        return self.held[scope] - now

    def charge(self, limits: wire.QueueLimits, options: wire.EnqueueOptions, now: int) -> None:
        if limits.rate and (scope := scope_of(limits.by, options)):
            earliest = now - _slack_ms(limits.rate) - self.lead
            self.rated[scope] = max(self.rated.get(scope, -inf), earliest) + _interval_ms(limits.rate)

    def follow(self, limits: wire.QueueLimits, now: int) -> None:
        """Adopts new limits. No scope waits for longer than one interval of the new rate."""
        if not limits.rate:
            self.lead, self.rated = 0, {}
            return
        interval_ms = _interval_ms(limits.rate)
        old_lead = self.lead
        self.lead = max(0, (limits.burst - 1) * interval_ms - _slack_ms(limits.rate))
        kept = {(by, subject): at for (by, subject), at in self.rated.items() if by == limits.by}
        self.rated = {scope: min(at + old_lead - self.lead, now + interval_ms) for scope, at in kept.items()}


def _slack_ms(rate: wire.Rate) -> float:
    return min(rate.per_ms / 20, SLACK_MS_MAX)


def _interval_ms(rate: wire.Rate) -> float:
    return (rate.per_ms + _slack_ms(rate)) / rate.count


def amended(policy: wire.Policy, limits: wire.QueueLimits, settings: Iterable[Any]) -> tuple[wire.Policy, wire.QueueLimits]:
    # The maximum of a key that came from the limits goes with them.
    if limits.by == "Key" and limits.in_flight_max:
        policy = policy._replace(key_in_flight_max=0)
    for setting in settings:
        ((case, value),) = setting.items()
        if case == "Weight":
            weights = {weight.tenant: weight for weight in (*policy.weights, value)}
            policy = policy._replace(weights=tuple(weights.values()))
        elif case == "Rate":
            limits = limits._replace(rate=value if value.count else None)
        elif FIELDS[case] in limits._fields:
            limits = limits._replace(**{FIELDS[case]: value})
        else:
            policy = policy._replace(**{FIELDS[case]: value})
        if case == "KeyInFlightMax" and limits.by == "Key":
            limits = limits._replace(in_flight_max=0)
    return policy, limits


def wait_after(back_off: wire.BackOff, failures: int) -> int:
    if isinstance(back_off, str):
        return 0
    ((name, values),) = back_off.items()
    if name == "Fixed":
        return int(values[0])
    if name == "Linear":
        return int(min(values[0] * failures, values[1]))
    first, most, jitter = values
    return int(min(first * 2 ** (failures - 1), most) * (1 - random.random() * jitter / 100))


def suited(policy: wire.Policy, limits: wire.QueueLimits) -> wire.Policy:
    """The policy with the settings that these limits rest on. Raises `InvalidArgument` if the two do not go together."""
    if policy.expired == "Drop" and policy.max_deliveries != 1 and 0 < policy.age_ms_max <= wait_after(policy.back_off, 1):
        raise InvalidArgument("no message would run after its back-off: shorten the back-off, or raise age_ms_max")
    if limits.by == "Key":
        if limits.in_flight_max > wire.KEY_IN_FLIGHT_MAX:
            raise InvalidArgument(f"in_flight_max of a key is {limits.in_flight_max}, 0 to {wire.KEY_IN_FLIGHT_MAX} are allowed")
        return policy._replace(key_in_flight_max=limits.in_flight_max or policy.key_in_flight_max)
    if policy.partitions > 1 and (limits.rate or limits.in_flight_max):
        raise InvalidArgument("partitions cannot share a rate or a maximum in flight: limit by key, or use one partition")
    return policy._replace(fair=policy.fair or limits.by == "Tenant")
