"""Converts the keyword arguments of `Queue.declare` and `Queue.amend`, such as `rate="10/s"`, to the wire. `table` lists the settings."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, get_args

from .. import wire
from .._leases.hold import ms
from .options import back_off_to_wire
from .table import LIMITS, JobEnd, LimitBy, Settings

UNITS_MS = {
    "s": 1000, "sec": 1000, "second": 1000,
    "m": 60_000, "min": 60_000, "minute": 60_000,
    "h": 3_600_000, "hour": 3_600_000,
    "d": 86_400_000, "day": 86_400_000,
}
_RATE = rf"(?P<count>[0-9]+)/(?P<units>[0-9]*)(?P<unit>{'|'.join(UNITS_MS)})"


def check_case(name: str, value: object, cases: object) -> None:
    """Raises `ValueError` unless the value is among those of the `Literal` type `cases`."""
    if value not in get_args(cases):
        raise ValueError(f"{name} is {value!r:.100}; there are {', '.join(map(repr, get_args(cases)))}")


def rate_to_wire(rate: object) -> wire.Rate:
    if rate is None:
        return wire.Rate(0, 0)
    found = wire.Rate(0, 0)
    if isinstance(rate, tuple) and len(rate) == 2:
        found = wire.Rate(rate[0], ms(rate[1]))
    elif isinstance(rate, str) and (parts := re.fullmatch(_RATE, rate.replace(" ", ""))):
        period_ms = int(parts["units"] or 1) * UNITS_MS[parts["unit"]]
        found = wire.Rate(int(parts["count"]), period_ms)
    # On the wire, a count of 0 lifts the limit.
    if not found.count:
        raise ValueError(f"rate is {rate!r:.100}; write a count from 1 and a period, such as '10/s', '100/5m' or (3, 1.5), or None for no limit")
    return found


def _value_to_wire(name: str, value: Any) -> Any:
    if name == "back_off" and not isinstance(value, (str, Mapping)):
        return back_off_to_wire(value)
    if name in ("weights", "weight") and isinstance(value, Mapping):
        return [wire.TenantWeight(*weight) for weight in value.items()]
    if name in ("dead_to", "events_to") and value is None:
        return ""
    if name == "events":
        if isinstance(value, str):
            raise TypeError(f"`events` is a list of states, such as [{value!r:.100}]")
        for state in value:
            check_case("an event", state, JobEnd)
        return [state.capitalize() for state in value]
    if name == "limit_by":
        check_case(name, value, LimitBy)
        return value.capitalize()
    return rate_to_wire(value) if name == "rate" else value


def policy_to_wire(fields: Mapping[str, Any]) -> wire.Policy:
    """Takes the forms of the wire, a `back_off` as `send` takes it, and `weights` as a dictionary."""
    return wire.Policy(**{name: _value_to_wire(name, value) for name, value in fields.items()})


def _case_of(name: str) -> str:
    """The case of `wire.Setting` for a keyword: `MaxDeliveries` for `max_deliveries`."""
    return name.title().replace("_", "")


def settings_to_wire(fields: Mapping[str, Any]) -> list[wire.Setting]:
    if unknown := fields.keys() - Settings.__annotations__.keys():
        raise TypeError(f"unknown settings: {', '.join(sorted(unknown))}; there are {', '.join(Settings.__annotations__)}")
    settings: list[wire.Setting] = []
    for name, value in fields.items():
        converted = _value_to_wire(name, value)
        values = converted if name == "weight" else [converted]  # Each tenant's weight is a setting of its own.
        settings += [{_case_of(name): one} for one in values]
    return settings


def targets_to_settings(profile: wire.Profile) -> list[wire.Setting]:
    """The settings by which another queue sends its dead messages and the ends of its jobs to the same places."""
    settings: list[wire.Setting] = [{"DeadTo": profile.dead_to}] if profile.dead_to else []
    if profile.events:
        settings += [{"EventsTo": profile.events.to}, {"Events": profile.events.states}]
    return settings


def limits_to_settings(limits: wire.QueueLimits) -> list[wire.Setting]:
    """The settings that give another queue these limits."""
    limits = limits._replace(rate=limits.rate or wire.Rate(0, 0))
    return [{_case_of(name): getattr(limits, field)} for name, field in LIMITS.items()]
