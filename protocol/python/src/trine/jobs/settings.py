"""The settings of a queue, as `Queue.declare` and `Queue.amend` take them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Literal, TypeAlias, TypedDict, get_args

from .. import wire
from ..hold import Duration, ms
from .options import back_off_to_wire

LimitBy: TypeAlias = Literal["queue", "key", "tenant"]

# The settings that are no part of a policy.
LIMITS = ("rate", "in_flight_max", "limit_by", "dead_ms_max")
UNITS_MS = {
    name: unit_ms
    for names, unit_ms in [("s sec second", 1000), ("m min minute", 60_000), ("h hour", 3_600_000), ("d day", 86_400_000)]
    for name in names.split()
}


class Settings(TypedDict, total=False):
    """The settings of a queue. The first four hold over all workers; those after `dead_to` are fields of its policy.

    rate: The most deliveries in a period, evenly spread: `"10/s"`, `"100/5m"`, `"1000/h"`, or a count and a time; None for no limit.
    in_flight_max: The most jobs that run at the same time; 0 for no limit.
    limit_by: Whether these two count for the whole `"queue"`, for each `"key"` or for each `"tenant"`.
    dead_ms_max: A dead message is removed after this time; 0 for never.
    dead_to: The declared queue to which dead messages move; None if they stay. Only `amend` takes it.
    back_off: As for `send`, or in the form of the wire.
    weights: The weights of all tenants.
    weight: The weights of some tenants; the others stay.
    """

    rate: str | tuple[int, Duration] | None
    in_flight_max: int
    limit_by: LimitBy
    dead_ms_max: int
    dead_to: str | None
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
    weight: Mapping[str, int]


def check_case(name: str, value: object, cases: object) -> None:
    if value not in get_args(cases):
        raise ValueError(f"{name} is {value!r:.100}; there are {', '.join(map(repr, get_args(cases)))}")


def rate_to_wire(rate: object) -> wire.Rate:
    if rate is None:
        return wire.Rate(0, 0)
    found = wire.Rate(0, 0)
    if isinstance(rate, tuple) and len(rate) == 2:
        found = wire.Rate(rate[0], ms(rate[1]))
    elif isinstance(rate, str) and (parts := re.fullmatch(rf"([0-9]+)/([0-9]*)({'|'.join(UNITS_MS)})", rate.replace(" ", ""))):
        found = wire.Rate(int(parts[1]), int(parts[2] or 1) * UNITS_MS[parts[3]])
    # On the wire, a count of 0 lifts the limit.
    if not found.count:
        raise ValueError(f"rate is {rate!r:.100}; write a count from 1 and a period, such as '10/s', '100/5m' or (3, 1.5), or None for no limit")
    return found


def _value_to_wire(name: str, value: Any) -> Any:
    if name == "back_off" and not isinstance(value, (str, Mapping)):
        return back_off_to_wire(value)
    if name in ("weights", "weight") and isinstance(value, Mapping):
        return [wire.TenantWeight(*weight) for weight in value.items()]
    if name == "dead_to" and value is None:
        return ""
    if name == "limit_by":
        check_case(name, value, LimitBy)
        return value.capitalize()
    return rate_to_wire(value) if name == "rate" else value


def policy_to_wire(fields: Mapping[str, Any]) -> wire.Policy:
    """Takes the forms of the wire, a `back_off` as `send` takes it, and `weights` as a dictionary."""
    return wire.Policy(**{name: _value_to_wire(name, value) for name, value in fields.items()})


def settings_to_wire(fields: Mapping[str, Any]) -> list[wire.Setting]:
    if unknown := fields.keys() - Settings.__annotations__.keys():
        raise TypeError(f"unknown settings: {', '.join(sorted(unknown))}; there are {', '.join(Settings.__annotations__)}")
    settings: list[wire.Setting] = []
    for name, value in fields.items():
        converted, case = _value_to_wire(name, value), name.title().replace("_", "")
        settings += [{case: one} for one in (converted if name == "weight" else [converted])]
    return settings


def limits_to_settings(limits: wire.QueueLimits) -> list[wire.Setting]:
    """The settings that give another queue these limits."""
    return [{"Rate": limits.rate or wire.Rate(0, 0)}, {"InFlightMax": limits.in_flight_max}, {"LimitBy": limits.by}, {"DeadMsMax": limits.dead_ms_max}]
