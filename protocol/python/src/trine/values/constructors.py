"""Finds the classes whose constructor only stores its arguments, so that an object made from the fields of another is the same.

Whatever is not recognized counts as a constructor that may do anything. That costs time, but never lets a changed value pass.

A class is examined once. If the program replaces one of its methods later, a writer still trusts it.
"""

from __future__ import annotations

import enum
import inspect
from types import MemberDescriptorType
from typing import Any

from .classes import base_of, by_class, record_of

_HOOKS = ("__post_init__", "__attrs_pre_init__", "__attrs_post_init__")


@by_class
def only_stores(cls: Any) -> bool:
    """Whether it is a dataclass, an attrs class or a named tuple, and no code of the program runs to make one or to get its fields."""
    if type(cls).__call__ is not type.__call__ or issubclass(cls, enum.Enum):
        return False
    if (record := record_of(cls)) is None:
        return _is_plain_named_tuple(cls)
    if base_of(cls) is not None or cls.__new__ is not object.__new__ or cls.__getattribute__ is not object.__getattribute__:
        return False
    if not _has_generated_init(cls) or any(hasattr(cls, hook) for hook in _HOOKS):
        return False
    # An `InitVar` is a parameter, but no field.
    code = cls.__init__.__code__
    parameters = code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]
    return set(parameters) == set(filter(None, record.values())) and not any(_is_intercepted(cls, name) for name in record)


def positional_parameters(cls: Any) -> tuple[str, ...]:
    """The parameters of a record's present `__init__` that are safe to pass by position, which is faster."""
    if not (only_stores(cls) and _has_generated_init(cls)):
        return ()
    code = cls.__init__.__code__
    parameters: tuple[str, ...] = code.co_varnames[1 : code.co_argcount]
    return parameters


def _has_generated_init(cls: Any) -> bool:
    """Whether the `__init__` is the one that a decorator has written for these fields, and sets them as they are."""
    owner = next((base for base in cls.__mro__ if "__dataclass_fields__" in vars(base) or "__attrs_attrs__" in vars(base)), None)
    code = getattr(cls.__init__, "__code__", None)
    if owner is None or code is None or cls.__init__ is not vars(owner).get("__init__"):
        return False
    is_set_as_usual = cls.__setattr__ is object.__setattr__
    if hasattr(cls, "__attrs_attrs__"):
        has_callbacks = any(field.validator or field.converter for field in cls.__attrs_attrs__)
        is_frozen = cls.__setattr__.__name__ == "_frozen_setattrs" and cls.__setattr__ is owner.__setattr__
        return code.co_filename.startswith("<attrs generated") and not has_callbacks and (is_set_as_usual or is_frozen)
    # `dataclass` keeps an `__init__` of the program. Its own is compiled from a string, within a function that Python 3.10 does not name.
    is_nested = bool(code.co_flags & inspect.CO_NESTED) and getattr(code, "co_qualname", "__create_fn__").startswith("__create_fn__")
    return code.co_filename == "<string>" and is_nested and (is_set_as_usual or cls.__dataclass_params__.frozen)


def _is_intercepted(cls: type, name: str) -> bool:
    """Whether a field is a property or a similar descriptor, and not merely a slot."""
    found = next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), None)
    return inspect.isdatadescriptor(found) and type(found) is not MemberDescriptorType


def _is_plain_named_tuple(cls: Any) -> bool:
    module = getattr(cls.__new__, "__globals__", {}).get("__name__", "")
    is_generated = module.startswith("namedtuple_") and "_fields" in vars(cls) and "__new__" in vars(cls)
    return is_generated and cls.__init__ is tuple.__init__ and cls.__iter__ is tuple.__iter__ and cls.__len__ is tuple.__len__
