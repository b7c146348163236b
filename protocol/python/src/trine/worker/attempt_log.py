"""Collects the last lines that an attempt logs through `logging`, for the history of its job.

The lines are taken in `Logger.callHandlers`, which is wrapped when the first attempt asks for them. A handler on the root logger would change
the program's logging: it turns off `basicConfig` and the handler of last resort. It would also miss the loggers that do not propagate, and
`dictConfig` would remove it.

A context variable names the attempt, so its tasks of asyncio and `asyncio.to_thread` count, and a thread that it starts itself does not.
"""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar

from .. import wire
from .logs import attempt_line

_CURRENT: ContextVar[AttemptLog | None] = ContextVar("trine_attempt_log", default=None)
# With one more byte than is reported, `text_of_log` sees whether the rest begins with a whole line.
KEPT_BYTES_MAX = wire.RECORDED_BYTES_MAX + 1


def text_of_log(kept: bytes) -> str:
    """As much of the end as a report may have. It begins with a whole line, unless that would leave less than half."""
    if len(kept) > wire.RECORDED_BYTES_MAX:
        newline_at = kept.find(b"\n", 0, len(kept) // 2)
        kept = kept[max(newline_at, 0) + 1 :]
    return kept.decode(errors="ignore")


class AttemptLog:
    """Any thread may log. There is no lock, which an interruption could leave locked: each change of the bytes is atomic."""

    def __init__(self, mirror: Callable[[bytes], None]) -> None:
        """mirror: Gets the kept bytes after each line, to store them where they outlast the process."""
        self._mirror = mirror
        self._kept = bytearray()
        self._pid = os.getpid()
        self._is_open = True

    def begin(self) -> None:
        """Collects what the current context logs from now on."""
        _wrap_loggers()
        _CURRENT.set(self)

    def end(self) -> str:
        """Returns the lines. What the attempt has left running logs no further ones."""
        self._is_open = False
        kept = bytes(self._kept)
        self._kept.clear()
        return text_of_log(kept[-KEPT_BYTES_MAX:])

    def add(self, record: logging.LogRecord) -> None:
        # A forked child shares the mirror. The package's own background work serves all jobs, in the context of whichever has started it.
        if not self._is_open or os.getpid() != self._pid or record.name.partition(".")[0] == "trine":
            return
        with suppress(Exception):  # The program's handlers report a record that cannot be formatted.
            self._kept += attempt_line(record).encode()[-KEPT_BYTES_MAX:]
            del self._kept[:-KEPT_BYTES_MAX]
            self._mirror(bytes(self._kept)[-KEPT_BYTES_MAX:])


@functools.cache
def _wrap_loggers() -> None:
    call_handlers = logging.Logger.callHandlers

    @functools.wraps(call_handlers)
    def call_and_collect(logger: logging.Logger, record: logging.LogRecord) -> None:
        # The handlers come first, because their filters may remove secrets from the record.
        call_handlers(logger, record)
        if attempt_log := _CURRENT.get():
            attempt_log.add(record)

    logging.Logger.callHandlers = call_and_collect  # type: ignore[method-assign, assignment]
