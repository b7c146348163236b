"""Writes a value as plain JSON that any program can read, for message bodies, cache values and bookmarks.

Unlike `write`, this uses no annotation and adds no tags, so the classes are lost: a dataclass comes back as a dictionary.
"""

from __future__ import annotations

import enum
import json
from datetime import datetime
from typing import Any

from .classes import FORMS, base_of, state_of
from .models import library_of
from .text import Written


def untagged(value: object) -> Any:
    """The value with the types of JSON. Raises `TypeError` for a model, whose library may mask or leave out fields."""

    def unless_model(part: object) -> object:
        if library_of(type(part)):
            raise TypeError(f"a {type(part).__name__} needs an annotation with its class")
        return _plain(part)

    return json.loads(json.dumps(value, default=unless_model))


def dump(value: object) -> bytes:
    return bytes(value) if type(value) is Written else _ENCODER.encode(value).encode()


def _plain(value: Any) -> object:
    """The `default` hook of the JSON encoder: one step from an object towards the types of JSON."""
    match value:
        case enum.Enum():
            return value.value
        case datetime():
            return value.isoformat()  # any program may read it, so without the name of its zone
        case set() | frozenset():
            return list(value)
    if (base := base_of(type(value))) in FORMS:
        return FORMS[base].write(value)
    if library := library_of(type(value)):
        return library.whole(value)
    if (state := state_of(value)) is not None:
        return state
    raise TypeError(f"{type(value).__name__} cannot be sent: {value!r:.100}")


_ENCODER = json.JSONEncoder(default=_plain, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
