"""The reason that a failed delivery leaves in the history of its message:

    ValueError: no such customer [at shop.py:41 in find, from tasks.py:12 in bill]

A node keeps `REASON_BYTES_MAX` bytes. So the innermost frame comes first, and a long text leaves space for it.
"""

from __future__ import annotations

import itertools
import os
import sysconfig
import traceback
from collections.abc import Iterable, Sequence
from types import FrameType

from .. import wire

# The part of a reason that a long text leaves to the frames.
FRAMES_BYTES_MIN = 100
# The part that an exception with a cause keeps for itself.
WRAPPER_BYTES_MAX = 90
TRACEBACK_BYTES_MAX = 8192
_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep
_LIBRARIES = (_PACKAGE, "<frozen ", *(sysconfig.get_path(name) + os.sep for name in ("stdlib", "purelib", "platlib")))


def cut(text: str, bytes_max: int = wire.REASON_BYTES_MAX) -> str:
    """The start of a text, as valid UTF-8. A file name in another encoding has lone surrogates, which become escapes."""
    return text.encode(errors="backslashreplace")[:bytes_max].decode(errors="ignore")


def text_of(error: BaseException) -> str:
    """The text of an exception, whatever its `__str__` does."""
    try:
        return str.__str__(str(error))
    except BaseException:  # noqa: BLE001 - whatever a program raises
        return "(its __str__ fails)"


def describe(error: BaseException) -> str:
    """The class and the text of an exception. A group of exceptions also names its first one."""
    first = _first_of_group(error)
    return f"{type(error).__name__}: {text_of(error)}" + (f": {describe(first)}" if first is not None else "")


def reason_of(error: BaseException) -> str:
    """The reason for an exception: its description, its first cause if that adds something, and where the program has raised it."""
    innermost = error
    while (first := _first_of_group(innermost)) is not None:
        innermost = first
    text = describe(error)
    cause = _first_cause(innermost)
    # A wrapper, such as the error of a library for retries, often says nothing of its own.
    if cause is not innermost:
        described_cause = describe(cause)
        _, _, cause_text = described_cause.partition(": ")
        if (cause_text or described_cause) not in text:
            text = f"{cut(text, WRAPPER_BYTES_MAX)} (caused by {described_cause})"
    frames = list(traceback.walk_tb(innermost.__traceback__))[::-1]
    # Failures are grouped by their first source location, and one inside a library is the same for all its callers.
    own = list(itertools.dropwhile(lambda at: at[0].f_code.co_filename.startswith(_LIBRARIES), frames))
    return with_frames(text, own or frames)


def traceback_of(error: BaseException) -> str:
    """The traceback as Python prints it."""
    try:
        return cut_traceback("".join(traceback.format_exception(error)))
    except Exception:  # noqa: BLE001 - Python reads attributes of the exception, whose `__getattr__` may raise anything
        return traceback_at(describe(error), list(traceback.walk_tb(error.__traceback__))[::-1])


def traceback_at(text: str, innermost_first: Sequence[tuple[FrameType, int]]) -> str:
    """A traceback with these frames, and the text in place of an exception."""
    lines = traceback.StackSummary.extract(reversed(innermost_first)).format()
    return cut_traceback(f"Traceback (most recent call last):\n{''.join(lines)}{text}\n")


def cut_traceback(text: str) -> str:
    """A long traceback loses its middle: the first cause is at its start, and the exception at its end."""
    whole = text.encode(errors="backslashreplace")
    if len(whole) > TRACEBACK_BYTES_MAX:
        gap = b"\n[...]\n"
        half = (TRACEBACK_BYTES_MAX - len(gap)) // 2
        whole = whole[:half] + gap + whole[-half:]
    return whole.decode(errors="ignore")


def with_frames(text: str, innermost_first: Iterable[tuple[FrameType, int]]) -> str:
    """A text, and as many frames of the program as fit."""
    codes = [(frame.f_code, line) for frame, line in innermost_first if not frame.f_code.co_filename.startswith(_PACKAGE)]
    locations = [cut(f"{os.path.basename(code.co_filename)}:{line} in {code.co_name}", FRAMES_BYTES_MIN) for code, line in codes]
    free_bytes = max(FRAMES_BYTES_MIN, wire.REASON_BYTES_MAX - len(cut(text).encode()))
    shown = ""
    for count in range(1, len(locations) + 1):
        longer = f" [at {', from '.join(locations[:count])}]"
        if shown and len(longer.encode()) > free_bytes:
            break
        shown = longer
    return cut(text, wire.REASON_BYTES_MAX - len(shown.encode())) + shown


def _first_cause(error: BaseException) -> BaseException:
    """The start of a chain of `raise ... from`. The cancellation behind a timeout is no part of it."""
    seen = {id(error)}
    while isinstance(cause := error.__cause__, Exception) and id(cause) not in seen:
        error = cause
        seen.add(id(error))
    return error


def _first_of_group(error: BaseException) -> BaseException | None:
    # Python 3.10 has these groups only from a package.
    is_group = any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__)
    return getattr(error, "exceptions", [None])[0] if is_group else None
