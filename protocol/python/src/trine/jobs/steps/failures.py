"""The exception of a step as JSON, and back, so that a replay takes the same `except` clause as the first run.

    {"type": "Declined", "message": "no funds", "data": {"classes": ["shop:Declined"], "fields": {"args": {"tuple": ["no funds"]}}}}

Any worker of the queue can store such a text. So reading it imports nothing, and calls no constructor of an exception.

If a failure has to be cut, the first run gets the cut copy too, so that it decides as a replay does.
"""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from types import MemberDescriptorType, SimpleNamespace
from typing import Any
from uuid import UUID

from ... import wire
from ..endings import Reject
from ..reasons import cut, text_of

DEPTH_MAX = 5
ITEMS_MAX = 200
# The types that `str` writes in full, each with the function that reads it.
_FROM_TEXT: dict[type, Callable[[str], object]] = {
    Decimal: Decimal, UUID: UUID, date: date.fromisoformat, datetime: datetime.fromisoformat, float: float,
}
_COLLECTIONS = (list, tuple, set, frozenset)


class StepFailed(Exception):
    """The stored failure of a step whose own class this worker lacks, for example because it comes from another language."""


def write_failure(error: BaseException, *, is_fatal: bool = False, bytes_max: int = wire.STEP_ERROR_BYTES_MAX) -> str:
    """The exception as JSON. Its largest parts are left out until it fits, but the names of its classes may exceed `bytes_max`."""
    stored = _write_error(error, 0)
    if isinstance(error, Reject):
        stored["reject"] = True
    if is_fatal:
        stored["fatal"] = True
    fields = stored["data"]["fields"]
    room = min(bytes_max + len(_dump(stored["data"]["classes"])), wire.STEP_ERROR_BYTES_MAX)
    while len(text := _dump(stored)) > room:
        message = stored["message"]
        size, holder, name = max(_sized_attributes(fields), key=lambda part: part[0], default=(0, {}, ""))
        if size >= len(_dump(message)):
            del holder[name]
        elif message:
            stored["message"] = message[: len(message) * 3 // 4]
        elif size:
            del holder[name]
        elif len(text) <= wire.STEP_ERROR_BYTES_MAX:
            break
        else:
            del stored["data"]
    return text


def parse_failure(text: str) -> dict[str, Any]:
    """Parses a stored failure. A text in any other form becomes its message."""
    with suppress(ValueError, RecursionError):
        stored = json.loads(text)
        if isinstance(stored, dict) and isinstance(stored.get("message"), str):
            return stored
    return {"message": text}


def read_failure(stored: dict[str, Any]) -> Exception:
    """An exception of the stored class, or of the nearest base class that this process has."""
    message = stored["message"]
    with suppress(LookupError, TypeError, AttributeError):  # Another language has other data.
        fields = _read_fields(stored["data"]["fields"])
        for path in stored["data"]["classes"]:
            with suppress(Exception):  # A class can refuse in any way to be made like this.
                return _rebuild(_find_class(path, Exception), message, fields)
        return _rebuild(StepFailed, message, fields)
    if stored.get("reject"):
        return Reject(message)
    return StepFailed(f"{stored['type']}: {message}" if stored.get("type") else message)


def _dump(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _sized_attributes(fields: dict[str, Any]) -> Iterator[tuple[int, dict[str, Any], str]]:
    """The size and place of each attribute. A long text in `error.response` must not cost its `status_code`."""
    for name, value in fields.items():
        if isinstance(value, dict) and value.get("object"):
            yield from _sized_attributes(value["object"])
        else:
            yield len(_dump(value)), fields, name


def _path(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _write_error(error: BaseException, depth: int) -> dict[str, Any]:
    kind = type(error)
    classes = [kind, *(base for base in kind.__mro__[1:] if issubclass(base, Exception) and base is not Exception)]
    attributes = {**_attributes(error), "args": error.args}
    if error.__cause__:
        attributes["__cause__"] = error.__cause__
    data = {"classes": [_path(base) for base in classes], "fields": _write_fields(attributes, depth, with_objects=True)}
    return {"type": cut(kind.__name__), "message": text_of(error)[: wire.STEP_ERROR_BYTES_MAX], "data": data}


def _attributes(value: object) -> dict[str, object]:
    """The attributes of an object, including those in slots, such as the `errno` of an `OSError`."""
    found = dict(getattr(value, "__dict__", {}))
    for kind in type(value).__mro__:
        for name, member in vars(kind).items():
            is_slot = isinstance(member, MemberDescriptorType) and not name.startswith("__")
            if is_slot and getattr(value, name, None) is not None:
                found[name] = getattr(value, name)
    return found


def _write_fields(attributes: dict[str, object], depth: int, *, with_objects: bool) -> dict[str, Any]:
    fields = {}
    for name, value in list(attributes.items())[-ITEMS_MAX:]:
        with suppress(Exception):  # An attribute that cannot be written is left out.
            try:
                fields[name] = _write(value, depth + 1)
            except TypeError:
                if with_objects and not isinstance(value, (dict, *_COLLECTIONS)):
                    fields[name] = {"object": _write_fields(_public_scalars(value), depth, with_objects=False)}
    return fields


def _public_scalars(value: object) -> dict[str, object]:
    """What is stored of an arbitrary object. Collections are left out, because the headers of a request have its credentials."""
    attributes = _attributes(value).items()
    return {name: part for name, part in attributes if not name.startswith("_") and not isinstance(part, (dict, bytes, *_COLLECTIONS))}


def _write(value: Any, depth: int) -> object:
    """A JSON scalar as it is, and any other value as `{tag: content}`. Raises `TypeError` for one that has no such form."""
    kind = type(value)
    if value is None or kind in (bool, int, str) or (kind is float and math.isfinite(value)):
        return value
    if kind in _FROM_TEXT:
        return {kind.__name__: str(value)}
    if kind is bytes:
        return {"bytes": value.decode("latin-1")}
    if isinstance(value, Enum):
        return {"enum": [_path(kind), value.name]}
    if depth <= DEPTH_MAX:
        if isinstance(value, Exception):
            return {"error": _write_error(value, depth)}
        if kind in _COLLECTIONS and len(value) <= ITEMS_MAX:
            return {kind.__name__: [_write(item, depth + 1) for item in value]}
        if isinstance(value, dict) and len(value) <= ITEMS_MAX:
            return {"dict": [[_write(key, depth + 1), _write(item, depth + 1)] for key, item in value.items()]}
    raise TypeError(f"a {kind.__name__} is not stored")


def _read_fields(fields: dict[str, Any]) -> dict[str, Any]:
    attributes = {}
    for name, plain in fields.items():
        if not name.startswith("__") or name in ("__cause__", "__notes__"):
            with suppress(Exception):  # A deploy may have removed the member of an enum, for example.
                attributes[name] = _read(plain)
    return attributes


def _read(plain: Any) -> object:
    if not isinstance(plain, dict):
        return plain
    [(tag, content)] = plain.items()
    if tag == "bytes":
        return content.encode("latin-1")
    if tag == "enum":
        return _find_class(content[0], Enum)[content[1]]
    if tag == "error":
        return read_failure(content)
    if tag == "object":
        return SimpleNamespace(**_read_fields(content))
    if tag == "dict":
        return {_read(key): _read(item) for key, item in content}
    [kind] = [kind for kind in (*_FROM_TEXT, *_COLLECTIONS) if kind.__name__ == tag]
    return _FROM_TEXT[kind](content) if kind in _FROM_TEXT else kind(map(_read, content))


def _find_class(path: str, base: type) -> Any:
    """Raises `LookupError` unless a loaded module has this subclass of `base`."""
    module, _, name = path.partition(":")
    found: object
    try:
        found = sys.modules[module]
        for part in name.split("."):
            found = vars(found)[part]
    except KeyError:
        # A function has made the class, as boto3 and the task itself may do. The newest one belongs to this run. A class with the name of
        # its own base is a stand-in from `_rebuild`.
        candidates = [kind for kind in _subclasses(base) if _path(kind) == path and _path(kind.__mro__[1]) != path]
        found = candidates[-1]
    if isinstance(found, type) and issubclass(found, base):
        return found
    raise LookupError(path)


def _subclasses(base: type) -> Iterator[type]:
    kind: type
    for kind in type.__subclasses__(base):
        yield kind
        yield from _subclasses(kind)


def _rebuild(kind: type[Exception], message: str, fields: dict[str, Any]) -> Exception:
    error = _instantiate(kind, message, fields)
    if text_of(error) != message:
        # Its text comes from something that was not stored, so a subclass with the same name stands in and returns the stored text.
        namespace = {"__str__": lambda _: message, "__module__": kind.__module__, "__qualname__": kind.__qualname__}
        return _instantiate(type(kind.__name__, (kind,), namespace), message, fields)
    return error


def _instantiate(kind: type[Exception], message: str, fields: dict[str, Any]) -> Exception:
    """Makes an exception without calling its `__init__`, and sets its attributes."""
    built_in: Any = next(base for base in kind.__mro__ if base.__module__ == "builtins")
    is_group = built_in.__name__.endswith("ExceptionGroup")
    arguments = (fields["message"], fields["exceptions"]) if is_group else ()
    error: Exception
    try:
        error = built_in.__new__(kind, *arguments)
    except TypeError:  # It has the layout of another base class, or of an extension module.
        error = kind.__new__(kind)
    for name, value in {"args": (message,), **fields}.items():
        with suppress(AttributeError, TypeError):  # It is read-only.
            BaseException.__setattr__(error, name, value)
    return error
