"""Turns a value into JSON from which `read` makes an equal one. A value that would change on its way fails at its sender, not in a worker.

An annotation (a `Kind`, with an `Option` for each class that it admits) has one writer for each class of value, compiled at first use.
The annotation usually says which class to read. Where it does not, the JSON gets a tag: `{"$trine": "tuple", "value": [1, 2]}`.

Most values cannot change, such as a `str` for `str`, or a dataclass whose constructor only stores its fields. Their writers only pass each
part on to the writer of its own annotation. Any other value or part is converted if need be, written, read back and compared:

    Order(id=7, lines=[Line("a"), Gift("b")])      the `Gift`, a subclass of the annotated `Line`, is read back, and nothing else

The writers within a part that is read back check nothing, so each part is read back at most once.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

from .classes import BARE, COLLECTIONS, FORMS, NONE, OF_JSON, base_of, record_of, state_of
from .compiled import Table
from .constructors import only_stores
from .convert import as_asked
from .hints import ANY, Kind, Option, fields_of, name_of
from .models import library_of
from .parts import collection_writer, dictionary_writer, record_writer
from .read import read, read_key, readings
from .same import same
from .text import QUOTED_TAG, SCALAR_WRITERS, TAG, BadNumber, Writer, parse, quote, text_of
from .untagged import untagged

# A reader needs more stack than a writer. So a part that is nested more deeply than this is read back, whatever its class.
TRUSTED_DEPTH_MAX = 24
# In place of a depth, for the writers within a part that is read back.
_UNCHECKED = -1


def write(value: object, kind: Kind, what: str) -> bytes:
    """The JSON of a value. Raises `TypeError` if it would not arrive equal; `what` names it there.

    NaN, infinity and text that is not Unicode raise `ValueError`.
    """
    cls = type(value)
    return (SCALAR_WRITERS[cls](value) if cls in kind.as_is else write_text(value, kind, what)).encode()


def write_text(value: object, kind: Kind, what: str) -> str:
    """`write` for a part of a message, which the caller encodes."""
    cls = type(value)
    if cls in kind.as_is:
        return SCALAR_WRITERS[cls](value)
    try:
        return _writers(0, kind)[cls](value)
    except BadNumber:
        raise
    except Exception as error:
        why = "it contains itself, or is nested too deeply" if isinstance(error, RecursionError) else error
        raise TypeError(f"{what} cannot be sent as {kind}: {why}") from error


def write_anyhow(value: object, kind: Kind, what: str) -> bytes:
    """Like `write`, for the result of work that is done. A value that would not arrive equal is written as plain fields, without its
    classes.
    """
    try:
        return write(value, kind, what)
    except TypeError as refused:
        try:
            plain = untagged(value)
        except Exception:  # noqa: BLE001 - the first error names the value
            raise refused from None
    # An object of a class that the annotation does not admit gets a tag, which the reader refuses. Otherwise the fields of a `Refund` could
    # be read as the annotated `Charge`.
    is_other = state_of(value) is not None and not kind.admitting(type(value))
    return text_of({TAG: name_of(type(value)), "value": plain} if is_other else plain).encode()


def _writers(depth: int, kind: Kind) -> Table[Writer]:
    """The writers for a part within `depth` others."""
    writers = kind.writers.get(depth)
    if writers is None:
        make = partial(_unchecked_writer, kind) if depth == _UNCHECKED else partial(_checking_writer, depth, kind)
        writers = kind.writers[depth] = Table(make)
    return writers


def _unchecked(value: object, kind: Kind) -> str:
    return _writers(_UNCHECKED, kind)[type(value)](value)


# Which values are read back.


def _read_back(kind: Kind, value: object) -> str:
    value = as_asked(value, kind)
    text = _unchecked(value, kind)
    arrived = read(parse(text), kind)
    if not same(value, arrived):
        raise TypeError(f"{value!r:.200} would arrive as {arrived!r:.200}")
    return text


def _checking_writer(depth: int, kind: Kind, cls: type) -> Writer:
    if cls in kind.as_is or cls is NONE:
        return SCALAR_WRITERS[cls]
    read_back, option = partial(_read_back, kind), kind.sole
    if issubclass(cls, enum.Enum):
        return _once_per_member(read_back)
    if option is None or depth >= TRUSTED_DEPTH_MAX:
        return read_back
    if cls is int and float in kind.as_is:
        return lambda number: repr(float(number)) if abs(number) <= 2**53 else read_back(number)
    is_read_as_itself = cls is option.cls if option.is_own else base_of(cls) is cls and issubclass(cls, option.cls)
    return _writer_of_own_class(depth, kind, option, cls, read_back) if is_read_as_itself else read_back


def _writer_of_own_class(depth: int, kind: Kind, option: Option, cls: type, read_back: Writer) -> Writer:
    """For a value of the one class that a reader would make."""
    if cls in (list, tuple) or only_stores(cls) or (cls in OF_JSON and cls is option.made):
        return _writer_as(depth + 1, kind, option, cls)
    if cls is dict and option.made in (dict, object):
        return dictionary_writer(option, partial(_writers, depth + 1), otherwise=read_back)
    if cls in (set, frozenset):
        # Two members can become equal if the reader converts or rebuilds them.
        return _unless_doubtful(lambda members: option.arg(0).as_is.issuperset(map(type, members)), kind, cls, read_back)
    if cls in FORMS:
        return _unless_doubtful(FORMS[cls].is_exact, kind, cls, read_back)
    if base_of(cls) is None and record_of(cls) is None and (library := library_of(cls)):

        def write_model(model: object) -> str:
            text, arrives = library.write(model)
            return text if arrives and not _is_mistakable(text) else read_back(model)

        return write_model
    return read_back


def _unless_doubtful(is_sure: Callable[[Any], bool], kind: Kind, cls: type, read_back: Writer) -> Writer:
    unchecked = _writers(_UNCHECKED, kind)[cls]
    return lambda value: unchecked(value) if is_sure(value) else read_back(value)


def _once_per_member(read_back: Writer) -> Writer:
    """Remembers the JSON of an enum's named members. They live as long as their class, so no other object gets the id of one."""
    texts: dict[int, str] = {}

    def write_member(member: enum.Enum) -> str:
        text = texts.get(id(member))
        if text is None:
            text = read_back(member)
            if type(member.value) in OF_JSON and type(member).__members__.get(member.name) is member:
                texts[id(member)] = text
        return text

    return write_member


# Which option a value is written as, and whether it gets a tag.


def _unchecked_writer(kind: Kind, cls: type) -> Writer:
    """Writes a value as the first option that brings it back equal. The last option is left for `_read_back` to check."""
    if cls in kind.as_is or cls is NONE:
        return SCALAR_WRITERS[cls]
    options = kind.admitting(cls) or [kind.nearest(cls)]
    *others, last = [_writer_as(_UNCHECKED, kind, option, cls, has_rivals=len(options) > 1) for option in options]

    def write_as_first_fitting(value: object) -> str:
        for writer in others:
            with suppress(TypeError):
                text = writer(value)
                if same(value, read(parse(text), kind, strict=True)):
                    return text
        return last(value)

    return write_as_first_fitting if others else last


def _writer_as(inner_depth: int, kind: Kind, option: Option, given: type, has_rivals: bool = False) -> Writer:
    """Writes a value as one option, with a tag if a reader needs one. `has_rivals`: other options admit its class too."""
    cls = given if option.is_own else base_of(given)
    if cls is None:
        return _refuse_unnamed
    write_untagged = _untagged_writer(inner_depth, cls, option.of(cls))
    is_made = kind.sole is not None and (cls is kind.sole.made or (kind.sole.made is object and cls in (list, dict)))
    has_fixed_form = not issubclass(cls, (enum.Enum, dict)) and (base_of(cls) is not None or record_of(cls) is not None)
    if cls in OF_JSON or (is_made and has_fixed_form):
        return write_untagged
    opening = f'{{{QUOTED_TAG}:{quote(name_of(cls))},"value":'
    closing = f',"as":{quote(option.label())}}}' if has_rivals else "}"
    # A function that asks for a class must not get a dictionary. Without a tag, the way back refuses it.
    is_unasked_dict = cls is dict and not kind.admitting(dict)

    def needs_tag(value: object, text: str) -> bool:
        if base_of(cls) is dict and text[0] == "[":  # Its pairs would be mistaken for a list.
            return True
        if not has_fixed_form and cls is not dict and _is_mistakable(text):
            return True
        if is_unasked_dict or kind.sole:
            return not (is_unasked_dict or is_made)
        plain = parse(text)
        found = [plain] if type(plain) in kind.as_is else list(readings(plain, kind))
        return not found or not all(type(other) is cls and same(value, other) for other in found)

    def write_with_any_tag(value: object) -> str:
        text = write_untagged(value)
        return f"{opening}{text}{closing}" if needs_tag(value, text) else text

    return write_with_any_tag


def _is_mistakable(text: str) -> bool:
    """Whether the JSON of an enum or a model would be mistaken for None or for a tag."""
    return text == "null" or (text[0] == "{" and "$" in text and QUOTED_TAG in text and TAG in parse(text))


def _refuse_unnamed(value: object) -> str:
    is_known = isinstance(value, enum.Enum) or state_of(value) is not None
    advice = "name its class in the annotation, and import that at run time" if is_known else "it has no form in JSON"
    raise TypeError(f"{type(value).__name__} cannot be sent: {advice}")


# The JSON of each family of classes.


def _untagged_writer(inner_depth: int, cls: Any, option: Option) -> Writer:
    base = base_of(cls)
    if issubclass(cls, enum.Enum):
        return lambda member: _unchecked(member.value, ANY)
    if record_of(cls) is not None:
        return _record_writer(inner_depth, cls, option.args)
    if base in FORMS:
        write_form = FORMS[base].write
        # Base64 needs no escapes, and may be long.
        return (lambda value: f'"{write_form(value)}"') if base is bytes else lambda value: text_of(write_form(value))
    if base in COLLECTIONS:
        return collection_writer(cls, option, partial(_writers, inner_depth))
    if base is dict:
        return dictionary_writer(option, partial(_writers, inner_depth), otherwise=partial(_with_any_keys, option))
    if base in BARE:
        return lambda value: text_of(BARE[base](value))
    if base:
        return text_of
    if library := library_of(cls):
        return lambda model: library.write(model)[0]

    def refuse(_: object) -> str:
        raise TypeError(f"{cls.__name__} cannot be sent: it has no form in JSON")

    return refuse


@lru_cache(maxsize=1024)
def _record_writer(inner_depth: int, cls: Any, args: tuple[Kind, ...]) -> Writer:
    """Annotations share this, because some are made for one value, such as that of a step whose function is a closure."""
    return record_writer(record_of(cls) or (), fields_of(cls, args), partial(_writers, inner_depth))


def _with_any_keys(option: Option, value: dict[Any, Any]) -> str:
    """A dictionary as an object, or as pairs if its keys would not come back from strings."""
    keys = [_unchecked(key, option.key) for key in value]
    parts = [_unchecked(part, option.entry(key)) for key, part in value.items()]
    names = [json.loads(key) if key[0] == '"' else key for key in keys]
    if TAG not in names and len(set(names)) == len(names) and all(key[0] not in "[{" for key in keys):
        with suppress(Exception):
            if all(same(key, read_key(name, option.key)) for key, name in zip(value, names)):
                return f"{{{','.join([f'{quote(name)}:{part}' for name, part in zip(names, parts)])}}}"
    return f"[{','.join([f'[{key},{part}]' for key, part in zip(keys, parts)])}]"
