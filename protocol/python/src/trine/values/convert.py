"""Converts an argument to the class that its annotation asks for, before it is sent: a `str` to a `UUID`, a tuple to a list.

The sender converts, so the message has the usual form of that class, and `write` can require that it arrives equal.

A `Kind` is an annotation, and each `Option` is one class that it admits (see `hints`).
"""

from __future__ import annotations

import copy
import enum
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from .classes import COLLECTIONS, base_of, record_of, state_of
from .hints import ANY, ANYTHING, Kind, Option
from .read import read_as
from .untagged import untagged


def as_asked(value: Any, kind: Kind) -> Any:
    """The value, or a copy with converted parts. A part that has no such form stays as it is."""
    if type(value) in kind.as_is or value is None or kind.sole is ANYTHING:
        return value
    if options := kind.admitting(type(value)):
        return _with_converted_parts(value, options[0].of(type(value))) if len(options) == 1 else value
    for option in kind.options:
        with suppress(Exception):  # whatever a constructor raises
            return _converted(value, option)
    return value


def _with_converted_parts(value: Any, option: Option) -> Any:
    """For a value of the right class: converts its fields, items or entries. It is copied only if one of them changes."""
    cls = type(value)
    if isinstance(value, enum.Enum):
        return value
    if (record := record_of(cls)) is not None:
        changed, kinds = value, option.fields
        for name in record:
            part, kind = getattr(value, name), kinds.get(name, ANY)
            if type(part) not in kind.as_is and (asked := as_asked(part, kind)) is not part:
                changed = copy.copy(changed)
                object.__setattr__(changed, name, asked)  # it may be frozen
        return changed
    made = cls if option.is_own else base_of(cls)
    if isinstance(value, COLLECTIONS):
        items = _items(value, option)
        return value if _are_same(items, value) else _maker(made)(items)
    if isinstance(value, dict):
        entries = _entries(value, option)
        if len(entries) < len(value):  # Two keys have become one, which would lose a value.
            return value
        is_unchanged = _are_same(entries, value) and _are_same(entries.values(), value.values())
        return value if is_unchanged else made(entries)
    return value


def _converted(value: Any, option: Option) -> Any:
    """For a value of another class: makes the option's class from it, or raises an exception."""
    cls, base = option.made, base_of(option.made)
    given_base = base_of(type(value))
    if option.is_own and given_base is None:  # A `Refund` is no `Charge`, however alike they look.
        raise TypeError
    if bytes in (base, given_base):  # A text is not meant as Base64, nor the reverse.
        raise TypeError
    if isinstance(value, COLLECTIONS) and base in COLLECTIONS:
        return _maker(cls)(_items(value, option))
    if isinstance(value, dict) and (record := record_of(cls)) is not None:
        return cls(**{record[name] or name: part for name, part in _fields(value, option).items()})
    if base is dict and state_of(value) is not None:
        return _with_converted_parts(untagged(value), option)
    # A model validates a dictionary by itself, and may fill in defaults.
    is_model_from_dict = option.is_own and base is None and isinstance(value, dict)
    return read_as(untagged(value), option, strict=not is_model_from_dict)


def _fields(fields: dict[str, Any], option: Option) -> dict[str, Any]:
    return {name: as_asked(part, option.fields[name]) if name in option.fields else part for name, part in fields.items()}


def _items(items: Iterable[Any], option: Option) -> list[Any]:
    return [as_asked(part, option.item(index)) for index, part in enumerate(items)]


def _entries(entries: dict[Any, Any], option: Option) -> dict[Any, Any]:
    return {_key(key, option.key): as_asked(part, option.entry(key)) for key, part in entries.items()}


def _key(key: Any, kind: Kind) -> Any:
    """JSON has only strings for keys, so a number and its text stand for each other."""
    asked = as_asked(key, kind)
    if asked is key and type(key) in (int, str) and not kind.admitting(type(key)):
        with suppress(ValueError):
            if str in kind.as_is:
                return str(key)
            if int in kind.as_is:
                return int(key)
    return asked


def _maker(cls: Any) -> Callable[[list[Any]], Any]:
    """What makes a collection from a list of items. A named tuple takes them as separate arguments."""
    return (lambda items: cls(*items)) if hasattr(cls, "_fields") else cls


def _are_same(parts: Iterable[object], others: Iterable[object]) -> bool:
    return all(part is other for part, other in zip(parts, others))
