"""The golden messages of the contract: their names, contents and bytes.

A content is written as Rust's `Debug` writes it, and read here into plain values: a struct is its name with its fields.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

GOLDEN = Path(__file__).resolve().parents[2] / "tests/golden"
TOKEN = re.compile(r'\s*(b?"(?:[^"\\]|\\.)*"|-?\d+|\w+|[{}()\[\],:])')
ESCAPES = {"n": b"\n", "r": b"\r", "t": b"\t", "0": b"\0", "\\": b"\\", '"': b'"', "'": b"'"}


class Named(NamedTuple):
    """`Name { a: 1 }`, `Name(1)` or `Name`."""

    name: str
    values: tuple[Any, ...]


class Sample(NamedTuple):
    name: str
    values: list[Any]
    frame: bytes


def samples(file: str) -> Iterator[Sample]:
    for entry in (GOLDEN / f"{file}.txt").read_text(encoding="utf-8").strip().split("\n\n"):
        name, content, *lines = entry.split("\n")
        # The file shows Rust's structs, and this field of `WriteKey` exists only inside a node.
        on_the_wire = content.replace(", keeps_line: false", "")
        yield Sample(name, read(on_the_wire), bytes.fromhex(" ".join(lines)))


def read(text: str) -> list[Any]:
    """The values that stand one after the other in the text."""
    tokens = TOKEN.findall(text)
    values = []
    while tokens:
        values.append(_value(tokens))
    return values


def _value(tokens: list[str]) -> Any:
    token = tokens.pop(0)
    if token == "[":
        return _until(tokens, "]")
    if token.endswith('"'):
        raw = _unescaped(token[token.index('"') + 1 : -1])
        return raw if token.startswith("b") else raw.decode()
    if re.fullmatch(r"-?\d+", token):
        return int(token)
    if token in ("true", "false", "None"):
        return {"true": True, "false": False, "None": None}[token]
    if tokens[:1] == ["("]:
        tokens.pop(0)
        inner = _until(tokens, ")")
        return inner[0] if token == "Some" else Named(token, inner)
    if tokens[:1] == ["{"]:
        tokens.pop(0)
        return Named(token, _until(tokens, "}"))
    return Named(token, ())


def _until(tokens: list[str], end: str) -> tuple[Any, ...]:
    values = []
    while tokens[0] != end:
        if end == "}":
            del tokens[:2]  # the name of the field
        values.append(_value(tokens))
        if tokens[0] == ",":
            tokens.pop(0)
    tokens.pop(0)
    return tuple(values)


def _unescaped(text: str) -> bytes:
    def one(found: re.Match[bytes]) -> bytes:
        escape = found[1].decode()
        return bytes.fromhex(escape[1:]) if escape[0] == "x" else ESCAPES[escape]

    return re.sub(rb"\\(x..|.)", one, text.encode())
