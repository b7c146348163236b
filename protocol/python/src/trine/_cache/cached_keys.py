"""Gives each call of a cached function its key, and refuses a format by which different calls would share a result."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import date
from decimal import Decimal
from enum import Enum
from inspect import Parameter
from typing import Any
from uuid import UUID

from ..tasks import name_of
from ..values import Calls, signature_of
from ..values.hints import ANY
from ..values.keys import Keys


class CallKeys:
    def __init__(self, key: str, function: Callable[..., object], calls: Calls, ignore: Sequence[str]) -> None:
        self._signature = calls.signature
        parameters = self._signature.parameters
        # The result depends on these as on any argument, although the signature does not show them.
        self._fixed = {name: value for name, value in _fixed_arguments(function).items() if name not in parameters}
        self._names = tuple(parameters)
        self._is_positional = not self._fixed and all(parameter.kind is Parameter.POSITIONAL_OR_KEYWORD for parameter in parameters.values())
        self._keys = Keys(key, dict.fromkeys(self._fixed, ANY) | calls.key_kinds, parameters)
        self._check(key, ignore)

    def _check(self, key: str, ignore: Sequence[str]) -> None:
        names = [*self._fixed, *self._names]
        if unknown := [name for name in ignore if name not in names]:
            raise ValueError(f"`ignore` names {unknown}, but the parameters are {names}")
        # `{user.id}` says what identifies a user, whereas `{args[0]}` leaves out the other arguments.
        starred = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
        variadic = {name for name, parameter in self._signature.parameters.items() if parameter.kind in starred}
        named = {field.name for field in self._keys.fields if field.is_whole_argument or field.name not in variadic}
        if left_out := [name for name in names if name not in named and name not in ignore]:
            fields = ":".join(f"{{{name}}}" for name in left_out)
            raise ValueError(
                f"the key {key!r} leaves out {left_out}, so one caller would get another's result: "
                f"add {fields} to the key, or pass ignore={[*ignore, *left_out]} if the result does not depend on that"
            )

    def fitted(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The arguments, with those of the key converted to the classes of their annotations. Raises `Misfit` if that is impossible."""
        bound = self._signature.bind(*args, **kwargs)
        self._keys.fit(bound)
        return bound.args, bound.kwargs

    def of(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        if self._is_positional and not kwargs and len(args) == len(self._names):  # `bind` takes longer than a hit
            return self._keys.of(dict(zip(self._names, args)))
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return self._keys.of(self._fixed | bound.arguments)


def _fixed_arguments(function: Callable[..., object]) -> dict[str, object]:
    """The object of a bound method, and the positional arguments of a `partial`, by the names of their parameters."""
    if isinstance(function, functools.partial):
        inner, args = function.func, function.args
    elif inspect.ismethod(function):
        inner, args = function.__func__, (function.__self__,)
    else:
        return {}
    return _fixed_arguments(inner) | signature_of(inner).bind_partial(*args).arguments


def identity_of(function: Callable[..., object]) -> str:
    """Tells a function from others with the same key, and is the same in every process."""
    parts = [name_of(function)]
    body = inspect.unwrap(function)
    if inspect.isfunction(body):
        if body.__name__ == "<lambda>":
            parts.append(f"line {body.__code__.co_firstlineno}")
        # A factory makes many functions of one name, such as one for each tenant.
        for cell in body.__closure__ or ():
            with suppress(ValueError):  # The variable has no value yet.
                parts.append(_stable_text(cell.cell_contents))
    return " ".join(filter(None, parts))


def _stable_text(value: object) -> str:
    """Empty for an object whose text may differ between processes."""
    if isinstance(value, Enum):
        return f"{name_of(type(value))}.{value.name}"
    if isinstance(value, (str, bytes, int, float, Decimal, UUID)) or type(value) is date:
        return ascii(value)
    if isinstance(value, tuple):
        return f"({','.join(map(_stable_text, value))})"
    if inspect.isclass(value) or inspect.isfunction(value):
        return name_of(value)
    return ""
