"""Compiles the writers of values that have parts: records, collections and dictionaries.

Each gets `writers_of`, which has the writers of a part's annotation (a `Kind`) by the part's class. So `write` decides how the parts are
checked. An `Option` is one class that an annotation admits, with its type arguments (see `hints`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from operator import countOf
from typing import Any

from .compiled import Table, attribute, function_of
from .hints import ANY, ANYTHING, Kind, Option
from .text import TAG, BadNumber, Writer, is_json, quote, text_of, text_of_integers

WritersOf = Callable[[Kind], Table[Writer]]

_STRINGS = frozenset({str})
_INTEGERS = frozenset({int})


def record_writer(names: Iterable[str], kinds: Mapping[str, Kind], writers_of: WritersOf) -> Writer:
    """The writer of a dataclass or an attrs class. For the fields `sku: str` and `count: int`, its source is about this:

    part0 = value.sku
    part0 = quote(part0) if type(part0) is str else writers0[type(part0)](part0)
    part1 = value.count
    part1 = part1 if type(part1) is int else writers1[type(part1)](part1)
    return f'{{"sku":{part0},"count":{part1}}}'
    """
    constants: dict[str, Any] = {"quote": quote, "BadNumber": BadNumber}
    body, template = [], ""
    for index, name in enumerate(names):
        kind, part = kinds.get(name, ANY), f"part{index}"
        constants[f"writers{index}"] = writers_of(kind)
        constants[f"key{index}"] = f"{',' if index else '{'}{quote(name)}:"
        body += [f"{part} = {attribute('value', name)}", f"{part} = {_shortcut(part, kind)}writers{index}[type({part})]({part})"]
        template += f"{{key{index}}}{{{part}!s}}"
    if not body:
        return lambda _: "{}"
    body += ["try:", f"    return f'{template}}}}}'", "except ValueError as error:", "    raise BadNumber(*error.args) from None"]
    return function_of("value", body, constants)


def _shortcut(part: str, kind: Kind) -> str:
    """The beginning of an expression that saves a call for the usual scalar of a field. A number is left for the f-string to format."""
    if str in kind.as_is:
        return f"quote({part}) if type({part}) is str else "
    if float in kind.as_is:
        # The difference is NaN for NaN and for infinity.
        return f"{part} if type({part}) is float and {part} - {part} == 0.0 else "
    if int in kind.as_is:
        return f"{part} if type({part}) is int else "
    return ""


def collection_writer(cls: type, option: Option, writers_of: WritersOf) -> Writer:
    """The writer of a list, tuple or set."""
    if (kinds := option.positions) is not None:
        return _positions_writer([writers_of(kind) for kind in kinds], writers_of(ANY))
    kind = option.arg(0)
    writers, as_is = writers_of(kind), kind.as_is
    takes_json = cls is list and kind.sole is ANYTHING
    takes_only_integers = int in as_is and as_is.isdisjoint((str, float))

    def write(items: Any) -> str:
        if takes_only_integers and countOf(map(type, items), int) == len(items):
            return text_of_integers(tuple(items))
        if takes_json and is_json(items):
            return text_of(items)
        if as_is and as_is.issuperset(map(type, items)):
            return text_of(list(items))
        return f"[{','.join([writers[type(part)](part) for part in items])}]"

    return write


def _positions_writer(positions: list[Table[Writer]], further: Table[Writer]) -> Writer:
    def write(items: Any) -> str:
        tables = positions + [further] * (len(items) - len(positions))
        return f"[{','.join([writers[type(part)](part) for writers, part in zip(tables, items)])}]"

    return write


def dictionary_writer(option: Option, writers_of: WritersOf, otherwise: Writer) -> Writer:
    """The writer of a dictionary whose keys are surely read back from strings. It passes any other to `otherwise`."""
    keys, kind = option.key, option.arg(1)
    key_types = _STRINGS if str in keys.as_is else _INTEGERS if keys.sole and int in keys.as_is else frozenset()
    fields = {name: writers_of(field) for name, field in option.fields.items()} if option.is_typed_dict else {}
    writers = writers_of(ANY if option.is_typed_dict else kind)
    as_is = frozenset() if option.is_typed_dict else kind.as_is
    takes_json = key_types is _STRINGS and not option.is_typed_dict and kind.sole is ANYTHING
    write_key: Writer = quote if key_types is _STRINGS else lambda number: f'"{text_of(number)}"'

    def write(value: Any) -> str:
        if takes_json and is_json(value):
            return text_of(value)
        if not key_types.issuperset(map(type, value)) or TAG in value:
            return otherwise(value)
        if as_is and type(value) is dict and as_is.issuperset(map(type, value.values())):
            return text_of(value)
        entries = [f"{write_key(key)}:{fields.get(key, writers)[type(part)](part)}" for key, part in value.items()]
        return f"{{{','.join(entries)}}}"

    return write
