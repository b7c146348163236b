"""What writers and readers are compiled with: tables that fill themselves, and functions from generated source."""

from __future__ import annotations

import functools
import keyword
from collections.abc import Callable, Iterable
from types import CodeType
from typing import Any, TypeVar

A = TypeVar("A")

# A program may make any number of classes while it runs. A table with this many starts over, so that it does not keep them all alive.
CLASSES_MAX = 1024


class Table(dict[type, A]):
    """Has an entry for each class, which is made when it is first looked up. So a recursive annotation is compiled one step at a time.

    It needs no lock: two threads that miss at once make equal entries.
    """

    __slots__ = ("_make",)

    def __init__(self, make: Callable[[Any], A]) -> None:
        self._make = make

    def __missing__(self, cls: type) -> A:
        entry = self._make(cls)
        if len(self) >= CLASSES_MAX:
            self.clear()
        self[cls] = entry
        return entry


def function_of(parameter: str, body: Iterable[str], names: dict[str, Any]) -> Callable[[Any], Any]:
    """A function with these lines and global names. For the fields of a class, that is twice as fast as a loop."""
    source = "\n    ".join([f"def compiled({parameter}):", *body])
    exec(_code_of(source), names)  # noqa: S102 - the source is ours, and has the program's field names only as identifiers or literals
    function: Callable[[Any], Any] = names.pop("compiled")
    return function


@functools.lru_cache(maxsize=1024)
def _code_of(source: str) -> CodeType:
    return compile(source, "<trine.values>", "exec")


def attribute(owner: str, name: str) -> str:
    """The source that gets an attribute."""
    is_identifier = name.isascii() and name.isidentifier() and not keyword.iskeyword(name)
    return f"{owner}.{name}" if is_identifier else f"getattr({owner}, {name!r})"
