"""The log of a worker: a line for each event, with fields. What a task logs gets the fields of its job.

Texts may come from whoever sent a job. So only an event begins a line, and no character reaches a terminal as a command.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Mapping
from contextvars import ContextVar
from datetime import datetime, timezone
from typing import Any

log = logging.getLogger("trine.worker")
# The fields of the job that the current thread or task works on.
JOB_FIELDS: ContextVar[dict[str, Any] | None] = ContextVar("trine_job", default=None)
# Control characters, separators of lines, marks that change the direction of text, and lone surrogates.
_UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
# The attributes that a record has without `extra`. Formatters add the last two.
_RECORD_ATTRIBUTES = {*vars(logging.makeLogRecord({})), "message", "asctime"}


def _escaped(text: str) -> str:
    """The text with escapes that JSON knows too."""
    return _UNSAFE.sub(_escape_character, text)


def _escape_character(match: re.Match[str]) -> str:
    character = match[0]
    if character == "\x7f":  # JSON does not require an escape for DEL.
        return "\\u007f"
    quoted = json.dumps(character)
    return quoted[1:-1]


class _Details:
    """The fields of an event as the end of its message, for the program's own formatters. `Lines` never has them formatted."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self._fields = fields
        self._job_fields = JOB_FIELDS.get() or {}

    def __repr__(self) -> str:
        return _escaped("".join(f" {pair}" for pair in _pairs({**self._job_fields, **self._fields})))


def log_event(event: str, level: int = logging.INFO, exc_info: BaseException | None = None, **fields: Any) -> None:
    log.log(level, event + "%s", _Details(fields), extra={"fields": fields}, exc_info=exc_info)


class Lines(logging.Formatter):
    """A line for each event: `done queue=mail job=7`, or an object of JSON."""

    def __init__(self, *, as_json: bool) -> None:
        super().__init__()
        self._as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        timestamp = _timestamp_of(record)
        fields = _fields_of(record, JOB_FIELDS.get() or {})
        traceback = self.formatException(record.exc_info) if record.exc_info else ""
        if self._as_json:
            return _json_line(record, timestamp, fields, traceback)
        return _text_lines(record, timestamp, fields, traceback)


def attempt_line(record: logging.LogRecord) -> str:
    """A record for the history of its job, which needs none of the job's fields."""
    traceback = logging.Formatter().formatException(record.exc_info) if record.exc_info else ""
    return _text_lines(record, _timestamp_of(record), _fields_of(record, {}), traceback) + "\n"


def _timestamp_of(record: logging.LogRecord) -> str:
    created = datetime.fromtimestamp(record.created, timezone.utc)
    return created.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _message_of(record: logging.LogRecord) -> str:
    arguments = record.args
    if isinstance(arguments, tuple) and arguments and isinstance(arguments[0], _Details):
        return str(record.msg).removesuffix("%s")
    return record.getMessage()


def _fields_of(record: logging.LogRecord, job_fields: dict[str, Any]) -> dict[str, Any]:
    """Those of the job, and those of `extra`. A mapping that is named `fields` there stands for its entries."""
    fields = dict(job_fields)
    for name, value in vars(record).items():
        if name in _RECORD_ATTRIBUTES:
            continue
        if name == "fields" and isinstance(value, Mapping):
            fields.update(value)
        else:
            fields.setdefault(name, value)
    return fields


def _json_line(record: logging.LogRecord, timestamp: str, fields: dict[str, Any], traceback: str) -> str:
    head = {"timestamp": timestamp, "level": record.levelname, "target": record.name, "message": _message_of(record)}
    line = {**head, **fields, **head}  # The head comes first, and no field replaces a part of it.
    line.setdefault("pid", record.process)
    if traceback:
        line["trace"] = traceback
    try:
        text = json.dumps(line, default=str, ensure_ascii=False)
    except (TypeError, ValueError):
        text = "{" + ", ".join(f"{_to_json(str(name))}: {_to_json(value)}" for name, value in line.items()) + "}"
    return _escaped(text)


def _text_lines(record: logging.LogRecord, timestamp: str, fields: dict[str, Any], traceback: str) -> str:
    parts = [timestamp, record.levelname, _message_of(record), *_pairs(fields)]
    lines = [" ".join(part for part in parts if part)]
    if traceback:
        lines += traceback.split("\n")
    # The lines of a traceback are indented, so that none can pass for an event.
    return "\n  ".join(_escaped(line) for line in lines)


def _pairs(fields: dict[str, Any]) -> list[str]:
    return [f"{name}={_to_json(value)}" for name, value in fields.items()]


def _to_json(value: object) -> str:
    try:
        return json.dumps(value, default=str, ensure_ascii=False)
    except (TypeError, ValueError):  # It contains itself, or has a key that JSON does not allow.
        return json.dumps(repr(value), ensure_ascii=False)
