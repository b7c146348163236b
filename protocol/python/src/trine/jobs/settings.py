"""The settings of a queue, as `Queue.declare` and `Queue.amend` take them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, get_args

from .. import wire
from ..hold import ms
from .options import back_off_to_wire
from .table import LIMITS, LimitBy, Settings

UNITS_MS = {
    name: unit_ms
    for names, unit_ms in [("s sec second", 1000), ("m min minute", 60_000), ("h hour", 3_600_000), ("d day", 86_400_000)]
    for name in names.split()
}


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


def _case_of(name: str) -> str:
    return name.title().replace("_", "")


def settings_to_wire(fields: Mapping[str, Any]) -> list[wire.Setting]:
    if unknown := fields.keys() - Settings.__annotations__.keys():
        raise TypeError(f"unknown settings: {', '.join(sorted(unknown))}; there are {', '.join(Settings.__annotations__)}")
    settings: list[wire.Setting] = []
    for name, value in fields.items():
        converted = _value_to_wire(name, value)
        settings += [{_case_of(name): one} for one in (converted if name == "weight" else [converted])]
    return settings


def limits_to_settings(limits: wire.QueueLimits) -> list[wire.Setting]:
    """The settings that give another queue these limits. An unused one that older clusters lack is left out."""
    limits = limits._replace(rate=limits.rate or wire.Rate(0, 0))
    values = {_case_of(name): getattr(limits, field) for name, field in LIMITS.items()}
    return [{case: value} for case, value in values.items() if value or case not in wire.NEWER_SETTINGS]
