"""Compiles the functions that make a value of a given class from parsed JSON (called `plain` here). `read` has chosen the class.

A `Kind` is an annotation, and an `Option` is one class that it admits, with its type arguments (see `hints`).
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from .classes import COLLECTIONS, FORMS, base_of, record_of
from .compiled import Table, function_of
from .constructors import positional_parameters
from .hints import ANY, ANYTHING, Kind, Option
from .models import Msgspec, Pydantic, library_of
from .text import has_tag
from .unknown import DROPPED, member_of, without_unknown

Reader = Callable[[Any], Any]


class Mismatch(TypeError):
    """JSON that an annotation does not describe. Each member of a union may raise one, so its text is made only on demand."""

    def __str__(self) -> str:
        plain, annotation = self.args
        return f"{plain!r:.100} is no {annotation}"


def as_it_is(plain: Any) -> Any:
    return plain


def _call(variables: dict[str, str], positional: tuple[str, ...]) -> str:
    """The source that calls `cls` with a variable for each parameter."""
    arguments = [variables[parameter] for parameter in positional]
    keywords = [f"{parameter!r}: {variable}" for parameter, variable in variables.items() if parameter not in positional]
    if keywords:
        arguments.append("**{" + ", ".join(keywords) + "}")
    return f"cls({', '.join(arguments)})"


class Builders:
    """strict: JSON with other fields or another length than the class has raises `Mismatch`. The parts are read with `readers`."""

    def __init__(self, strict: bool, readers: Callable[[Kind, bool], Table[Reader]], read_key: Callable[[str, Kind, bool], Any]) -> None:
        self._strict, self._readers, self._read_key = strict, readers, read_key
        # Annotations share these, because some are made for one value, such as that of a step whose function is a closure.
        self._shared_record = lru_cache(maxsize=1024)(lambda cls, args: self._record(cls, Option(cls, args)))

    def of(self, given: type, cls: Any, option: Option) -> Reader | None:
        """The function for JSON of the type `given`. None if the class is not made from such JSON."""
        base, is_enum = base_of(cls), issubclass(cls, enum.Enum)
        if record_of(cls) is not None and not is_enum:
            return self._shared_record(cls, option.args) if given is dict else None
        if base in COLLECTIONS and not is_enum:
            return self._collection(cls, option) if given is list else None
        if base is dict:
            return self._dictionary(cls, option) if given is dict else None
        if is_enum:
            read_value = self._readers(ANY, False)[given]
            return lambda plain: member_of(cls, read_value(plain))
        if base in FORMS:
            return partial(FORMS[base].read, cls)
        if library := library_of(cls):
            return partial(self._model, cls, library)
        if base is given:
            maker: Reader = cls
            return maker
        if base is float and given is int:
            # A larger integer would lose digits as a float.
            return lambda plain: cls(plain) if abs(plain) <= 2**53 else plain
        # A bool is an int.
        return as_it_is if issubclass(given, cls) else None

    def has_other_literal(self, plain: dict[str, Any], option: Option) -> bool:
        """Tells the members of a union apart before their other fields are read. Otherwise each level of a tree would double the time."""
        for name, kind in option.literal_fields.items():
            if name in plain:
                try:
                    self._readers(kind, True)[type(plain[name])](plain[name])
                except (TypeError, ValueError):
                    return True
        return False

    def _record(self, cls: Any, option: Option) -> Reader:
        """For a dataclass or an attrs class with the fields `sku: str` and `count: int`, the source is about this:

        if len(plain) != 2: return with_other_fields(plain)
        part0 = plain["sku"]
        part1 = plain["count"]
        if type(part0) not in as_is_part0: part0 = readers_part0[type(part0)](part0)
        if type(part1) not in as_is_part1: part1 = readers_part1[type(part1)](part1)
        return cls(part0, part1) if cls.__init__ is init else cls(sku=part0, count=part1)
        """
        record = record_of(cls) or {}
        constants = {"cls": cls, "set_field": object.__setattr__, "with_other_fields": partial(self._with_other_fields, cls, option)}
        differs = f"len(plain) != {len(record)}"
        if self._strict and option.literal_fields:
            constants["has_other_literal"] = partial(self.has_other_literal, option=option)
            differs += " or has_other_literal(plain)"
        parts = {name: f"part{index}" for index, name in enumerate(record)}
        body = [f"if {differs}: return with_other_fields(plain)"]
        body += ["try:", *(f"    {part} = plain[{name!r}]" for name, part in parts.items()), "    is_complete = True"]
        body += ["except KeyError: is_complete = False", "if not is_complete: return with_other_fields(plain)"]
        for name, part in parts.items():
            kind = option.fields.get(name, ANY)
            constants |= {f"as_is_{part}": kind.as_is, f"readers_{part}": self._readers(kind, self._strict)}
            body.append(f"if type({part}) not in as_is_{part}: {part} = readers_{part}[type({part})]({part})")
        by_name = {parameter: parts[name] for name, parameter in record.items() if parameter}
        # The program may replace the constructor later, and that one may take its arguments only by name.
        constants["init"] = cls.__init__
        body.append(f"value = {_call(by_name, positional_parameters(cls))} if cls.__init__ is init else {_call(by_name, ())}")
        # A field without a parameter is set afterwards, even if the class is frozen.
        body += [f"set_field(value, {name!r}, {parts[name]})" for name, parameter in record.items() if parameter is None]
        return function_of("plain", [*body, "return value"], constants)

    def _with_other_fields(self, cls: Any, option: Option, plain: dict[str, Any]) -> Any:
        """Builds a record from JSON that lacks some of its fields or has more, as after a deploy."""
        if self._strict:
            raise Mismatch(plain, option)
        record = record_of(cls) or {}
        if not plain.keys() <= record.keys():
            plain = without_unknown(plain, cls, record)
        fields = {name: self._readers(option.fields.get(name, ANY), False)[type(part)](part) for name, part in plain.items()}
        value = cls(**{parameter: part for name, part in fields.items() if (parameter := record.get(name, name))})
        for name, part in fields.items():
            if record.get(name, name) is None:
                object.__setattr__(value, name, part)
        return value

    def _collection(self, cls: Any, option: Option) -> Reader:
        names = getattr(cls, "_fields", None)
        if names is not None or option.positions is not None:
            return self._positions(cls, names, option)
        kind = option.arg(0)
        readers, as_is, takes_json = self._readers(kind, self._strict), kind.as_is, kind.sole is ANYTHING

        def build(plain: list[Any]) -> Any:
            is_plain = (as_is and as_is.issuperset(map(type, plain))) or (takes_json and not has_tag(plain))
            items = plain if is_plain else [readers[type(part)](part) for part in plain]
            return items if cls is list else cls(items)

        return build

    def _positions(self, cls: Any, names: tuple[str, ...] | None, option: Option) -> Reader:
        """For a named or fixed tuple."""
        positions = [self._readers(kind, self._strict) for kind in option.positions or ()]
        further = self._readers(option.item(len(positions)), self._strict)
        length = len(names or option.args)

        def build(plain: list[Any]) -> Any:
            if self._strict and (names is not None or option.is_fixed) and len(plain) != length:
                raise Mismatch(plain, option)
            tables = positions + [further] * (len(plain) - len(positions))
            items = [readers[type(part)](part) for readers, part in zip(tables, plain)]
            return cls(items) if names is None else cls(*items)

        return build

    def _dictionary(self, cls: Any, option: Option) -> Reader:
        if option.is_typed_dict:
            return self._typed_dictionary(cls, option)
        keys, kind, strict, read_key = option.key, option.arg(1), self._strict, self._read_key
        readers, as_is, takes_json = self._readers(kind, strict), kind.as_is, kind.sole is ANYTHING
        has_text_keys = str in keys.as_is

        def build(plain: dict[str, Any]) -> Any:
            if not has_text_keys:
                entries = {read_key(name, keys, strict): readers[type(part)](part) for name, part in plain.items()}
            elif (as_is and as_is.issuperset(map(type, plain.values()))) or (takes_json and not has_tag(plain)):
                entries = plain
            else:
                entries = {name: readers[type(part)](part) for name, part in plain.items()}
            return entries if cls is dict else cls(entries)

        return build

    def _typed_dictionary(self, cls: Any, option: Option) -> Reader:
        fields = {name: self._readers(kind, self._strict) for name, kind in option.fields.items()}
        further = self._readers(ANY, self._strict)
        # With annotations that are texts, `__required_keys__` overlooks `NotRequired`.
        candidates = option.declared.__required_keys__ if self._strict else ()
        required = {name for name in candidates if "NotRequired[" not in repr(option.fields[name].hint)}

        def build(plain: dict[str, Any]) -> Any:
            if self._strict and (not required <= plain.keys() <= fields.keys() or self.has_other_literal(plain, option)):
                raise Mismatch(plain, option)
            entries = {name: fields.get(name, further)[type(part)](part) for name, part in plain.items()}
            return entries if cls is dict else cls(entries)

        return build

    def _model(self, cls: Any, library: Pydantic | Msgspec, plain: Any) -> Any:
        dropped = None if self._strict else DROPPED.get()
        if dropped is not None and isinstance(library, Pydantic):
            return library.read_stored(plain, dropped)
        value = library.read(plain)
        if self._strict and not getattr(value, "model_fields_set", set()).issuperset(getattr(cls, "model_fields", ())):
            raise Mismatch(plain, cls.__name__)  # The model has filled in a default.
        return value
