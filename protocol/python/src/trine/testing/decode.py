"""Encodes a request and reads it back as a node does, so that the deprecated in-memory cluster refuses the same wrong types.

A *shape* from `SHAPES` is the name of a scalar, struct or enum, or a dictionary with `optional`, `list` or `fields`. Each value that is
read is also collected, for `checks` to test its bounds.
"""

from __future__ import annotations

from typing import Any

from .. import codec, wire
from ..errors import MalformedBody, TooLarge
from .known import KNOWN, check_known, unknown
from .shapes import SHAPES

RANGES = {**{f"u{bits}": range(2**bits) for bits in (8, 16, 32, 64)}, "i64": range(-(2**63), 2**63)}

Parts = list[tuple[str, Any]]
"""Values with their names in `BOUNDS`. Each comes after those that it contains."""


def decode(request: Any) -> Parts:
    """The parts of a request, and at last the whole.

    Raises `UnknownCommand`, `MalformedBody` or `TooLarge`, and the error of MessagePack for a value that it cannot write.
    """
    name = wire.COMMANDS[type(request)].name
    if name not in KNOWN:
        raise unknown(name)
    frame = codec.pack(wire.REQUEST, 0, 0, request)
    if len(frame) > wire.FRAME_BYTES_MAX:
        raise TooLarge(f"{name} has {len(frame)} bytes, {wire.FRAME_BYTES_MAX} are allowed")
    try:
        raw = codec.unpack(frame[codec.HEAD.size :])
    except codec.Malformed as error:
        raise MalformedBody(f"{name}: {error}") from error
    parts: Parts = []
    _read(name, raw, name, name, parts)
    return parts


def _read(shape: Any, raw: Any, path: str, name: str, parts: Parts) -> Any:
    """path: Names the value within its request, where `name` names it within its type."""
    if isinstance(shape, dict) and "optional" in shape:
        return None if raw is None else _read(shape["optional"], raw, path, name, parts)
    if isinstance(shape, dict) and "list" in shape:
        value = tuple(_read(shape["list"], element, path, f"{name}.*", parts) for element in _array(raw, path, "a list"))
    elif isinstance(shape, dict):
        value = _fields(shape["fields"], len(shape["fields"]), raw, path, name, parts)
    elif shape not in SHAPES:
        value = _scalar(shape, raw, path)
    elif "cases" in SHAPES[shape]:
        value = _case(shape, raw, path, parts)
    else:
        kind = getattr(wire, shape)
        value = kind(*_fields(SHAPES[shape]["fields"], len(kind._fields) - len(kind._field_defaults), raw, path, shape, parts))
        for index, field in enumerate(kind._fields):
            if value[index] != kind._field_defaults.get(field):
                check_known(shape, index, field)
    parts.append((name, value))
    return value


def _array(raw: Any, path: str, expected: str) -> Any:
    if type(raw) not in (tuple, bytes):
        raise _malformed(path, raw, expected)
    return raw


def _fields(fields: dict[str, Any], needed: int, raw: Any, path: str, owner: str, parts: Parts) -> tuple[Any, ...]:
    if len(_array(raw, path, f"a tuple ({', '.join(fields)})")) < needed:
        raise _malformed(path, raw, f"all fields of {owner}: {', '.join(fields)}")
    return tuple(_read(shape, element, f"{path}.{field}", f"{owner}.{field}", parts) for (field, shape), element in zip(fields.items(), raw))


def _case(enum: str, raw: Any, path: str, parts: Parts) -> Any:
    """Reads a case of an enum: its name or number, or a map from that to its content."""
    cases = SHAPES[enum]["cases"]
    name, content = next(iter(raw.items())) if type(raw) is dict and len(raw) == 1 else (raw, None)
    if type(name) is int and 0 <= name < len(cases):
        name = list(cases)[name]
    if type(name) is not str or name not in cases or (cases[name] is None) != (content is None):
        raise _malformed(path, raw, f"one of the cases {', '.join(cases)}")
    check_known(enum, list(cases).index(name), name)
    return name if content is None else {name: _read(cases[name], content, f"{path}.{name}", f"{enum}.{name}", parts)}


def _scalar(kind: str, raw: Any, path: str) -> Any:
    if kind in RANGES:
        if type(raw) is int and raw in RANGES[kind]:
            return raw
        raise _malformed(path, raw, f"a whole number from {RANGES[kind][0]} to {RANGES[kind][-1]}")
    try:
        match kind, raw:
            case ("bool", bool()) | ("text", str()) | ("bytes", bytes()):
                return raw
            case "text", bytes():
                return raw.decode()
            case "bytes", str():
                return raw.encode()
            case "bytes", tuple():
                return bytes(_scalar("u8", element, path) for element in raw)
    except UnicodeDecodeError:
        pass
    raise _malformed(path, raw, kind)


def _malformed(path: str, raw: object, expected: str) -> MalformedBody:
    return MalformedBody(f"{path} is {raw!r:.100}, expected {expected}")
