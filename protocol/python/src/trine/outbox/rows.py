"""A job or a signal as a row of the outbox, and back. A job's options have the names of REST's `/v1/queue/send`, for any language to write.

A sender inserts the result of `values_of`. The relay reads a row with `message_of`, and *parks* it if that raises an error: the row stays
in the table with the error's text.
"""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._client.requests import AGAIN_HEADER
from ..errors import InvalidArgument, NoSuchJob, TooLarge
from ..jobs.options import headers_to_wire
from ..jobs.state import One

# Far more than the options that a cluster accepts.
OPTIONS_BYTES_MAX = 65_536

# The members that each JSON object may have, each with an example of its type. See `_members`.
_OPTIONS = {**wire.EnqueueOptions._field_defaults, "back_off": {}, "headers": {}, "unique": {}, "keep_ms": 0}
# The node reads the task of a row from its body.
del _OPTIONS["task"]
_UNIQUE = {"key": "", **wire.Unique._field_defaults, "again": False}
_GROWING = {"Linear": ("step_ms", "max_ms"), "Exponential": ("first_ms", "max_ms", "jitter_percent")}
_BACK_OFF = {"fixed_ms": 0, "linear": {}, "exponential": {}}
_SIGNAL = {"unique": "", "name": "", "receiver": {}}
_KINDS = {int: "a whole number from 0 to 2^63 - 1", str: "a text", bool: "true or false", dict: "an object"}

RowKey = tuple[int, str]
"""The id and the UUID. After a failover or a restore, other rows can get the same ids."""


class Row(NamedTuple):
    """A row as the relay reads it. `body` and `options` are None if they are too large to be read."""

    id: int
    uuid: str
    queue: str
    body: str | None
    options: str | None

    @property
    def key(self) -> RowKey:
        return self.id, self.uuid


class Receiver(NamedTuple):
    """The job that a relay has found for a signal. `queue` includes the partition."""

    queue: str
    id: int


class Signal(NamedTuple):
    """A signal for the job with a unique key. `value` is JSON. `passes_rerun` means that it goes ahead of the row of another job with that
    key.
    """

    unique: str
    name: str
    value: str
    receiver: Receiver | None = None
    passes_rerun: bool = False

    def check(self) -> None:
        for what, text, bytes_max in (
            ("unique key", self.unique, wire.UNIQUE_KEY_BYTES_MAX),
            ("name", self.name, wire.STEP_NAME_BYTES_MAX),
            ("value", self.value, wire.VALUE_BYTES_MAX),
        ):
            if not isinstance(text, str) or not text or "\0" in text:
                raise InvalidArgument(f"the {what} of a signal is a text that is not empty and has no zero byte, not {text!r:.100}")
            if (size := len(text.encode())) > bytes_max:
                raise TooLarge(f"the {what} of a signal has {size} bytes, {bytes_max} are allowed")

    async def send_directly(self, caller: Caller, queue: str) -> None:
        """Raises the error with which a relay would park the signal."""
        try:
            answer = await One(caller, queue, self.unique).deliver(self.name, self.value)
        except NoSuchJob as refusal:
            raise self.without_job(queue) from refusal
        self.check_in_time(answer)

    def check_in_time(self, answer: wire.Signalled) -> None:
        if answer.late:
            raise InvalidArgument(f"the wait '{self.name}' of job {answer.id} had timed out before this signal came")

    def without_job(self, queue: str) -> NoSuchJob:
        return NoSuchJob(f"no job of '{queue}' has the unique key '{self.unique}': it has ended, or was not sent before this signal")


Message = wire.Submit | Signal


# The fields of a `Row` after its key.
CONTENT = f"""queue,
    CASE WHEN octet_length(body) <= {wire.VALUE_BYTES_MAX} THEN body END AS body,
    CASE WHEN octet_length(options::text) <= {OPTIONS_BYTES_MAX} THEN options::text END AS options"""


def values_of(job: wire.Submit) -> tuple[str, str, str]:
    """The queue, the body and the options."""
    options = _named(job.enqueue.options) if job.enqueue.options else {}
    if "back_off" in options:
        ((kind, waits),) = options["back_off"].items()
        if kind == "Fixed":
            options["back_off"] = {"fixed_ms": waits[0]}
        else:
            options["back_off"] = {kind.lower(): dict(zip(_GROWING[kind], waits))}
    if job.headers:
        options["headers"] = dict(job.headers)
    if job.unique:
        options["unique"] = _named(job.unique)
    if job.keep_ms:
        options["keep_ms"] = job.keep_ms
    return job.enqueue.queue, job.enqueue.body.decode(), json.dumps(options)


def values_of_signal(queue: str, signal: Signal) -> tuple[str, str, str]:
    return queue, signal.value, json.dumps({"signal": {"unique": signal.unique, "name": signal.name}})


def _named(fields: wire.EnqueueOptions | wire.Unique) -> dict[str, Any]:
    return {name: value for name, value in zip(fields._fields, fields) if value}


def message_of(row: Row) -> Message:
    """The job or the signal of a row. This checks the types of its options, and the cluster checks their ranges."""
    if row.body is None:
        raise TooLarge(f"the body has more than {wire.VALUE_BYTES_MAX} bytes")
    if row.options is None:
        raise TooLarge(f"the options have more than {OPTIONS_BYTES_MAX} bytes")
    options = _parsed("the options", row.options)
    if isinstance(options, dict) and "signal" in options:
        return _signal_of(row.body, _members("options", options, {"signal": {}}))
    return _job_of(row.queue, row.body, _members("options", options, _OPTIONS))


def _parsed(what: str, text: str) -> object:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"{what} cannot be read as JSON: {error}") from error


def _signal_of(value: str, options: dict[str, Any]) -> Signal:
    given = _members("signal", options.get("signal"), _SIGNAL)
    found = _members("receiver", given.get("receiver", {}), {"queue": "", "id": 0})
    if "receiver" in options["signal"] and len(found) != len(Receiver._fields):
        raise InvalidArgument("only the relay writes the `receiver` of a signal: leave it out")
    signal = Signal(given.get("unique", ""), given.get("name", ""), value, Receiver(**found) if found else None)
    signal.check()
    _parsed("the value of a signal", value)
    return signal


def _job_of(queue: str, body: str, options: dict[str, Any]) -> wire.Submit:
    headers = options.pop("headers", {})
    unique = options.pop("unique", None)
    keep_ms = options.pop("keep_ms", 0)
    headers = _members("headers", headers, dict.fromkeys(headers, ""))
    if unique is not None:
        unique = {"key": "", **_members("unique", unique, _UNIQUE)}
        if unique.pop("again", False):
            headers[AGAIN_HEADER] = "1"
    if "back_off" in options:
        options["back_off"] = _back_off(options["back_off"])
    return wire.Submit(
        wire.Enqueue(queue, body.encode(), None, wire.EnqueueOptions(**options) if options else None),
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
