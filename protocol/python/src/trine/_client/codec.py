"""Frames and bodies: MessagePack to and from the named tuples of `trine.wire`.

A reader turns what MessagePack gives into a checked value. As the contract asks, it skips elements after the fields that it knows, and gives
missing ones at the end their defaults, so that old and new sides understand each other.
"""

from __future__ import annotations

import struct as binary
from collections.abc import Callable
from typing import Any

import msgpack  # type: ignore[import-not-found, import-untyped, unused-ignore]

Reader = Callable[[object], Any]

HEAD = binary.Struct(">IBQH")  # length, kind, id, command
HEAD_BYTES = 11  # what `length` counts of it


class Malformed(ValueError):
    """The bytes are not the MessagePack form of what was due."""


def pack(kind: int, request_id: int, command: int = 0, body: object = ...) -> bytes:
    """A frame. Without a body it has none, which is not the same as nil."""
    packed: bytes = b"" if body is ... else msgpack.packb(body)
    return HEAD.pack(HEAD_BYTES + len(packed), kind, request_id, command) + packed


def packer() -> Callable[[object], bytes]:
    """Packs bodies with one buffer, where `pack` allocates one each time. For one thread."""
    packing: Callable[[object], bytes] = msgpack.Packer().pack
    return packing


def unpack(body: bytes) -> object:
    """The value in a body, with tuples for arrays."""
    try:
        value: object = msgpack.unpackb(body, use_list=False)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise Malformed(f"the body is no MessagePack: {error or type(error).__name__}") from error
    return value


def _exactly(kind: type, name: str) -> Reader:
    def read(raw: object) -> object:
        if type(raw) is not kind:  # a bool is an int, but not on the wire
            raise Malformed(f"{name} was due, not {raw!r:.100}")
        return raw

    return read


integer = _exactly(int, "a number")
text = _exactly(str, "a text")
data = _exactly(bytes, "bytes")
boolean = _exactly(bool, "true or false")


def case(raw: object) -> object:
    """A case of an enum. Newer nodes may send cases that nobody knows here."""
    if type(raw) is str or (type(raw) is dict and len(raw) == 1):
        return raw
    raise Malformed(f"a case was due, not {raw!r:.100}")


def optional(inner: Reader) -> Reader:
    return lambda raw: None if raw is None else inner(raw)


def listed(inner: Reader) -> Reader:
    def read(raw: object) -> object:
        if type(raw) is not tuple:
            raise Malformed(f"a list was due, not {raw!r:.100}")
        return tuple([inner(element) for element in raw])

    return read


def result(done: Reader, error: Reader) -> Reader:
    """One of several results: a map from `Ok` or `Err`."""

    def read(raw: object) -> object:
        if type(raw) is dict and len(raw) == 1:
            if "Ok" in raw:
                return {"Ok": done(raw["Ok"])}
            if "Err" in raw:
                return {"Err": error(raw["Err"])}
        raise Malformed(f"a result was due, not {raw!r:.100}")

    return read


def struct(kind: Any, *fields: Reader) -> Reader:
    """The reader of the named tuple `kind`, which is an array on the wire. `fields` has a reader for each of its fields."""
    needed = len(fields) - len(kind._field_defaults)
    defaults = tuple(kind._field_defaults.values())
    # A fast path. Once an array of plain values has passed the checks, any array with the same types of elements would pass too. This maps
    # those types to the defaults that such an array lacks, so that most answers need no call for each field.
    shapes: dict[tuple[type, ...], tuple[object, ...]] = {}

    def read(raw: object) -> object:
        if type(raw) is not tuple or len(raw) < needed:
            raise Malformed(f"{kind.__name__} was due, not {raw!r:.100}")
        shape = tuple(map(type, raw))
        missing = shapes.get(shape)
        if missing is not None:
            return tuple.__new__(kind, raw + missing)
        checked = kind(*[field(value) for field, value in zip(fields, raw)])
        if tuple not in shape and dict not in shape and len(raw) <= len(fields):
            shapes[shape] = defaults[len(raw) - needed :]
        return checked

    return read
