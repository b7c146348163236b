"""The table of a queue's settings. Written by generate.py from protocol/schema.json: do not edit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, TypeAlias, TypedDict

from .. import wire
from .._leases.hold import Duration

LimitBy: TypeAlias = Literal["queue", "key", "tenant"]
JobEnd: TypeAlias = Literal["dead", "cancelled", "done"]

# The settings that are no part of a policy, each with its field in `wire.QueueLimits`.
LIMITS = {"rate": "rate", "in_flight_max": "in_flight_max", "limit_by": "by", "dead_ms_max": "dead_ms_max", "burst": "burst"}
# The field of each case of `wire.Setting`, in `wire.Policy` or `wire.QueueLimits`.
FIELDS = {"MaxDeliveries": "max_deliveries", "BackOff": "back_off", "VisibilityMs": "visibility_ms", "MessagesMax": "messages_max", "BytesMax": "bytes_max", "AgeMsMax": "age_ms_max", "Overflow": "overflow", "Expired": "expired", "DedupWindowMs": "dedup_window_ms", "AgeingMs": "ageing_ms", "KeyInFlightMax": "key_in_flight_max", "Fair": "fair", "Weights": "weights", "Rate": "rate", "InFlightMax": "in_flight_max", "LimitBy": "by", "DeadMsMax": "dead_ms_max", "Burst": "burst"}


class Settings(TypedDict, total=False):
    """The settings of a queue. Those up to `weights` are fields of its policy.

    max_deliveries: Deliveries after which a message is dead; by default no limit.
    back_off: The wait after a failed delivery; by default none. As for `send`, or in the form of the wire.
    visibility_ms: The visibility timeout for consumers that set none; by default 30 s.
    messages_max: The most messages in all states; by default no limit.
    bytes_max: The most bytes of all bodies; by default no limit.
    age_ms_max: The age at which a ready message expires; by default never.
    overflow: A full queue can drop its oldest message; by default it rejects the new one.
    expired: Expired messages can be buried as dead ones; by default they are dropped.
    dedup_window_ms: How long a deduplication id is remembered; by default 5 min.
    ageing_ms: The time after which a ready message gains one priority; by default never.
    key_in_flight_max: The most messages of one key in flight; by default 1, which keeps their order.
    fair: Whether tenants take turns, by their weights; by default they do not.
    weights: The weight of each tenant in a fair queue; by default 1. Replaces the weights of all tenants.
    rate: The most deliveries in a period, over all consumers and evenly spread; by default no limit. `"10/s"`,
        `"100/5m"`, `"1000/h"`, or a count and a time; None for no limit.
    in_flight_max: The most messages in flight, over all consumers; by default no limit.
    limit_by: The scope of the rate and of the maximum in flight; by default the whole queue. `"queue"`, `"key"` or
        `"tenant"`.
    dead_ms_max: The time after which a dead message is removed; by default never.
    burst: The deliveries that a rate lets go at once after an idle time; by default 1.
    weight: The weights of some tenants; the others stay.
    dead_to: The declared queue to which dead messages move; None if they stay. Only `amend` takes it.
    events_to: The topic or queue that gets a message whenever a job ends; None for none. Only `amend` takes it.
    events: The ends that are published there; by default all. Only `amend` takes it.
    """

    max_deliveries: int
    back_off: Duration | tuple[Duration, Duration] | wire.BackOff
    visibility_ms: int
    messages_max: int
    bytes_max: int
    age_ms_max: int
    overflow: wire.Overflow
    expired: wire.Expired
    dedup_window_ms: int
    ageing_ms: int
    key_in_flight_max: int
    fair: bool
    weights: Mapping[str, int]
    rate: str | tuple[int, Duration] | None
    in_flight_max: int
    limit_by: LimitBy
    dead_ms_max: int
    burst: int
    weight: Mapping[str, int]
    dead_to: str | None
    events_to: str | None
    events: Sequence[JobEnd]
