"""Turns a value into JSON from which `read` makes an equal one, and checks that by reading it back.

So a value that would change on its way fails at its sender, and not in a worker. The annotation (a `Kind`, with an `Option` for each class
that it admits) usually says which class to read. Where it does not, the JSON gets a tag: `{"$trine": "tuple", "value": [1, 2]}`.
"""

from __future__ import annotations

import enum
import json
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from typing import Any

from .classes import BARE, COLLECTIONS, FORMS, OF_JSON, base_of, library_of, record_of, state_of
from .convert import as_asked
from .hints import ANY, Kind, Option, name_of
from .read import TAG, is_plain, read, read_key, readings
from .untagged import untagged

_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def encode(plain: object) -> bytes:
    """The bytes of what `write` has returned. NaN, infinity and text that is not Unicode raise `ValueError`."""
    # These are common results, and the encoder takes long to set itself up for anything but a text.
    if plain is None:
        return b"null"
    if type(plain) is int:
        return b"%d" % plain
    return _ENCODER.encode(plain).encode()


def write(value: object, kind: Kind, what: str) -> Any:
    """The value with the types of JSON. Raises `TypeError` if it would not arrive equal; `what` names it there."""
    if type(value) in kind.as_is:
        return value
    try:
        if is_plain(value, kind):
            return value
        value = as_asked(value, kind)
        plain = _write(value, kind)
        arrived = read(plain, kind)
        if same(value, arrived):
            return plain
    except Exception as error:
        why = "it contains itself, or is nested too deeply" if isinstance(error, RecursionError) else error
        raise TypeError(f"{what} cannot be sent as {kind}: {why}") from error
    raise TypeError(f"{what} cannot be sent as {kind}: {value!r:.200} would arrive as {arrived!r:.200}")


def write_anyhow(value: object, kind: Kind, what: str) -> Any:
    """Like `write`, for the result of work that is done. A value that would not arrive equal is written as plain fields, without its
    classes.
    """
    try:
        return write(value, kind, what)
    except TypeError as refused:
        try:
            plain = untagged(value)
        except Exception:  # noqa: BLE001 - the first error names the value
            raise refused from None
    # An object of a class that the annotation does not admit gets a tag, which the reader refuses. Otherwise the fields of a `Refund` could
    # be read as the annotated `Charge`.
    is_other = state_of(value) is not None and not kind.admitting(type(value))
    return {TAG: name_of(type(value)), "value": plain} if is_other else plain


def _write(value: Any, kind: Kind) -> Any:
    """Writes a value as the first option that brings it back equal. The last option is left for `write` to check."""
    if type(value) in kind.as_is or value is None:
        return value
    *others, last = kind.admitting(type(value)) or [kind.nearest(type(value))]
    for option in others:
        with suppress(TypeError):
            plain = _write_as(value, kind, option, has_rivals=True)
            if same(value, read(plain, kind, strict=True)):
                return plain
    return _write_as(value, kind, last, has_rivals=bool(others))


def _write_as(value: Any, kind: Kind, option: Option, has_rivals: bool) -> Any:
    """Writes a value as one option, with a tag if a reader needs one. `has_rivals`: other options admit its class too."""
    cls = type(value) if option.is_own else base_of(type(value))
    if cls is None:
        known = isinstance(value, enum.Enum) or state_of(value) is not None
        advice = "name its class in the annotation, and import that at run time" if known else "it has no form in JSON"
        raise TypeError(f"{type(value).__name__} cannot be sent: {advice}")
    plain = _plain(value, cls, option.of(cls))
    if cls in OF_JSON:
        return plain
    # This JSON would be mistaken for None, for a tag, or for a list.
    if plain is None or (type(plain) is dict and TAG in plain) or (base_of(cls) is dict and type(plain) is list):
        is_unambiguous = False
    elif cls is dict and not kind.admitting(dict):
        is_unambiguous = True  # A function that asks for a class must not get a dictionary, so the way back refuses it.
    elif kind.sole:
        is_unambiguous = cls is (type(plain) if kind.sole.made is object else kind.sole.made)
    else:
        found = [plain] if type(plain) in kind.as_is else list(readings(plain, kind))
        is_unambiguous = bool(found) and all(type(other) is cls and same(value, other) for other in found)
    if is_unambiguous:
        return plain
    tagged = {TAG: name_of(cls), "value": plain}
    if has_rivals:
        tagged["as"] = option.label()
    return tagged


def _plain(value: Any, cls: type, option: Option) -> Any:
    """The JSON of a value, without a tag of its own."""
    base = base_of(cls)
    if issubclass(cls, enum.Enum):
        return _write(value.value, ANY)
    if (record := record_of(cls)) is not None:
        return {name: _write(getattr(value, name), option.fields.get(name, ANY)) for name in record}
    if base in FORMS:
        return FORMS[base].write(value)
    if base in COLLECTIONS:
        return [_write(part, option.item(index)) for index, part in enumerate(value)]
    if base is dict:
        return _dictionary(value, option)
    if base:
        return BARE[base](value) if base in BARE else value
    if library := library_of(cls):
        for plain in library.forms(value):
            with suppress(ValueError):
                if same(value, library.read(plain)):
                    break
        return plain
    raise TypeError(f"{cls.__name__} cannot be sent: it has no form in JSON")


def _dictionary(value: dict[Any, Any], option: Option) -> Any:
    """An object, or pairs if the keys would not come back from strings."""
    keys = option.key
    pairs = [[_write(key, keys), _write(part, option.entry(key))] for key, part in value.items()]
    named = {key if type(key) is str else json.dumps(key): part for key, part in pairs}
    if TAG not in named and len(named) == len(value) and all(type(key) in OF_JSON for key, _ in pairs):
        with suppress(Exception):
            if all(same(key, read_key(name, keys)) for key, name in zip(value, named)):
                return named
    return pairs


def same(sent: Any, arrived: Any) -> bool:
    """Whether a value has arrived. `==` alone takes 1 for True, and leaves out fields or compares by identity as a class likes."""
    if sent is arrived:
        return True
    cls = type(sent)
    if (state := state_of(sent)) is not None:
        return cls is type(arrived) and same(state, state_of(arrived))
    if cls is not type(arrived):
        are_numbers = cls is int and isinstance(arrived, (float, Decimal))
        share_base = base_of(cls) and base_of(cls) is base_of(type(arrived))
        if bool in (cls, type(arrived)) or not (are_numbers or share_base):
            return False
    if isinstance(sent, (list, tuple)):
        return len(sent) == len(arrived) and all(map(same, sent, arrived))
    if isinstance(sent, dict):
        return same(set(sent), set(arrived)) and all(same(part, arrived[key]) for key, part in sent.items())
    if isinstance(sent, (set, frozenset)):
        twins = {part: part for part in arrived}
        return sent == arrived and all(same(part, twins[part]) for part in sent)
    if isinstance(sent, datetime):
        return bool(sent.isoformat() == arrived.isoformat())  # in the hour that occurs twice, `==` is false across zones
    return str(sent) == str(arrived) if isinstance(sent, Decimal) else bool(sent == arrived)
