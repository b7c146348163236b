"""Compares a value with what a reader has made of its JSON."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime
from decimal import Decimal
from typing import Any

from .classes import OF_JSON, base_of, field_names_of, is_pydantic_model, state_of
from .compiled import Table, attribute, function_of

Comparison = Callable[[Any, Any], bool]


def same(sent: Any, arrived: Any) -> bool:
    """Whether a value has arrived. `==` alone takes 1 for True, and leaves out fields or compares by identity as a class likes."""
    if sent is arrived:
        return True
    cls = type(sent)
    return (cls is type(arrived) or _may_stand_for(cls, type(arrived))) and _COMPARISONS[cls](sent, arrived)


def _may_stand_for(sent: type, arrived: type) -> bool:
    """Whether a value may arrive as an equal one of another class."""
    if bool in (sent, arrived) or is_pydantic_model(sent) or field_names_of(sent) is not None:
        return False
    are_numbers = sent is int and issubclass(arrived, (float, Decimal))
    return are_numbers or (base_of(sent) is not None and base_of(sent) is base_of(arrived))


def _comparison(cls: Any) -> Comparison:
    if is_pydantic_model(cls):
        return _model_comparison(cls)
    if (names := field_names_of(cls)) is not None:
        parts = "".join(f"{attribute('value', name)}, " for name in names)
        parts_of = function_of("value", [f"return ({parts})"], {})
        return lambda sent, arrived: _same_parts(parts_of(sent), parts_of(arrived))
    if issubclass(cls, (list, tuple)):
        return lambda sent, arrived: len(sent) == len(arrived) and _same_parts(sent, arrived)
    if issubclass(cls, dict):
        return _same_entries
    if issubclass(cls, (set, frozenset)):
        return _same_members
    if issubclass(cls, datetime):
        # In the hour that occurs twice, `==` is false across zones.
        return lambda sent, arrived: bool(sent.isoformat() == arrived.isoformat())
    if issubclass(cls, Decimal):
        return lambda sent, arrived: str(sent) == str(arrived)
    return lambda sent, arrived: bool(sent == arrived)


_COMPARISONS: Table[Comparison] = Table(_comparison)


def _model_comparison(cls: Any) -> Comparison:
    has_only_fields = not cls.__private_attributes__ and cls.model_config.get("extra") != "allow"
    names = list(cls.model_fields)

    def compare(sent: Any, arrived: Any) -> bool:
        # `state_of` is slow, and for most models it is only a copy of these.
        fields, arrived_fields = sent.__dict__, arrived.__dict__
        if has_only_fields and not sent.__pydantic_extra__ and [*fields] == names == [*arrived_fields]:
            return _same_parts(fields.values(), arrived_fields.values())
        return same(state_of(sent), state_of(arrived))

    return compare


def _same_parts(sent: Iterable[Any], arrived: Iterable[Any]) -> bool:
    for part, twin in zip(sent, arrived):
        cls = type(part)
        is_equal_scalar = cls is type(twin) and cls in OF_JSON and part == twin
        if not is_equal_scalar and not same(part, twin):
            return False
    return True


def _same_entries(sent: dict[Any, Any], arrived: dict[Any, Any]) -> bool:
    return _same_members(set(sent), set(arrived)) and _same_parts(sent.values(), map(arrived.__getitem__, sent))


def _same_members(sent: Any, arrived: Any) -> bool:
    twins = dict(zip(arrived, arrived))
    return bool(sent == arrived) and _same_parts(sent, map(twins.__getitem__, sent))
