"""Resolves a type annotation into the classes that it admits, which guide `read` and `write`.

    list[int] | None        a `Kind`, with two `Option`s: `list`, whose argument is the `Kind` of `int`, and `NoneType`

A `Scope` has the names and type variables with which an annotation in quotes is evaluated.

A *tag* names the class of a value in its JSON, where the annotation does not decide it: `{"$trine": "shop:Order", "value": ...}`.

Each annotation is resolved by itself and when it is first needed. So a class may be defined further down or contain itself, and a name that
only the type checker knows counts as `Any` where it stands.
"""

from __future__ import annotations

import builtins
import collections
import functools
import inspect
import itertools
import sys
import types
import typing
from collections import abc
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, ForwardRef, TypeVar, get_args, get_origin

from .classes import BUILT_IN, COLLECTIONS, NONE, OF_JSON, base_of, by_class
from .compiled import Table

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    signature_of = functools.partial(inspect.signature, annotation_format=Format.FORWARDREF)
    _annotations_of = functools.partial(get_annotations, format=Format.FORWARDREF)
else:
    signature_of = inspect.signature
    _annotations_of = inspect.get_annotations

# These say something about their first argument. `typing_extensions` may have its own of each.
WRAPPERS = {"Annotated", "Final", "Required", "NotRequired", "ReadOnly"}


def module_of(thing: Any) -> str:
    """The module of a function or class, by the name that other processes import it with."""
    module: str = thing.__module__
    if module not in ("__main__", "__mp_main__"):
        return module
    main = sys.modules[module]
    spec = getattr(main, "__spec__", None)
    file = getattr(main, "__file__", None)
    if spec:
        return str(spec.name)
    return Path(file).stem if file else module


def name_of(cls: type) -> str:
    """The name of a class in a tag: `tuple` for a built-in one, and otherwise `shop:Order`."""
    return cls.__name__ if base_of(cls) is cls else f"{module_of(cls)}:{cls.__qualname__}"


class _Unknown(type):
    """Stands for a name that is not there, and for its attributes and subscripts."""

    def __getattr__(cls, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return cls

    def __getitem__(cls, _: object) -> Any:
        return cls


class _Names(collections.ChainMap[str, Any]):
    def __missing__(self, name: str) -> Any:
        return _Unknown(name, (), {})


def _undecorated(owner: Any) -> Any:
    """The function behind any decorators and `partial`s."""
    if inspect.isroutine(owner):
        owner = inspect.unwrap(owner)
    return _undecorated(owner.func) if isinstance(owner, functools.partial) else owner


class Scope:
    """The names and type variables of the scope where an annotation stands."""

    def __init__(self, *names: Any, variables: Mapping[Any, Kind] | None = None) -> None:
        self.names = names
        self.variables = variables or {}
        self._texts: dict[str, Kind] = {}

    @classmethod
    def of(cls, owner: Any, args: tuple[Kind, ...] = ()) -> Scope:
        """The scope of a function, or of a class or alias with these arguments."""
        owner = _undecorated(owner)
        own = {variable.__name__: variable for variable in getattr(owner, "__type_params__", ())}
        if isinstance(owner, type):
            nested_classes = {name: inner for name, inner in vars(owner).items() if isinstance(inner, type)}
            own |= nested_classes | {owner.__name__: owner}
        module = getattr(owner, "__globals__", None) or getattr(sys.modules.get(owner.__module__), "__dict__", {})
        type_variables = getattr(owner, "__parameters__", ())
        return cls(own, module, variables=dict(zip(type_variables, args)))

    def kind(self, hint: Any) -> Kind:
        """The same object for the same variable or text, so that a recursive type is a cycle and does not grow with its values."""
        if isinstance(hint, TypeVar) and hint in self.variables:
            return self.variables[hint]
        if not isinstance(hint, (str, ForwardRef)):
            return Kind(hint, self)
        return self._texts.setdefault(getattr(hint, "__forward_arg__", str(hint)), Kind(hint, self))

    def evaluate(self, hint: str | ForwardRef) -> Any:
        # A `ForwardRef` may bring its own module and names, which go before those of the scope.
        module_name = getattr(hint, "__forward_module__", None) or ""
        module = getattr(sys.modules.get(module_name), "__dict__", {})
        extra_names = getattr(hint, "__extra_names__", None) or {}
        names = _Names(extra_names, module, *self.names, vars(builtins))
        try:
            return eval(hint if isinstance(hint, str) else hint.__forward_arg__, {}, names)  # the program's own source
        except Exception:  # noqa: BLE001 - an annotation may be any text
            return Any


class Option:
    """One class that an annotation admits, with its type arguments. `object` admits all."""

    def __init__(self, cls: Any, args: tuple[Kind, ...] = (), literals: tuple[Any, ...] = (), is_fixed: bool = False) -> None:
        self.declared = cls
        self.args = args
        self.literals = literals
        self.is_typed_dict = issubclass(cls, dict) and hasattr(cls, "__total__")
        self.is_fixed = is_fixed
        """Whether it is a tuple with one argument for each position."""
        self.cls: type = dict if self.is_typed_dict or cls is collections.defaultdict else cls
        is_built_in = base_of(self.cls) is self.cls
        self.is_own = not is_built_in and self.cls.__module__ not in ("builtins", "collections.abc", "numbers")
        """Whether it is a class of the program or a library, which arrives as itself or as the subclass that was sent."""
        self.made: type = self.cls
        """The class that JSON without a tag is read as."""
        self.readers: dict[tuple[type, bool], Table[Callable[[Any], Any]]] = {}
        """What `read` has compiled for it, by the class to make and by whether it is strict."""
        if self.cls.__module__ == "collections.abc":
            self.made = next((made for made in (list, set, dict) if issubclass(made, cls)), object)

    @functools.cached_property
    def fields(self) -> Mapping[str, Kind]:
        return fields_of(self.declared, self.args)

    @functools.cached_property
    def literal_fields(self) -> Mapping[str, Kind]:
        return {name: kind for name, kind in self.fields.items() if kind.sole and kind.sole.literals}

    def arg(self, index: int) -> Kind:
        return self.args[index] if index < len(self.args) else ANY

    @functools.cached_property
    def positions(self) -> tuple[Kind, ...] | None:
        """The kinds of the items of a named or fixed tuple. None for a collection whose items are all alike."""
        if names := getattr(self.cls, "_fields", None):
            return tuple(self.fields.get(name, ANY) for name in names)
        return self.args if self.is_fixed else None

    def item(self, index: int) -> Kind:
        """The kind of an item of a collection."""
        if self.positions is None:
            return self.arg(0)
        return self.positions[index] if index < len(self.positions) else ANY

    def entry(self, key: object) -> Kind:
        """The kind of a value of a dictionary."""
        return self.fields.get(str(key), ANY) if self.is_typed_dict else self.arg(1)

    @property
    def key(self) -> Kind:
        return ANY if self.is_typed_dict else self.arg(0)

    def of(self, cls: type) -> Option:
        """The option for a value of this class or a subclass."""
        return self if cls is self.cls or not self.is_own else _option_of_subclass(cls)

    def label(self, depth: int = 3) -> str:
        """A text such as `dict[str,NoneType|int]`, for errors and tags. `depth` ends a recursive type."""
        name: str = self.declared.__name__
        if not depth or not self.args:
            return name
        arguments = ["|".join(sorted(option.label(depth - 1) for option in kind.options)) for kind in self.args]
        return f"{name}[{','.join(arguments)}]"

    def __str__(self) -> str:
        return self.label()


_option_of_subclass = by_class(Option)


class Kind:
    """An annotation."""

    def __init__(self, hint: Any, scope: Scope | None = None) -> None:
        self.hint, self._scope = hint, scope or Scope()
        self.writers: dict[int, Table[Callable[[Any], str]]] = {}
        """What `write` has compiled for it, by depth."""
        self.readers: dict[bool, Table[Callable[[Any], Any]]] = {}
        """What `read` has compiled for it, by whether it is strict."""

    @functools.cached_property
    def options(self) -> tuple[Option, ...]:
        try:
            return tuple(_options_of(self.hint, self._scope))
        except (NameError, RecursionError):  # an alias of a name that is not there, or of itself
            return (ANYTHING,)

    @functools.cached_property
    def sole(self) -> Option | None:
        """The only option beside None."""
        options = [option for option in self.options if option.cls is not NONE] or self.options
        return options[0] if len(options) == 1 else None

    @functools.cached_property
    def as_is(self) -> frozenset[type]:
        """The scalars of JSON that stand for themselves."""
        return frozenset(cls for cls in OF_JSON for option in self.options if issubclass(cls, option.cls) and not option.literals)

    def admitting(self, cls: type) -> list[Option]:
        """The options that a class fits, the nearest first."""
        return self._admitting[cls]

    @functools.cached_property
    def _admitting(self) -> Table[list[Option]]:
        return Table(self._find_admitting)

    def _find_admitting(self, cls: type) -> list[Option]:
        fitting = [option for option in self.options if issubclass(cls, option.cls)]
        # `object` and abstract base classes come last.
        bases = cls.__mro__[:-1]
        return sorted(fitting, key=lambda option: bases.index(option.cls) if option.cls in bases else len(bases))

    def nearest(self, cls: type) -> Option:
        """The option for a class that fits none. A tuple in place of a list still has the items of that list."""
        if issubclass(cls, COLLECTIONS) and self.sole and self.sole.made in COLLECTIONS:
            return self.sole
        return ANYTHING

    def named(self, name: str) -> type:
        """The class with the name in a tag. A message can name only what the annotation admits, and nothing is imported for it."""
        if name in BUILT_IN:
            return BUILT_IN[name]
        classes = [option.cls for option in self.options if option.is_own]
        while classes:
            # A decorator may have replaced a class with a newer one of the same name.
            for cls in reversed(classes):
                if name in (name_of(cls), cls.__qualname__):
                    return cls
            classes = list(itertools.chain.from_iterable(map(type.__subclasses__, classes)))
        raise TypeError(f"{name!r:.100} is no class that {self} admits, or this process has not imported it")

    def shape(self) -> Iterator[str]:
        """The classes and fields within, as words that are the same in each process of one program."""
        kinds, seen = [self], {id(self)}
        for kind in kinds:
            for option in kind.options:
                fields = option.fields if option.is_own or option.is_typed_dict else {}
                yield f"{option.label(1)}{option.literals}{list(fields)}"
                for inner in (*option.args, *fields.values()):
                    if id(inner) not in seen and len(kinds) < 1000:
                        seen.add(id(inner))
                        kinds.append(inner)

    def __str__(self) -> str:
        return " | ".join(option.label() for option in self.options)


ANYTHING = Option(object)
ANY = Kind(Any)


def _options_of(hint: Any, scope: Scope) -> Iterator[Option]:
    """Flattens an annotation. A text, type variable, union, wrapper or `NewType` stands for its `inner` annotations."""
    origin = get_origin(hint) or hint
    args = get_args(hint)
    # Forms such as `Literal` are recognised by name, because `typing` and `typing_extensions` may each have their own.
    special = getattr(origin, "_name", None) or getattr(origin, "__name__", "")
    if not getattr(origin, "__module__", "").startswith("typing"):
        special = ""
    inner: tuple[Any, ...]
    if isinstance(hint, (str, ForwardRef)):
        inner = (scope.evaluate(hint),)
    elif isinstance(hint, TypeVar):
        if hint in scope.variables:
            inner = (hint,)  # `scope.kind` below replaces the variable with its argument.
        else:
            inner = hint.__constraints__ or (hint.__bound__ or Any,)
    elif origin in (typing.Union, types.UnionType):
        inner = args
    elif special in WRAPPERS and args:
        inner = args[:1]
    elif hasattr(hint, "__supertype__"):  # a `NewType`
        inner = (hint.__supertype__,)
    elif type(origin).__name__ == "TypeAliasType":
        yield from _value_of(origin, tuple(map(scope.kind, args))).options
        return
    elif special == "Literal":
        for cls in dict.fromkeys(map(type, args)):
            yield Option(cls, literals=tuple(arg for arg in args if type(arg) is cls))
        return
    else:
        yield _option_of(NONE if hint is None else origin, args, scope)
        return
    for part in inner:
        yield from scope.kind(part).options


def _option_of(cls: Any, args: tuple[Any, ...], scope: Scope) -> Option:
    is_class = isinstance(cls, type) and not isinstance(cls, _Unknown) and not getattr(cls, "_is_protocol", False)
    if not is_class or cls in (Any, object, abc.Hashable, inspect.Parameter.empty):
        return ANYTHING
    kinds = tuple(scope.kind(arg) for arg in args if arg is not ...)
    return Option(cls, kinds, is_fixed=cls is tuple and bool(args) and ... not in args)


@functools.lru_cache(maxsize=1024)
def _value_of(alias: Any, args: tuple[Kind, ...]) -> Kind:
    return Scope.of(alias, args).kind(alias.__value__)


def _find_fields(cls: Any, args: tuple[Kind, ...]) -> dict[str, Kind]:
    """The annotated fields of a class with these type arguments, including the inherited ones."""
    scope = Scope.of(cls, args)
    # `__orig_bases__` keeps the type arguments, as in `Box[int]`. The first base has precedence, so it is merged last.
    bases = vars(cls).get("__orig_bases__", cls.__bases__)
    inherited = dict[str, Kind]()
    for base in reversed(bases):
        option = scope.kind(base).options[0]
        if option.is_own or option.is_typed_dict:
            inherited |= option.fields
    # With attrs, a field may have a type without an annotation.
    attrs_hints = {field.name: field.type for field in vars(cls).get("__attrs_attrs__", ()) if field.type and not field.inherited}
    hints = attrs_hints | _annotations_of(cls)
    own = {name: scope.kind(hint) for name, hint in hints.items() if not name.startswith("__")}
    # A TypedDict repeats the annotations of its bases, without their scope. So there the inherited ones win.
    is_typed_dict = hasattr(cls, "__total__")
    return own | inherited if is_typed_dict else inherited | own


fields_of: Callable[[Any, tuple[Kind, ...]], dict[str, Kind]] = functools.lru_cache(maxsize=1024)(_find_fields)
