"""Turns parsed JSON (called `plain` here) into a value of the class that its annotation names. `write` is the reverse.

A `Kind` is an annotation, and each `Option` is one class that it admits. `read` chooses the option, in this order:

1. The class in a tag, `{"$trine": "shop:Refund", "value": ...}`, which the writer adds where the annotation does not say enough.
2. The only option, or the first member of a union that describes the JSON exactly.
3. Unless the read is `strict`, a member that fits loosely, as after a deploy that has changed its fields. Failing that, JSON stays JSON.

`read_as` then builds the value. Its helpers return `NotImplemented` for JSON that does not fit, because None is a value.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from .classes import COLLECTIONS, FORMS, OF_JSON, Pydantic, base_of, library_of, record_of
from .hints import ANY, ANYTHING, Kind, Option
from .unknown import DROPPED, dropping_unknown, ignoring_unknown, member_of, without_unknown

TAG = "$trine"
_STRINGS = frozenset({str})


def read(plain: Any, kind: Kind, strict: bool = False) -> Any:
    """The value. A constructor or a validator may raise any error.

    strict: JSON that the annotation does not describe, or that lacks a field, is an error. Otherwise it stays as it is, as in a direct call.
    """
    cls = type(plain)
    if cls in kind.as_is or (plain is None and not strict):
        return plain
    if cls in (list, dict) and is_plain(plain, kind):
        return plain
    if cls is dict and TAG in plain:
        return _tagged(plain, kind, strict)
    if kind.sole:
        return read_as(plain, kind.sole, strict)
    for value in readings(plain, kind):
        return value
    if strict:
        raise TypeError(f"{plain!r:.100} is no {kind}")
    if cls in (list, dict) and (dropped := DROPPED.get()) is not None:
        closest = _closest_member(plain, kind, dropped)
        if closest is not NotImplemented:
            return closest
    for option in kind.options:
        # Only their fields tell the members of a union apart, so none is ignored.
        with suppress(Exception), ignoring_unknown(False):
            if option.made not in OF_JSON and (value := read_as(plain, option, strict=False)) is not plain:
                return value
    return read_as(plain, ANYTHING, strict=False)


def read_stored(plain: Any, kind: Kind) -> Any:
    """`read` for the outcome of work that is done. Its classes may have lost fields since, which are ignored."""
    if type(plain) in kind.as_is:
        return plain
    with dropping_unknown():
        return read(plain, kind)


def _closest_member(plain: Any, kind: Kind, dropped: list[str]) -> Any:
    """A stored value as the member of a union that lacks the fewest of its fields.

    A guess could make a charge of a refund. So this is `NotImplemented` if another member is as close, even one that refuses the value.
    """
    # For each member that could be meant: the fields that it lacks, and the value that it makes.
    members: list[tuple[list[str], Any]] = []
    for option in kind.options:
        unknown: list[str] = []
        try:
            if type(plain) is dict and _has_other_literal(plain, option):
                continue
            with dropping_unknown() as unknown:
                value = _build(plain, option.made, option, strict=False)
            if value is NotImplemented:
                continue
        except Exception:  # noqa: BLE001 - whatever a constructor raises
            value = NotImplemented
        if type(plain) is dict and (option.is_typed_dict or value is NotImplemented):
            unknown += plain.keys() - option.fields.keys() - set(unknown)
        members.append((unknown, value))
    if not members:
        return NotImplemented
    fewest, closest = min(members, key=lambda member: (len(member[0]), member[1] is NotImplemented))
    has_rival = any(len(unknown) == len(fewest) and value is not closest and value != closest for unknown, value in members)
    if closest is NotImplemented or (fewest and has_rival):
        return NotImplemented
    dropped += fewest
    return closest


def is_plain(value: Any, kind: Kind) -> bool:
    """Whether a value is its own JSON. That is true of most, and saves the conversion."""
    if kind.sole is ANYTHING:
        return _is_json(value)
    cls, option = type(value), kind.sole
    if cls in kind.as_is:
        return True
    if cls not in (list, dict) or option is None or option.made not in (cls, object) or option.is_typed_dict:
        return False
    if cls is dict and (TAG in value or str not in option.key.as_is or not _STRINGS.issuperset(map(type, value))):
        return False
    parts, inner = (value, option.arg(0)) if cls is list else (value.values(), option.arg(1))
    return inner.as_is.issuperset(map(type, parts)) or all(is_plain(part, inner) for part in parts)


def _is_json(value: Any) -> bool:
    if type(value) is dict:
        if TAG in value or not _STRINGS.issuperset(map(type, value)):
            return False
        value = value.values()
    elif type(value) is not list:
        return type(value) in OF_JSON
    for part in value:
        if type(part) not in OF_JSON and not _is_json(part):
            return False
    return True


def readings(plain: Any, kind: Kind) -> Iterator[Any]:
    """The value for each option of a union that describes the JSON. A list or dictionary comes before what has to be made from one."""
    for option in sorted(kind.options, key=lambda option: option.declared is not type(plain)):
        try:
            value = read_as(plain, option, strict=True)
        except Exception:  # noqa: BLE001, S112 - whatever a constructor raises
            continue
        yield value


def _tagged(tagged: dict[str, Any], kind: Kind, strict: bool) -> Any:
    cls = kind.named(tagged[TAG])
    plain = tagged["value"]
    # `as` chooses among options of one class, such as `list[int] | list[str]`.
    options = [option for option in kind.admitting(cls) if "as" not in tagged or option.label() == tagged["as"]]
    if not options and (strict or "as" in tagged):
        raise TypeError(f"{tagged.get('as', cls.__name__)} is no {kind}")
    option = options[0].of(cls) if options else kind.nearest(cls)
    if base_of(cls) is dict and isinstance(plain, list):
        # A dictionary whose keys have no form as strings is written as pairs.
        entries = ((read(key, option.key, strict), part) for key, part in plain)
        return cls({key: read(part, option.entry(key), strict) for key, part in entries})
    return read_as(plain, option, strict, cls)


def read_as(plain: Any, option: Option, strict: bool, cls: Any = None) -> Any:
    cls = cls or option.made
    if cls is object:
        cls = type(plain)
    value = plain if cls is type(plain) and cls in OF_JSON else _build(plain, cls, option, strict)
    if value is NotImplemented:
        if strict:
            raise TypeError(f"{plain!r:.100} is no {option.label()}")
        return read_as(plain, ANYTHING, strict=False) if type(plain) in (list, dict) else plain
    if strict and option.literals and value not in option.literals:
        raise ValueError(f"{value!r:.100} is none of {option.literals}")
    return value


def _build(plain: Any, cls: Any, option: Option, strict: bool) -> Any:
    """`NotImplemented` if the class is not made from such JSON."""
    base = base_of(cls)
    if (record := record_of(cls)) is not None and not issubclass(cls, enum.Enum):
        return _record(plain, cls, record, option, strict) if type(plain) is dict else NotImplemented
    if base in COLLECTIONS and not issubclass(cls, enum.Enum):
        return _collection(plain, cls, option, strict) if type(plain) is list else NotImplemented
    if base is dict:
        return _dictionary(plain, cls, option, strict) if type(plain) is dict else NotImplemented
    if issubclass(cls, enum.Enum):
        return member_of(cls, read(plain, ANY))
    if base in FORMS:
        return FORMS[base].read(cls, plain)
    if library := library_of(cls):
        dropped = None if strict else DROPPED.get()
        if dropped is not None and isinstance(library, Pydantic):
            return library.read_stored(plain, dropped)
        value = library.read(plain)
        if strict and not getattr(value, "model_fields_set", set()).issuperset(getattr(cls, "model_fields", ())):
            return NotImplemented  # The model has filled in a default.
        return value
    if base is type(plain):
        return cls(plain)
    if base is float and type(plain) is int:
        # A larger integer would lose digits as a float.
        return cls(plain) if abs(plain) <= 2**53 else plain
    # A bool is an int.
    return plain if isinstance(plain, cls) else NotImplemented


def _record(plain: dict[str, Any], cls: Any, record: dict[str, str | None], option: Option, strict: bool) -> Any:
    """Builds a dataclass or an attrs class. `record` has each field's parameter of `__init__`; a field without one is set afterwards."""
    if strict and (plain.keys() != record.keys() or _has_other_literal(plain, option)):
        return NotImplemented
    if not plain.keys() <= record.keys():
        plain = without_unknown(plain, cls, record)
    fields = {name: read(part, option.fields.get(name, ANY), strict) for name, part in plain.items()}
    value = cls(**{parameter: part for name, part in fields.items() if (parameter := record.get(name, name))})
    for name, part in fields.items():
        if record.get(name, name) is None:
            object.__setattr__(value, name, part)  # it may be frozen
    return value


def _has_other_literal(plain: dict[str, Any], option: Option) -> bool:
    """Tells the members of a union apart before their other fields are read. Otherwise each level of a tree would double the time."""
    for name, kind in option.fields.items():
        if kind.sole and kind.sole.literals and name in plain:
            try:
                read(plain[name], kind, strict=True)
            except (TypeError, ValueError):
                return True
    return False


def _collection(plain: list[Any], cls: Any, option: Option, strict: bool) -> Any:
    names = getattr(cls, "_fields", None)
    if strict and (names is not None or option.is_fixed) and len(plain) != len(names or option.args):
        return NotImplemented
    items = [read(part, option.item(index), strict) for index, part in enumerate(plain)]
    return cls(items) if names is None else cls(*items)


def _dictionary(plain: dict[str, Any], cls: Any, option: Option, strict: bool) -> Any:
    if strict and option.is_typed_dict:
        # With annotations that are texts, `__required_keys__` overlooks `NotRequired`.
        required = {name for name in option.declared.__required_keys__ if "NotRequired[" not in repr(option.fields[name].hint)}
        if not required <= plain.keys() <= option.fields.keys() or _has_other_literal(plain, option):
            return NotImplemented
    keys = option.key
    return cls({read_key(name, keys, strict): read(part, option.entry(name), strict) for name, part in plain.items()})


def read_key(name: str, kind: Kind, strict: bool = False) -> Any:
    """JSON has only strings for keys, so a number stands in one."""
    if str in kind.as_is:
        return name
    with suppress(Exception):
        return read(name, kind, strict=True)
    with suppress(Exception):
        return read(json.loads(name), kind, strict=True)
    return read(name, kind, strict)
