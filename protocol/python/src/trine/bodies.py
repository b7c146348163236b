"""Values as bytes and back, with the types that a function asks for.

JSON has few types. `dump` writes more of them, and `load` brings them back by the annotation of a parameter: dates, times, durations, UUIDs,
decimals, bytes, enums, tuples, sets and dataclasses.
"""

from __future__ import annotations

import base64
import dataclasses
import enum
import functools
import json
import types
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints
from uuid import UUID

# Evaluating the annotations of a class takes far longer than a hit of `cached`.
_fields_of: Callable[[Any], dict[str, Any]] = functools.lru_cache(maxsize=1024)(get_type_hints)


def to_bytes(value: object) -> bytes:
    """Bytes and texts as they are, everything else as JSON."""
    if type(value) is bytes:
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    return value.encode() if isinstance(value, str) else dump(value)


def dump(value: object) -> bytes:
    return json.dumps(value, default=_plain, ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode()


def _plain(value: object) -> object:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    match value:
        case enum.Enum():
            return value.value
        case date() | time():
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case UUID() | Decimal():
            return str(value)
        case bytes():
            return base64.b64encode(value).decode()
        case set() | frozenset():
            return list(value)
    raise TypeError(f"{type(value).__name__} cannot be sent: {value!r:.100}")


def hints_of(function: Callable[..., object]) -> dict[str, Any]:
    try:
        return get_type_hints(function)
    except NameError:  # a type that is imported for the type checker alone
        return {}


def load(value: Any, kind: Any) -> Any:
    """The value as the type that an annotation names. What is not known here stays as JSON gives it."""
    if kind is Any or type(value) is kind:
        return value
    origin, inner = get_origin(kind), get_args(kind)
    if origin in (Union, types.UnionType):
        return _union(value, inner)
    if origin is Literal:
        return value
    if value is None or kind in (Any, None) or origin is None and not isinstance(kind, type):
        return value
    what = origin or kind
    if not isinstance(what, type):
        return value
    if issubclass(what, tuple) and isinstance(value, list):
        if hasattr(what, "_fields"):
            hints = _fields_of(what)
            return what(*[load(part, hints.get(name, Any)) for name, part in zip(what._fields, value)])
        kinds = inner[:1] * len(value) if len(inner) == 2 and inner[1] is ... else inner or (Any,) * len(value)
        return tuple(load(part, of) for part, of in zip(value, kinds))
    if isinstance(value, list) and issubclass(what, (set, frozenset)):
        return what(load(part, inner[0] if inner else Any) for part in value)
    if isinstance(value, list) and issubclass(what, Sequence):
        return [load(part, inner[0] if inner else Any) for part in value]
    if isinstance(value, dict) and issubclass(what, Mapping):
        key, of = inner or (str, Any)
        # JSON has texts for keys.
        return {load(int(name) if key is int else name, key): load(part, of) for name, part in value.items()}
    return _scalar(value, what)


def _union(value: Any, kinds: tuple[Any, ...]) -> Any:
    """The first kind that the value fits; a plain type is preferred to one that has to be made from it."""
    kinds = tuple(kind for kind in kinds if kind is not type(None))
    if value is None or type(value) in kinds:
        return value
    for kind in kinds:
        try:
            return load(value, kind)
        except (TypeError, ValueError, ArithmeticError):
            continue
    return value


def _scalar(value: Any, kind: type) -> Any:
    if dataclasses.is_dataclass(kind) and isinstance(value, dict):
        hints = _fields_of(kind)
        return kind(**{name: load(part, hints.get(name, Any)) for name, part in value.items()})
    if issubclass(kind, enum.Enum):
        return kind(value)
    if issubclass(kind, (datetime, date, time)):
        return kind.fromisoformat(value)
    if issubclass(kind, timedelta):
        return timedelta(seconds=value)
    if issubclass(kind, (UUID, Decimal)):
        return kind(value)
    if issubclass(kind, bytes):
        return base64.b64decode(value)
    if kind is float and type(value) is int:
        return float(value)
    return value
