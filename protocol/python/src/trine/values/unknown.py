"""The fields and enum members in JSON that a class lacks, as when a newer program has sent the value.

By default they raise `UnknownField` or `UnknownMember`, and the worker leaves the job to a newer worker. Two context managers relax that
for fields: `ignoring_unknown` for a task with `ignore_unknown_fields`, and `dropping_unknown` for stored results, which nobody can send
again. pydantic and msgspec raise errors of their own, which the `refused_` functions recognize.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from inspect import Parameter
from typing import Any

from .classes import by_class
from .hints import signature_of

_IS_IGNORING: ContextVar[bool] = ContextVar("trine_ignores_unknown_fields", default=False)
# The fields that were left out so far. None unless a stored value is being read.
DROPPED: ContextVar[list[str] | None] = ContextVar("trine_dropped_fields", default=None)


class UnknownField(TypeError):
    def __init__(self, name: str, *, can_be_ignored: bool = True) -> None:
        super().__init__(name)
        self.name = name
        self.can_be_ignored = can_be_ignored

    def __str__(self) -> str:
        return f"unknown field {self.name!r:.100}"


class UnknownMember(ValueError):
    """A value that an enum lacks, although it has the type of the others."""

    def __init__(self, message: str, value: str = "") -> None:
        super().__init__(message)
        self.value = value


@contextmanager
def ignoring_unknown(is_ignoring: bool) -> Iterator[None]:
    before = _IS_IGNORING.set(is_ignoring)
    dropped_before = DROPPED.set(None)
    try:
        yield
    finally:
        DROPPED.reset(dropped_before)
        _IS_IGNORING.reset(before)


@contextmanager
def dropping_unknown() -> Iterator[list[str]]:
    """Ignores unknown fields, also in the members of a union, and lists them."""
    dropped: list[str] = []
    before = DROPPED.set(dropped)
    try:
        yield dropped
    finally:
        DROPPED.reset(before)


@by_class
def _keywords_of(cls: type) -> frozenset[str] | None:
    """What a constructor takes, which may be more than the fields. None if it takes any keyword."""
    parameters = signature_of(cls).parameters
    takes_any = any(parameter.kind is Parameter.VAR_KEYWORD for parameter in parameters.values())
    return None if takes_any else frozenset(parameters)


def without_unknown(plain: dict[str, Any], cls: type, fields: Collection[str]) -> dict[str, Any]:
    """The JSON of a dataclass or an attrs class. Raises `UnknownField` unless such fields are being ignored."""
    keywords = _keywords_of(cls)
    if keywords is None:
        return plain
    known = {}
    for name, part in plain.items():
        if name in fields or name in keywords:
            known[name] = part
        elif (dropped := DROPPED.get()) is not None:
            dropped.append(name)
        elif not _IS_IGNORING.get():
            raise UnknownField(name)
    return known


def refused_field(error: Any) -> str | None:
    """The field for which a model of pydantic or msgspec has raised the error, if it forbids unknown ones."""
    library = type(error).__module__.partition(".")[0]
    if library == "pydantic_core" and hasattr(error, "errors"):
        extra = [found["loc"] for found in error.errors() if found["type"] == "extra_forbidden"]
        return str(extra[0][-1]) if extra else None
    if library == "msgspec" and (found := re.match("Object contains unknown field `(.*?)`", str(error))):
        return found[1]
    return None


def member_of(cls: type[enum.Enum], value: object) -> enum.Enum:
    try:
        return cls(value)
    except ValueError as error:
        if any(type(member.value) is type(value) for member in cls):
            raise UnknownMember(str(error), str(value)) from error
        raise


def refused_member(error: Any) -> str | None:
    """The value for which a model of pydantic or msgspec has raised the error, if an enum, a `Literal` or a tagged union lacks it."""
    library = type(error).__module__.partition(".")[0]
    if library == "pydantic_core" and hasattr(error, "errors"):
        # A value that is wrong for its own class in a union also misses the literals of the other classes.
        members = [_member_in(found) for found in error.errors()]
        return members[0] if members and None not in members else None
    if library == "msgspec" and (found := re.fullmatch("Invalid (?:enum )?value '?(.*?)'?(?: - at `.*`)?", str(error))):
        return found[1]
    return None


def _member_in(pydantic_error: dict[str, Any]) -> str | None:
    match pydantic_error:
        case {"type": "union_tag_invalid", "ctx": {"tag": str(tag)}}:
            return tag
        case {"type": "enum" | "literal_error", "input": value, "ctx": {"expected": str(members)}}:
            # pydantic shows the members only as text, such as "'red' or 'blue'".
            member_type = str if "'" in members else int
            return str(value) if type(value) is member_type else None
    return None
