"""Matches cache keys against the glob patterns of Redis's `KEYS`, for the backend's `keys` and `delete_pattern`.

The cluster lists keys only by prefix. So a pattern becomes the prefix before its first wildcard, and a regular expression that filters the
listing. `fnmatch` does not fit, because it treats `[^a]` and the backslash differently.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import takewhile

from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

# An escaped character, a run of stars, a set in brackets, or any other character.
_TOKEN = re.compile(r"\\.|\*+|\[(?:\\.|[^\]\\])+\]|.", re.DOTALL)
# Inside brackets: a character, or a range such as `a-z`.
_RANGE = re.compile(r"\\?(.)(?:-\\?(.))?", re.DOTALL)
# Shows where a key function puts the key.
_PROBE = "trine0probe0key"


class KeyPattern:
    """Finds Django's keys among the names in the cluster. `start` begins every name that matches."""

    def __init__(self, pattern: str, name_of: Callable[[str], str]) -> None:
        head, found, tail = name_of(_PROBE).partition(_PROBE)
        if not found:
            raise ImproperlyConfigured("a pattern needs a KEY_FUNCTION whose result contains the key, and not a hash of it")
        tokens = _TOKEN.findall(pattern)
        self.start = head + "".join(token[-1] for token in takewhile(_is_literal, tokens))
        self._regex = re.compile(f"{re.escape(head)}({''.join(map(_to_regex, tokens))}){re.escape(tail)}", re.DOTALL)

    def key_of(self, name: str) -> str | None:
        """None if the name does not match."""
        match = self._regex.fullmatch(name)
        return match[1] if match else None


def _is_literal(token: str) -> bool:
    return token == "[" or token[0] not in "*?["


def _to_regex(token: str) -> str:
    if _is_literal(token):
        return re.escape(token[-1])
    if token[0] != "[":
        return "." if token == "?" else ".*"
    negation = "^" if token[1] == "^" else ""
    ranges = [sorted((first, last or first)) for first, last in _RANGE.findall(token[1:-1].removeprefix("^"))]
    members = "".join(f"{re.escape(low)}-{re.escape(high)}" for low, high in ranges)
    return f"[{negation}{members}]" if members else "."
