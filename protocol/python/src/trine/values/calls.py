"""Converts the arguments of a function to JSON and back, each by the annotation of its parameter (a `Kind`).

The sender of a task calls `Calls.write`. Its worker calls `read`, and then `bind` to arrange the values for the function.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from inspect import Parameter
from types import GenericAlias
from typing import Any, NamedTuple

from .hints import ANY, Kind, Scope, signature_of
from .read import read
from .text import quote
from .unknown import UnknownField, UnknownMember, ignoring_unknown, refused_field, refused_member
from .write import write_text

# A function with `**kwargs` can be called in any number of ways, and only so many are remembered.
_LAYOUTS_MAX = 256


class Arguments(NamedTuple):
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class _Layout(NamedTuple):
    """The keywords of a call, by how `Signature.bind` passes their values on, and the `_at_position` of its other arguments."""

    by_position: tuple[str, ...]
    by_name: tuple[str, ...]
    kinds: list[Kind]
    descriptions: list[str]


class Calls:
    """The annotations of a function. `signature` has the parameters that a caller gives."""

    def __init__(self, function: Callable[..., object], signature: inspect.Signature | None = None) -> None:
        self.signature = signature or signature_of(function)
        self._scope = Scope.of(function)
        parameters = self.signature.parameters.values()
        self.kinds = {parameter.name: self._scope.kind(parameter.annotation) for parameter in parameters}
        positional = [parameter for parameter in parameters if parameter.kind <= Parameter.POSITIONAL_OR_KEYWORD]
        self._positional = [(self.kinds[parameter.name], f"the argument `{parameter.name}`") for parameter in positional]
        by_name = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        self._named = {parameter.name: self.kinds[parameter.name] for parameter in parameters if parameter.kind in by_name}
        starred = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
        self._variadic = {parameter.kind: self.kinds[parameter.name] for parameter in parameters if parameter.kind in starred}
        self.positional_max = sys.maxsize if Parameter.VAR_POSITIONAL in self._variadic else len(positional)
        # By the number of arguments and the keywords of a call, because `Signature.bind` takes longer than all the rest.
        self._layouts: dict[tuple[object, ...], _Layout] = {}

    @functools.cached_property
    def result(self) -> Kind:
        """The kind of the result, once that is awaited."""
        kind = self._scope.kind(self.signature.return_annotation)
        return kind.sole.args[-1] if kind.sole and kind.sole.cls in (Awaitable, Coroutine) and kind.sole.args else kind

    @property
    def key_kinds(self) -> dict[str, Kind]:
        """The kinds of the values that `Signature.bind` gives, which are a tuple for `*args` and a dictionary for `**kwargs`."""
        kinds = dict(self.kinds)
        for name, parameter in self.signature.parameters.items():
            if parameter.kind is Parameter.VAR_POSITIONAL:
                kinds[name] = self._scope.kind(GenericAlias(tuple, (parameter.annotation, ...)))
            elif parameter.kind is Parameter.VAR_KEYWORD:
                kinds[name] = self._scope.kind(GenericAlias(dict, (str, parameter.annotation)))
        return kinds

    def write(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[str, str]:
        """A JSON array and a JSON object. Raises `TypeError` for a wrong call, so that it fails here and not in a worker."""
        layout = self._layout(args, kwargs)
        items = ",".join(map(write_text, args, layout.kinds, layout.descriptions))
        if not kwargs:
            return f"[{items}]", "{}"
        entries = [
            f"{quote(name)}:" + write_text(value, self._kind_of_keyword(name), f"the argument `{name}`") for name, value in kwargs.items()
        ]
        return f"[{items}]", f"{{{','.join(entries)}}}"

    def read(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Raises `TypeError` or `ValueError` for JSON that is no value of its parameter."""
        try:
            return (
                [read(plain, self._at_position(index)[0]) for index, plain in enumerate(args)],
                {name: read(plain, self._kind_of_keyword(name)) for name, plain in kwargs.items()},
            )
        except (AttributeError, LookupError, ArithmeticError, RecursionError) as error:
            raise ValueError(f"an argument does not fit its annotation: {error!r}") from error
        except Exception as error:
            if (name := refused_field(error)) is not None:
                raise UnknownField(name, can_be_ignored=False) from error
            if (member := refused_member(error)) is not None:
                raise UnknownMember(str(error), member) from error
            raise

    def read_known(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """`read`, without the keywords that the function does not take and the fields that a record lacks."""
        unknown = set(self.unknown_keywords(kwargs))
        with ignoring_unknown(True):
            return self.read(args, {name: plain for name, plain in kwargs.items() if name not in unknown})

    def unknown_keywords(self, kwargs: Mapping[str, Any]) -> list[str]:
        if Parameter.VAR_KEYWORD in self._variadic:
            return []
        return [name for name in kwargs if name not in self._named]

    def bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
        """The arguments as `Signature.bind` arranges them, which a decorator may rely on. Raises `TypeError` for a wrong call."""
        layout = self._layout(args, kwargs)
        if not kwargs:
            return Arguments(tuple(args), {})
        moved = [kwargs[name] for name in layout.by_position]
        return Arguments((*args, *moved), {name: kwargs[name] for name in layout.by_name})

    def _layout(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> _Layout:
        """Raises `TypeError` for a wrong call."""
        call = (len(args), *kwargs)
        layout = self._layouts.get(call)
        if layout is None:
            # Each keyword stands in for its value, to show where that goes.
            bound = self.signature.bind(*args, **{name: name for name in kwargs})
            positions = [self._at_position(index) for index in range(len(args))]
            layout = _Layout(bound.args[len(args) :], tuple(bound.kwargs), [kind for kind, _ in positions], [what for _, what in positions])
            if len(self._layouts) < _LAYOUTS_MAX:
                self._layouts[call] = layout
        return layout

    def _at_position(self, index: int) -> tuple[Kind, str]:
        """The kind of a positional argument, and how an error names it."""
        if index < len(self._positional):
            return self._positional[index]
        return self._variadic.get(Parameter.VAR_POSITIONAL, ANY), f"argument {index + 1}"

    def _kind_of_keyword(self, name: str) -> Kind:
        return self._named.get(name) or self._variadic.get(Parameter.VAR_KEYWORD, ANY)
