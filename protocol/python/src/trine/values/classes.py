"""What `read` and `write` need to know about each family of classes that has a form in JSON.

- Scalars such as `datetime` and `UUID` have a `Form`.
- Dataclasses and attrs classes are *records*, which this package converts field by field.
- Classes of pydantic and msgspec are *models*, which their library converts. It is imported only for such a class, so it is no dependency.
"""

from __future__ import annotations

import base64
import dataclasses
import functools
import importlib
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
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


FORMS: dict[type, Form] = {
    datetime: Form(_write_instant, _read_instant),
    date: Form(date.isoformat, _read_iso),
    time: Form(time.isoformat, _read_iso),
    timedelta: Form(timedelta.total_seconds, lambda cls, seconds: cls(seconds=seconds)),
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


def _is_pydantic_model(cls: type) -> bool:
    # Every model has this attribute. Only its value says whether it is a `RootModel`.
    return hasattr(cls, "__pydantic_root_model__")


def state_of(value: Any) -> dict[str, Any] | None:
    """The fields of a record or a model with their values."""
    cls = type(value)
    if _is_pydantic_model(cls):
        return {**dict(value), **(value.__pydantic_private__ or {})}
    names = getattr(cls, "__struct_fields__", record_of(cls))
    return None if names is None else {name: getattr(value, name) for name in names}


class Pydantic:
    def __init__(self, cls: Any) -> None:
        pydantic = importlib.import_module("pydantic")
        self._adapter = pydantic.TypeAdapter(cls)
        self._refusal = pydantic.ValidationError

    def whole(self, value: object) -> Any:
        """The JSON with all fields, for readers in any language."""
        return json.loads(self._adapter.dump_json(value, by_alias=True))

    def forms(self, value: object) -> Iterator[Any]:
        """The candidates for a model's JSON, of which `write` takes the first that arrives equal. Unset fields stay unset if they can."""
        for by_alias in (True, False):
            options = {"by_alias": by_alias, "exclude_unset": not _has_made_default(value), "round_trip": True, "warnings": False}
            yield json.loads(self._adapter.dump_json(value, **options))

    def read(self, plain: object) -> Any:
        text = json.dumps(plain)
        try:
            return self._adapter.validate_json(text)
        except ValueError as error:
            try:
                # A model may write other aliases than it reads.
                return self._adapter.validate_json(text, by_alias=False, by_name=True)
            except (TypeError, ValueError):  # pydantic has these options from 2.11 on
                raise error from None

    def read_stored(self, plain: object, dropped: list[str]) -> Any:
        """Overrides `extra="forbid"`, and adds the fields that it has forbidden to `dropped`."""
        try:
            return self.read(plain)
        except self._refusal as error:
            text = json.dumps(plain)
            # The override applies to each model within, and one that allows extra fields must not lose them.
            # The text matches `extra_behavior` and `extra_fields_behavior` at any depth of the schema.
            keeps_extra = "behavior': 'allow'" in repr(self._adapter.core_schema)
            with suppress(TypeError):  # pydantic has the option `extra` from 2.12 on
                # The JSON may use aliases or field names. Under the wrong naming, a field would count as extra and get its default,
                # so the naming with the fewest extra fields wins.
                namings = [(self._forbidden(text, naming), naming) for naming in ({}, {"by_alias": False, "by_name": True})]
                forbidden, naming = min(namings, key=lambda pair: len(pair[0]))
                dropped += forbidden
                return self._adapter.validate_json(text, extra="allow" if keeps_extra else "ignore", **naming)
            raise error from None

    def _forbidden(self, text: str, naming: dict[str, bool]) -> list[str]:
        try:
            self._adapter.validate_json(text, **naming)
        except self._refusal as error:
            return [str(found["loc"][-1]) for found in error.errors() if found["type"] in ("extra_forbidden", "unexpected_keyword_argument")]
        return []


def _has_made_default(value: Any) -> bool:
    """Whether a field in a model has a default that the worker would make again, such as the time of day."""
    if _is_pydantic_model(type(value)):
        for name, field in type(value).model_fields.items():
            if name not in value.model_fields_set and field.default_factory not in (None, list, dict, set):
                return True
            # A default that was changed in place, such as a list with a new item, still counts as unset.
            if name not in value.model_fields_set and getattr(value, name, None) != field.get_default(call_default_factory=True):
                return True
    if isinstance(value, COLLECTIONS):
        return any(map(_has_made_default, value))
    fields = value if isinstance(value, dict) else state_of(value) or {}
    return any(map(_has_made_default, fields.values()))


class Msgspec:
    def __init__(self, cls: Any) -> None:
        self._json = importlib.import_module("msgspec.json")
        self._cls = cls

    def whole(self, value: object) -> Any:
        return json.loads(self._json.encode(value))

    def forms(self, value: object) -> Iterator[Any]:
        yield self.whole(value)

    def read(self, plain: object) -> Any:
        return self._json.decode(json.dumps(plain), type=self._cls)


@by_class
def library_of(cls: type) -> Pydantic | Msgspec | None:
    """The library that converts a class."""
    if hasattr(cls, "__struct_fields__"):
        return Msgspec(cls)
    is_pydantic = hasattr(cls, "__get_pydantic_core_schema__") and record_of(cls) is None and base_of(cls) is None
    return Pydantic(cls) if is_pydantic else None
