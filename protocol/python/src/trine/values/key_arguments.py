"""Makes an argument of a key fit its annotation, so that `profile(7)` and `profile.invalidate("7")` name one key.

A `Kind` is an annotation, and each `Option` is one class that it admits (see `values.hints`).
"""

from __future__ import annotations

import numbers
import re
from typing import Any

from .classes import COLLECTIONS, base_of, state_of
from .convert import as_asked
from .hints import ANYTHING, Kind, Option


class Misfit(TypeError):
    """An argument is not of the class that its annotation asks for."""


def fitted(value: Any, kind: Kind) -> Any:
    """The value itself if it fits the annotation, and otherwise a converted one. Raises `Misfit` if there is none."""
    cls = value.__class__  # a lazy object has the `__class__` of what it stands for
    if cls in kind.as_is or kind.sole is ANYTHING or (cls is int and kind.admitting(float)):
        return value
    if options := kind.admitting(cls):
        return _with_fitted_parts(value, options[0]) if len(options) == 1 else value
    converted = _converted(value, kind)
    if converted is value:
        raise Misfit(f"its annotation asks for {kind}, not {cls.__name__}: convert the argument, or correct the annotation")
    return fitted(converted, kind)


def _converted(value: Any, kind: Kind) -> Any:
    """The value as a class that the annotation admits, or the value itself if it has no such form."""
    if isinstance(value, str):
        if re.fullmatch(r"0|-?[1-9][0-9]{0,99}", value) and (int in kind.as_is or float in kind.as_is):
            return int(value)
        if re.fullmatch(r"-?[0-9]+\.[0-9]+", value) and float in kind.as_is:
            return float(value)
    elif isinstance(value, numbers.Integral) and not isinstance(value, bool):
        if int in kind.as_is:  # an integer of numpy
            return int(value)
        if str in kind.as_is:
            return str(int(value))
    # The order of a set differs between processes, so it makes no list.
    is_unordered = isinstance(value, (set, frozenset)) and not (kind.admitting(set) or kind.admitting(frozenset))
    return value if is_unordered else as_asked(value, kind)


def _with_fitted_parts(value: Any, option: Option) -> Any:
    """For a value of the right class. Only a built-in collection is copied, because the constructor of another class may do anything."""
    cls = type(value)
    base = base_of(cls)
    if base in COLLECTIONS:
        if cls is base and not option.is_fixed and option.arg(0).as_is.issuperset(map(type, value)):
            return value
        parts = [(part, option.item(index)) for index, part in enumerate(value)]
    elif base is dict:
        parts = [pair for key, part in value.items() for pair in ((key, option.key), (part, option.entry(key)))]
    elif option.is_own and option.fields and (state := state_of(value)):
        parts = [(part, option.fields[name]) for name, part in state.items() if name in option.fields]
    else:
        return value
    if all(type(part) in kind.as_is for part, kind in parts):
        return value
    # A field is often None without saying so in its annotation, and None stands for no other value.
    new_parts = [part if part is None else fitted(part, kind) for part, kind in parts]
    if all(new is old for new, (old, _) in zip(new_parts, parts)):
        return value
    if cls in COLLECTIONS:
        return cls(new_parts)
    if cls is dict and len(entries := dict(zip(new_parts[::2], new_parts[1::2]))) == len(value):
        return entries
    raise Misfit(f"a part of this {cls.__name__} does not fit its annotation: convert that part, or correct the annotation")
