"""JSON text for values that have the types of JSON already. It is compact, and escapes only what it must."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from json.encoder import encode_basestring, encode_basestring_ascii
from math import isfinite
from typing import Any

from .classes import NONE, OF_JSON

Writer = Callable[[Any], str]

TAG = "$trine"
QUOTED_TAG = f'"{TAG}"'


class BadNumber(ValueError):
    """NaN, infinity, or an integer with more digits than Python converts."""


class Written(bytes):
    """JSON that is stored as it is."""


quote: Callable[[str], str] = encode_basestring

# From this length on, it is faster to search a string for each character that needs an escape than to look at each of its own.
_LONG_CHARS_MIN = 4096
_SAMPLE_CHARS = 256
# With more escapes in the sample, replacing them is slower than `quote`.
_SAMPLE_ESCAPES_MAX = 16
# The backslash comes first, because the other escapes add more of it.
_USUAL_ESCAPES = {char: quote(char)[1:-1] for char in '\\"\n\r\t'}
_RARE_CONTROLS = [char for char in map(chr, range(32)) if char not in _USUAL_ESCAPES]


def _quote_any_length(text: str) -> str:
    """The same as `quote`, and several times faster for a long string with few escapes."""
    if len(text) < _LONG_CHARS_MIN:
        return quote(text)
    sample_escapes = len(quote(text[:_SAMPLE_CHARS])) - len('""') - _SAMPLE_CHARS
    if sample_escapes > _SAMPLE_ESCAPES_MAX or any(map(text.__contains__, _RARE_CONTROLS)):
        return quote(text)
    for char, escape in _USUAL_ESCAPES.items():
        if char in text:
            text = text.replace(char, escape)
    return f'"{text}"'


def _encoder(*, is_strict: bool) -> Callable[[Any, Any], Iterable[str]]:
    """A function that gives the pieces of a value's JSON. Its second argument is 0."""
    encoder = json.JSONEncoder(ensure_ascii=not is_strict, separators=(",", ":"), allow_nan=not is_strict, check_circular=False)
    # `JSONEncoder` creates CPython's C encoder again for each value. That costs more than encoding a small value.
    make: Callable[..., Callable[[Any, Any], Iterable[str]]] | None = getattr(json.encoder, "c_make_encoder", None)
    escape = quote if is_strict else encode_basestring_ascii
    return make(None, encoder.default, escape, None, ":", ",", False, False, encoder.allow_nan) if make else encoder.iterencode


_strict_pieces, _pieces = _encoder(is_strict=True), _encoder(is_strict=False)
_DECODER = json.JSONDecoder()


def text_of(plain: object) -> str:
    try:
        return "".join(_strict_pieces(plain, 0))
    except ValueError as error:
        raise BadNumber(*error.args) from None


def text_of_integers(numbers: tuple[int, ...]) -> str:
    """The same as `text_of`, but faster, because it makes no string for each number."""
    template = ("%d," * len(numbers))[:-1]
    try:
        return f"[{template}]" % numbers
    except ValueError as error:
        raise BadNumber(*error.args) from None


def unparsed(plain: object) -> str:
    """Any parsed JSON as ASCII again, even if it has NaN or a lone surrogate."""
    return "".join(_pieces(plain, 0))


def parse(text: str) -> Any:
    """The reverse of `text_of`."""
    return _DECODER.raw_decode(text)[0]


SCALAR_WRITERS: dict[type, Writer] = {
    NONE: lambda _: "null",
    bool: lambda value: "true" if value else "false",
    int: lambda value: f"{value}" if -(10**19) < value < 10**19 else text_of(value),
    float: lambda value: f"{value}" if isfinite(value) else text_of(value),
    str: _quote_any_length,
}


def is_json(value: Any) -> bool:
    """Whether a value is its own JSON: all its parts have exactly the types of JSON, and none looks like a tag."""
    if type(value) is dict:
        for key in value:
            if type(key) is not str:
                return False
        if TAG in value:
            return False
        value = value.values()
    elif type(value) is not list:
        return type(value) in OF_JSON
    for part in value:
        if type(part) not in OF_JSON and not is_json(part):
            return False
    return True


def has_tag(container: Any) -> bool:
    """Whether there is a tag anywhere in a list or a dictionary of parsed JSON."""
    if type(container) is dict:
        if TAG in container:
            return True
        container = container.values()
    for part in container:
        if (type(part) is dict or type(part) is list) and has_tag(part):
            return True
    return False
