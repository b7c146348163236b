"""A job as a row of the outbox, and back. The options have the names of REST's `/v1/queue/send`, so that any language can write them."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from .. import wire
from ..errors import InvalidArgument, TooLarge
from ..jobs.options import headers_to_wire
from ..requests import AGAIN_HEADER

# Far more than the options that a cluster accepts.
OPTIONS_BYTES_MAX = 65_536

_OPTIONS = {**wire.EnqueueOptions._field_defaults, "back_off": {}, "headers": {}, "unique": {}, "keep_ms": 0}
_UNIQUE = {"key": "", **wire.Unique._field_defaults, "again": False}
_GROWING = {"Linear": ("step_ms", "max_ms"), "Exponential": ("first_ms", "max_ms", "jitter_percent")}
_BACK_OFF = {"fixed_ms": 0, "linear": {}, "exponential": {}}
_KINDS = {int: "a whole number from 0 to 2^63 - 1", str: "a text", bool: "true or false", dict: "an object"}


class Row(NamedTuple):
    """A row as the relay reads it. `body` and `options` are None if they are too large to be read."""

    id: int
    uuid: str
    queue: str
    body: str | None
    options: str | None


COLUMNS = f"""id, uuid::text, queue,
    CASE WHEN octet_length(body) <= {wire.VALUE_BYTES_MAX} THEN body END AS body,
    CASE WHEN octet_length(options::text) <= {OPTIONS_BYTES_MAX} THEN options::text END AS options"""


def values_of(job: wire.Submit) -> tuple[str, str, str]:
    """The queue, the body and the options."""
    options = _named(job.enqueue.options) if job.enqueue.options else {}
    if "back_off" in options:
        ((kind, waits),) = options["back_off"].items()
        options["back_off"] = {"fixed_ms": waits[0]} if kind == "Fixed" else {kind.lower(): dict(zip(_GROWING[kind], waits))}
    if job.headers:
        options["headers"] = dict(job.headers)
    if job.unique:
        options["unique"] = _named(job.unique)
    if job.keep_ms:
        options["keep_ms"] = job.keep_ms
    return job.enqueue.queue, job.enqueue.body.decode(), json.dumps(options)


def _named(fields: wire.EnqueueOptions | wire.Unique) -> dict[str, Any]:
    return {name: value for name, value in zip(fields._fields, fields) if value}


def job_of(row: Row) -> wire.Submit:
    """Checks the types. The cluster checks the ranges."""
    if row.body is None:
        raise TooLarge(f"the body has more than {wire.VALUE_BYTES_MAX} bytes")
    if row.options is None:
        raise TooLarge(f"the options have more than {OPTIONS_BYTES_MAX} bytes")
    try:
        options = _members("options", json.loads(row.options), _OPTIONS)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the options cannot be read: {error}") from error
    headers, unique, keep_ms = options.pop("headers", {}), options.pop("unique", None), options.pop("keep_ms", 0)
    headers = _members("headers", headers, dict.fromkeys(headers, ""))
    if unique is not None:
        unique = {"key": "", **_members("unique", unique, _UNIQUE)}
        headers.update({AGAIN_HEADER: "1"} if unique.pop("again", False) else {})
    if "back_off" in options:
        options["back_off"] = _back_off(options["back_off"])
    return wire.Submit(
        wire.Enqueue(row.queue, row.body.encode(), None, wire.EnqueueOptions(**options) if options else None),
        headers_to_wire(headers),
        unique=None if unique is None else wire.Unique(**unique),
        keep_ms=keep_ms,
    )


def _members(what: str, given: object, examples: dict[str, Any]) -> dict[str, Any]:
    """The members that are not null. Each has the type of its example."""
    if not isinstance(given, dict):
        raise InvalidArgument(f"`{what}` is an object, not {given!r:.100}")
    for name, value in given.items():
        if name not in examples:
            raise InvalidArgument(f"`{what}` has no member {name!r:.100}; there are {', '.join(examples)}")
        kind = type(examples[name])
        if value is not None and (type(value) is not kind or (kind is int and not 0 <= value < 2**63)):
            raise InvalidArgument(f"{name!r:.100} of `{what}` is {_KINDS[kind]}, not {value!r:.100}")
    return {name: value for name, value in given.items() if value is not None}


def _back_off(given: object) -> wire.BackOff:
    kinds = _members("back_off", given, _BACK_OFF)
    if len(kinds) != 1:
        raise InvalidArgument(f"`back_off` has exactly one of {', '.join(_BACK_OFF)}")
    ((kind, waits),) = kinds.items()
    if kind == "fixed_ms":
        return {"Fixed": (waits,)}
    names = _GROWING[kind.title()]
    waits = _members(kind, waits, dict.fromkeys(names, 0))
    if not waits.keys() >= set(names[:2]):
        raise InvalidArgument(f"`{kind}` needs {names[0]} and {names[1]}")
    return {kind.title(): tuple(waits.get(name, 0) for name in names)}
