"""Fills a format such as `"user:{id}"` with the arguments of a call, for `@t.cached` and for a task's `unique`. Different arguments must
give different keys, or one caller would get another's result.

An argument stands in the key as `str.format` writes it, if that text can mean nothing else. Otherwise it is quoted with its class:

    doc:{tenant}:{name}     ("a", "b")      doc:a:b
                            ("a:b", "c")    doc:%(str=a%3Ab):c       the text has a colon, or the character that ends the field
    user:{id}               1               user:1
                            "1"             user:%(str=1)            the annotation admits another class with the same text

Only the key's format and the annotations decide that, so all processes agree.

An object whose text does not show all its fields is written as `%(Class#digest)`, with a hash of the fields. One whose value
cannot be read from its fields is refused, because its text may be abbreviated. These keys are stored and shared between releases, so their
form must not change.
"""

from __future__ import annotations

import enum
import functools
import hashlib
import re
import threading
from collections import deque
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from inspect import BoundArguments, Parameter, isbuiltin
from string import Formatter
from types import SimpleNamespace
from typing import Any, Generic
from urllib.parse import quote
from uuid import UUID

from .. import wire
from .classes import BARE, NONE, base_of, by_class, state_of
from .hints import ANY, ANYTHING, Kind, name_of
from .key_arguments import Misfit, fitted

_FORMATTER = Formatter()
QUOTE = "%("
# A value that is nested deeper probably contains itself.
DEPTH_MAX = 32
# The texts of each class. A text belongs to the first class that has it, among those of the annotation.
TEXTS: dict[type, str] = {
    NONE: "None",
    bool: "True|False",
    int: r"0|-?[1-9]\d*",
    float: r"-?(\d+\.\d+|[\d.]+e[-+]\d+|inf|nan)",
    Decimal: r"-?((0|[1-9]\d*)(\.\d+)?(E[-+]\d+)?|Infinity|s?NaN\d*)",
    UUID: r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    date: r"\d{4}-\d\d-\d\d",
    datetime: r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[-+:.\d]*",
    time: r"\d\d:\d\d:\d\d[-+:.\d]*",
    timedelta: r"(-?\d+ days?, )?\d+:\d\d:\d\d[.\d]*",
    bytes: r"""b['"].*['"]""",
    str: ".*",
}
# A separator that the text of each class may contain. Its form shows where it ends, so it needs no quoting even if that separator follows
# its field.
OWN_CHARACTERS: dict[type, str] = {int: "-", UUID: "-", date: "-", datetime: ":", time: ":"}
# The other classes whose text is known to be all of their value. They are listed by package and name, so that none has to be imported.
KNOWN_BY_TEXT = {
    "builtins": {"bytearray", "complex", "range"},
    "datetime": {"timezone"},
    "fractions": {"Fraction"},
    "ipaddress": {"_IPAddressBase"},
    "logging": {"Logger"},
    "numpy": {"bool", "bool_", "datetime64", "number"},
    "pathlib": {"PurePath"},
    "pydantic_core": {"MultiHostUrl", "Url"},
    "zoneinfo": {"ZoneInfo"},
}
LOCKS = (type(threading.Lock()), type(threading.RLock()))
# The bits of `type.__flags__` that only a class written in C has: it is immutable, or Python cannot make its instances.
NATIVE_FLAGS = 1 << 8 | 1 << 7


class Field:
    """One `{field}` of a key. `end` is the character after it: empty before another field, and None at the end of the key."""

    def __init__(self, path: str, conversion: str | None, spec: str, end: str | None, kinds: Mapping[str, Kind], is_whole_key: bool) -> None:
        # It fits whatever the annotation says. `Keys` sets that of a parameter, and a field of an argument may always be None.
        self.default: object = None
        self._path = path
        self._conversion = conversion
        self._spec = spec
        self._is_whole_key = is_whole_key
        # `user.tags[0]` is the parameter `user`, with the steps `.tags` and `[0]`.
        self.name, *steps = re.split(r"(?=[.\[])", path)
        self._kind = kinds.get(self.name, ANY)
        self._steps = steps
        self.is_whole_argument = not steps
        self.form = (conversion, spec)
        self._end = end
        # For each class that may stand unquoted, the texts that belong to other classes. Filled at first use, when the annotations can be
        # resolved.
        self._rivals: dict[type, re.Pattern[str] | None] = {}
        self._self_delimiting: type | None = None
        # The classes of `TEXTS` that the annotation admits. Their values need no check.
        self._plain: frozenset[type] = frozenset()

    def _resolve(self) -> None:
        """Finds the classes that may stand unquoted, each with the texts that belong to others."""
        kind = self._kind
        for step in self._steps:
            option = kind.sole or ANYTHING
            kind = option.entry(step[1:-1]) if option.made is dict else option.fields.get(step[1:], ANY)
        self._field_kind = kind
        self._admits = by_class(kind.admitting)
        classes = [cls for cls in TEXTS if kind.admitting(cls) or (cls is int and kind.admitting(float))]
        self._plain = frozenset(classes)
        if str not in classes and NONE not in classes:
            classes.insert(0, NONE)
        rivals = {cls: classes[:index] for index, cls in enumerate(classes)}
        if sole := kind.sole:
            rivals.setdefault(sole.made, classes)
            if self._end and self._end in OWN_CHARACTERS.get(sole.cls, ""):
                self._self_delimiting = sole.cls
        self._rivals = {cls: _texts_of(others) for cls, others in rivals.items()}

    def text(self, arguments: Mapping[str, Any]) -> str:
        """What stands for this field in the key: the plain text, the quoted one, or a digest. Raises `Misfit`."""
        if not self._rivals:
            self._resolve()
        value = _FORMATTER.get_field(self._path, (), arguments)[0] if self._steps else arguments[self.name]
        cls, show = value.__class__, format  # a lazy object has the `__class__` of what it stands for
        if cls not in self._plain:
            if self.fitted(value) is not value:
                raise Misfit(f"{{{self._path}}} has no key: its annotation asks for {self._field_kind}, so convert it")
            if cls not in TEXTS and (base := base_of(cls)) in TEXTS and not self._tells_apart(cls):
                # A subclass of a built-in class counts as the plain value.
                cls = base
                if base in BARE:
                    value = BARE[base](value)
                else:
                    show = base.__str__
            # With a format, the program has said which part of the value counts.
            if cls not in TEXTS and not self._spec and (whole := _description_if_text_hides(value, self._conversion)):
                return f"{QUOTE}{quote(name_of(cls))}#{_digest(whole)})"
        if self._spec or self._conversion:
            text = format(_FORMATTER.convert_field(value, self._conversion), _FORMATTER.vformat(self._spec, (), arguments))
        else:
            text = show(value)
        if cls in self._rivals and self._is_unambiguous(value, cls, text):
            return text
        return f"{QUOTE}{quote(name_of(cls))}={quote(text, safe='{}@', errors='surrogatepass')})"

    def fitted(self, value: object) -> object:
        """The value of this field, as the class that its annotation asks for. A default counts as it is, as in `page: int = None`."""
        if not self._rivals:
            self._resolve()
        if value is self.default:
            return value
        try:
            return fitted(value, self._field_kind)
        except Misfit as error:
            raise Misfit(f"{{{self._path}}} has no key: {error}") from None
        except RecursionError:
            raise TypeError(f"{{{self._path}}} contains itself: name a field in the key, as in {{user.id}}") from None

    def _tells_apart(self, cls: type) -> bool:
        """Whether the function tells a subclass of a built-in class from the plain value that equals it."""
        return any(option.is_own or (option.cls is object and issubclass(cls, enum.Enum)) for option in self._admits(cls))

    def _is_unambiguous(self, value: object, cls: type, text: str) -> bool:
        if (rivals := self._rivals[cls]) and rivals.fullmatch(format(value) if self._spec else text):
            return False
        if self._end is not None and self._end in text and cls is not self._self_delimiting:
            return False
        if self._is_whole_key:
            if not text:
                return False
        elif isinstance(value, str) and ":" in text:  # It could lead into the keys of another function.
            return False
        has_surrogate = not text.isascii() and re.search("[\ud800-\udfff]", text)
        return QUOTE not in text and not has_surrogate


class Keys:
    """The keys of a function."""

    def __init__(self, key: str, kinds: Mapping[str, Kind], parameters: Mapping[str, Parameter], bytes_max: int = wire.KEY_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        # Each field, with the literal text before it.
        self._parts: list[tuple[str, Field]] = []
        self._trailing_text = ""
        parsed = list(_FORMATTER.parse(key))
        for index, (literal, path, spec, conversion) in enumerate(parsed):
            self._trailing_text += literal
            if path is not None:
                end = None
                if index + 1 < len(parsed):
                    next_literal, *_ = parsed[index + 1]
                    end = next_literal[:1]
                field = Field(path, conversion, spec or "", end, kinds, is_whole_key=len(parsed) == 1 and not literal)
                if field.name not in kinds:
                    raise ValueError(f"the key {key!r} names {{{path}}}, but the parameters are {list(kinds)}; write a tag as {{{{tag}}}}")
                if field.is_whole_argument and field.name in parameters:
                    field.default = parameters[field.name].default
                self._parts.append((self._trailing_text, field))
                self._trailing_text = ""

    @property
    def fields(self) -> list[Field]:
        return [field for _, field in self._parts]

    @functools.cached_property
    def pattern(self) -> tuple[object, ...]:
        """The format without the names of its fields. Formats with the same pattern give the same keys."""
        return (*((literal, field.form) for literal, field in self._parts), self._trailing_text)

    def fit(self, bound: BoundArguments) -> None:
        """Converts the arguments that stand in the key to the classes of their annotations. Raises `Misfit` for one without such a form."""
        for field in self.fields:
            if field.is_whole_argument and field.name in bound.arguments:
                bound.arguments[field.name] = field.fitted(bound.arguments[field.name])

    def of(self, arguments: Mapping[str, Any]) -> str:
        """Raises `Misfit` for arguments that need `fit` first."""
        key = "".join([literal + field.text(arguments) for literal, field in self._parts]) + self._trailing_text
        # A character has at most four bytes, so a short key need not be encoded.
        if 4 * len(key) <= self._bytes_max or len(key.encode()) <= self._bytes_max:
            return key
        # Its start stays, for tags, permissions and `delete_prefix`.
        end = f"{QUOTE}#{_digest(key)})"
        return key.encode()[: self._bytes_max - len(end)].decode(errors="ignore") + end


def _texts_of(classes: list[type]) -> re.Pattern[str] | None:
    return re.compile("|".join(TEXTS[cls] for cls in classes), re.DOTALL) if classes else None


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:32]


def _description_if_text_hides(value: Any, conversion: str | None) -> str | None:
    """All of a value, if its text leaves something out or differs between processes."""
    value = _unwrapped(value)
    if type(value) in (list, tuple) and TEXTS.keys() >= set(map(type, value)):
        return None
    if isinstance(value, enum.Enum):
        return None if format(value) in (f"{type(value).__name__}.{value.name}", str(value.value)) else _describe(value)
    whole, text = _describe(value), format(value)
    if whole == text and not conversion:
        return None
    parts = list(_attributes(value).values())
    if parts and conversion:
        text = _FORMATTER.convert_field(value, conversion)
    is_only_field = len(parts) == 1 and type(parts[0]) in TEXTS and text == str(parts[0]) and base_of(type(value)) is None
    has_only_text = not parts and whole == f"{value.__class__.__qualname__}({text!r})"
    return None if whole == text or is_only_field or has_only_text else whole


def _unwrapped(value: Any) -> Any:
    """What a lazy object of Django, such as `request.user`, stands for."""
    return value if value.__class__ is type(value) else getattr(value, "_wrapped", value)


@by_class
def _is_known_by_text(cls: type) -> bool:
    return any(base.__name__ in KNOWN_BY_TEXT.get(base.__module__.partition(".")[0], ()) for base in cls.__mro__)


@by_class
def _has_hidden_state(cls: type) -> bool:
    """Whether a class extends one that is written in C, such as an array of numpy. Its fields then show only a part of its value."""
    native = (base for base in cls.__mro__ if base.__flags__ & NATIVE_FLAGS or isbuiltin(vars(base).get("__new__")))
    return any(base not in (object, Generic, SimpleNamespace) for base in native)


@by_class
def _slots_of(cls: type) -> list[str]:
    members = (member for base in cls.__mro__ for member in vars(base).items())
    return [name for name, member in members if type(member).__name__ == "member_descriptor" and name != "__dict__"]


def _attributes(value: Any) -> dict[str, Any]:
    """The fields that make an object what it is."""
    cls = value.__class__
    if (state := state_of(value)) is not None:
        return state
    if _is_known_by_text(cls):
        return {}
    if hasattr(value, "_meta") and getattr(value, "pk", None) is not None:  # a row of Django
        return {"pk": value.pk}
    if identity := getattr(getattr(value, "_sa_instance_state", None), "identity", None):  # a row of SQLAlchemy
        return {"identity": identity}
    return {name: getattr(value, name) for name in _slots_of(cls) if hasattr(value, name)} | getattr(value, "__dict__", {})


def _describe(value: Any, depth: int = 0) -> str:
    """Like `repr`, but with every field, and the same in every process. Raises `TypeError` for a value that has no such text."""
    cls = value.__class__
    if cls in TEXTS:
        return repr(value)
    value = _unwrapped(value)
    if isinstance(value, type):
        return name_of(value)
    if isinstance(value, enum.Enum):
        return f"{name_of(cls)}({_describe(value.value, depth + 1)})"
    if depth < DEPTH_MAX:
        if isinstance(value, (dict, set, frozenset, list, tuple, deque)):
            return _describe_collection(value, depth)
        if description := _describe_object(value, depth):
            return description
    raise TypeError(
        f"a {cls.__name__} has no text that tells it from others: name a field in the key, as in {{user.id}}, "
        "or pass plain values in its place, such as a list of ids"
    )


def _describe_collection(value: Any, depth: int) -> str:
    cls = value.__class__
    if isinstance(value, dict):
        # The own `items` of a multi-valued dictionary has only the last value of each key.
        parts = [f"{_describe(key, depth + 1)}: {_describe(part, depth + 1)}" for key, part in dict.items(value)]
    else:
        parts = [_describe(part, depth + 1) for part in value]
    if cls in (dict, set, frozenset):
        parts.sort()
    text = ", ".join(parts)
    # Where the order is certain, this equals `repr`, so that the value needs no digest.
    if cls is list:
        return f"[{text}]"
    if cls is tuple:
        return f"({text},)" if len(parts) == 1 else f"({text})"
    if cls is dict and len(parts) < 2:
        return f"{{{text}}}"
    return f"{cls.__qualname__}({text})"


def _describe_object(value: Any, depth: int) -> str | None:
    """By its fields, or by its text if that is all there is. None if it has no text of its own, or a value that its fields do not show."""
    cls = value.__class__
    base = base_of(cls)
    if _is_known_by_text(cls):
        return f"{cls.__qualname__}({format(value)!r})"
    if cls.__str__ is object.__str__ and cls.__repr__ is object.__repr__ and cls.__format__ is object.__format__:
        return None
    if base is None and _has_hidden_state(cls) and state_of(value) is None:
        return None
    # A query of Django stands for rows that only the database knows. Even its text would run it.
    if hasattr(cls, "resolve_expression") and hasattr(cls, "iterator"):
        return None
    attributes = _attributes(value)
    parts = [f"{name}={'self' if part is value else _describe(part, depth + 1)}" for name, part in attributes.items() if not isinstance(part, LOCKS)]
    if base is not None:
        # A subclass of a built-in class may mask its value, as one for passwords does.
        plain = format(BARE[base](value)) if base in BARE else base.__str__(value)
        parts[:0] = map(repr, dict.fromkeys([format(value), plain]))
    elif not parts:
        if " at 0x" in (text := format(value)):
            return None
        parts = [repr(text)]
    return f"{cls.__qualname__}({', '.join(parts)})"
