"""Turns parsed JSON (called `plain` here) into a value of the class that its annotation names. `write` is the reverse.

A `Kind` is an annotation, and each `Option` is one class that it admits. `read` chooses the option, in this order:

1. The class in a tag, `{"$trine": "shop:Refund", "value": ...}`, which the writer adds where the annotation does not say enough.
2. The only option, or the first member of a union that describes the JSON exactly.
3. Unless the read is `strict`, a member that fits loosely, as after a deploy that has changed its fields. Failing that, JSON stays JSON.

`build` then makes the value. Each annotation has one reader for each type of JSON, which is compiled at first use.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from .build import Builders, Mismatch, Reader, as_it_is
from .classes import NONE, OF_JSON, base_of, record_of
from .compiled import Table
from .hints import ANYTHING, Kind, Option
from .models import library_of
from .text import TAG
from .unknown import DROPPED, dropping_unknown, ignoring_unknown

_TAGGED = b'{"%s"' % TAG.encode()


def read(plain: Any, kind: Kind, strict: bool = False) -> Any:
    """The value. A constructor or a validator may raise any error.

    strict: JSON that the annotation does not describe, or that lacks a field, is an error. Otherwise it stays as it is, as in a direct call.
    """
    given = type(plain)
    return plain if given in kind.as_is else _readers(kind, strict)[given](plain)


def load(stored: bytes, kind: Kind) -> Any:
    """`read` for the bytes of what `write` has returned."""
    # A model's library is faster without the detour through parsed JSON.
    if kind.sole and kind.sole.is_own and stored.startswith(b"{") and not stored.startswith(_TAGGED):
        cls = kind.sole.cls
        if base_of(cls) is None and record_of(cls) is None and (library := library_of(cls)):
            return library.load(stored)
    return read(json.loads(stored.decode()), kind)


def _readers(kind: Kind, strict: bool) -> Table[Reader]:
    readers = kind.readers.get(strict)
    if readers is None:
        readers = kind.readers[strict] = Table(partial(_reader, kind, strict))
    return readers


def _reader(kind: Kind, strict: bool, given: type) -> Reader:
    if given in kind.as_is or (given is NONE and not strict):
        return as_it_is
    read_untagged = _readers_as(kind.sole, kind.sole.made, strict)[given] if kind.sole else partial(_read_member, kind, strict)
    if given is not dict:
        return read_untagged
    return lambda plain: _tagged(plain, kind, strict) if TAG in plain else read_untagged(plain)


def _read_member(kind: Kind, strict: bool, plain: Any) -> Any:
    """Reads JSON without a tag for a union."""
    for value in readings(plain, kind):
        return value
    if strict:
        raise Mismatch(plain, kind)
    is_container = type(plain) in (list, dict)
    if is_container and (dropped := DROPPED.get()) is not None:
        closest = _closest_member(plain, kind, dropped)
        if closest is not NotImplemented:
            return closest
    for option in kind.options:
        # Only their fields tell the members of a union apart, so none is ignored.
        with suppress(Exception), ignoring_unknown(False):
            if option.made not in OF_JSON and ((value := read_as(plain, option, strict=False)) is not plain or is_container):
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
            if type(plain) is dict and _BUILDERS[False].has_other_literal(plain, option):
                continue
            build = _BUILDERS[False].of(type(plain), option.made, option)
            if build is None:
                continue
            with dropping_unknown() as unknown:
                value = build(plain)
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


def readings(plain: Any, kind: Kind) -> Iterator[Any]:
    """The value for each option of a union that describes the JSON. A list or dictionary comes before what has to be made from one."""
    given = type(plain)
    for option in sorted(kind.options, key=lambda option: option.declared is not given):
        try:
            value = _readers_as(option, option.made, True)[given](plain)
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
    return _readers_as(option, cls or option.made, strict)[type(plain)](plain)


def _readers_as(option: Option, cls: type, strict: bool) -> Table[Reader]:
    readers = option.readers.get((cls, strict))
    if readers is None:
        readers = option.readers[cls, strict] = Table(partial(_reader_as, option, cls, strict))
    return readers


def _reader_as(option: Option, cls: type, strict: bool, given: type) -> Reader:
    if cls is object:
        cls = given
    build = as_it_is if cls is given and cls in OF_JSON else _BUILDERS[strict].of(given, cls, option)
    if build is None and strict:
        return partial(_refuse, option)
    if build is None:
        return _readers_as(ANYTHING, object, False)[given] if given in (list, dict) else as_it_is
    return partial(_one_of, option.literals, build) if strict and option.literals else build


def _refuse(option: Option, plain: Any) -> Any:
    raise Mismatch(plain, option)


def _one_of(literals: tuple[Any, ...], build: Reader, plain: Any) -> Any:
    value = build(plain)
    if value not in literals:
        raise ValueError(f"{value!r:.100} is none of {literals}")
    return value


def read_key(name: str, kind: Kind, strict: bool = False) -> Any:
    """JSON has only strings for keys, so a number stands in one."""
    if str in kind.as_is:
        return name
    with suppress(Exception):
        return read(name, kind, strict=True)
    with suppress(Exception):
        return read(json.loads(name), kind, strict=True)
    return read(name, kind, strict)


_BUILDERS = {strict: Builders(strict, _readers, read_key) for strict in (False, True)}
