"""What `read` and `write` need to know about each family of classes that has a form in JSON.

- Scalars such as `datetime` and `UUID` have a `Form`.
- Dataclasses and attrs classes are *records*, which this package converts field by field.
- Classes of pydantic and msgspec are *models*, which their library converts (see `models`).
"""

from __future__ import annotations

import base64
import dataclasses
import functools
from collections.abc import Callable, Collection
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

A = TypeVar("A")

NONE = type(None)
OF_JSON = frozenset({NONE, bool, int, float, str})
COLLECTIONS = (list, tuple, set, frozenset)


class Form(NamedTuple):
    """How a value becomes a string or a number, and how its class is made from that."""

    write: Callable[[Any], Any]
    read: Callable[[Any, Any], Any]
    is_exact: Callable[[Any], bool] = lambda _: True
    """Whether a value of the class itself is sure to be read as it was written."""


def _write_instant(value: datetime) -> str:
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return f"{value.isoformat()}[{zone}]" if zone else value.isoformat()


def _read_iso(cls: Any, text: str) -> Any:
    return cls.fromisoformat(text[:-1] + "+00:00" if text.endswith("Z") else text)  # Python 3.10 knows no Z


def _read_instant(cls: Any, text: str) -> Any:
    """Reads a text such as `2026-03-01T09:00:00+01:00[Europe/Berlin]`, whose zone is optional."""
    text, _, zone = text.removesuffix("]").partition("[")
    instant = _read_iso(cls, text)
    if not zone:
        return instant
    # The wall time stays if the zone agrees with its offset. A conversion would move a time that the start of summer time skips.
    local = instant.replace(tzinfo=ZoneInfo(zone))
    for candidate in (local, local.replace(fold=1)):
        if candidate.utcoffset() == instant.utcoffset():
            return candidate
    return instant.astimezone(local.tzinfo)


def _has_no_offset(value: datetime | time) -> bool:
    return value.tzinfo is None or value.tzinfo is timezone.utc


FORMS: dict[type, Form] = {
    datetime: Form(_write_instant, _read_instant, _has_no_offset),
    date: Form(date.isoformat, _read_iso),
    time: Form(time.isoformat, _read_iso, _has_no_offset),
    # For a long time, a float has too few digits for the microseconds.
    timedelta: Form(timedelta.total_seconds, lambda cls, seconds: cls(seconds=seconds), lambda value: abs(value.days) < 10_000),
    UUID: Form(UUID.__str__, lambda cls, text: cls(text)),
    Decimal: Form(Decimal.__str__, lambda cls, text: cls(str(text))),
    bytes: Form(lambda value: base64.b64encode(value).decode(), lambda cls, text: cls(base64.b64decode(text))),
}
# The classes that need no annotation.
BUILT_IN: dict[str, type] = {cls.__name__: cls for cls in (*OF_JSON, *FORMS, *COLLECTIONS, dict)}
# Each turns an instance of a subclass into the plain built-in value, even if the subclass overrides the conversion.
BARE: dict[type, Callable[[Any], Any]] = {str: str.__str__, int: int.__int__, float: float.__float__}


def by_class(function: Callable[[Any], A]) -> Callable[[Any], A]:
    """Caches a function of a class."""
    return functools.lru_cache(maxsize=1024)(function)


@by_class
def base_of(cls: type) -> Any:
    """The nearest built-in class that a class is or extends, or None."""
    return next((base for base in cls.__mro__ if BUILT_IN.get(base.__name__) is base), None)


@by_class
def record_of(cls: Any) -> dict[str, str | None] | None:
    """The fields of a dataclass or an attrs class, each with its parameter of `__init__` if it has one."""
    if dataclasses.is_dataclass(cls):
        return {field.name: field.name if field.init else None for field in dataclasses.fields(cls)}
    if hasattr(cls, "__attrs_attrs__"):
        return {field.name: getattr(field, "alias", field.name.lstrip("_")) if field.init else None for field in cls.__attrs_attrs__}
    return None


def is_pydantic_model(cls: type) -> bool:
    # Every model has this attribute. Only its value says whether it is a `RootModel`.
    return hasattr(cls, "__pydantic_root_model__")


def field_names_of(cls: type) -> Collection[str] | None:
    """The fields of a record or a model of msgspec."""
    return getattr(cls, "__struct_fields__", record_of(cls))


def state_of(value: Any) -> dict[str, Any] | None:
    """The fields of a record or a model with their values."""
    cls = type(value)
    if is_pydantic_model(cls):
        return {**dict(value), **(value.__pydantic_private__ or {})}
    names = field_names_of(cls)
    return None if names is None else {name: getattr(value, name) for name in names}
