"""Validates a request for the deprecated in-memory cluster, as a node does before it looks at any state.

It checks the bounds of each field, the rules between fields, and that all names are in one group. `tests/test_refusals.py` compares the
errors with those of real nodes.
"""

from __future__ import annotations

from collections.abc import Sequence, Sized
from typing import Any, TypeVar

from .. import wire
from ..errors import InvalidArgument, NotColocated, TooLarge
from ..jobs.job import FIRE_TIME_HEADER, SCHEDULE_HEADER
from ..jobs.table import FIELDS
from ..placement import partition, placement_key, tag_of
from ..requests import names_of, runs_again, writes_of
from .decode import RANGES, decode
from .shapes import BOUNDS

R = TypeVar("R")


def accepted(sent: R) -> R:
    """The request as a node reads it. Raises the error of a node, and `UnknownCommand` for a request that only nodes execute."""
    parts = decode(sent)
    for name, part in parts:
        field = name.removesuffix(".*").rpartition(".")[2]
        if name in BOUNDS:
            _check_bounds(FIELDS.get(field, field), part, *BOUNDS[name])
        _check_together(part)
    request: R = parts[-1][1]
    _check_colocated(request)
    return request


def _check_bounds(field: str, part: Any, least: int, most: int) -> None:
    if isinstance(part, (str, bytes)):
        _require(len(part) >= least, f"{field} is empty")
        _at_most(field, _bytes(part), most)
    else:
        what, number = (f"the number of {field}", len(part)) if isinstance(part, tuple) else (field, part)
        _require(least <= number <= most, f"{what} is {number}, {least} to {most} are allowed")


def _check_colocated(request: Any) -> None:
    if isinstance(request, wire.MultiPut) or (isinstance(request, wire.WriteKeys) and not request.atomic):
        for write in request.puts if isinstance(request, wire.MultiPut) else writes_of(request):
            _check_colocated(write)
        return
    # Names without a common tag may still share a group of a real cluster, by chance. Here a missing tag is found in any case.
    names = list(names_of(request))
    for kind, name in names[1:]:
        if not _tags(kind, name) & _tags(*names[0]):
            what = f"{names[0][0]} '{names[0][1]}' and {kind} '{name}'"
            raise NotColocated(f"{what} belong to different groups; give them a common {{tag}}", 0, name)


def _tags(kind: str, name: str) -> set[str]:
    """The tags, without braces, that certainly lead to the group of a name."""
    if kind != "queue":
        return {placement_key(kind, name)}
    # Only partition 0 is in the group of the queue's own name.
    tags = {tag_of(name, 1)[1:-1]}
    _, number = partition(name)
    if number == 0:
        tags.add(placement_key(kind, name))
    return tags


def _check_together(part: Any) -> None:
    """The rules that concern several fields."""
    if isinstance(part, (wire.Acquire, wire.Release, wire.Renew)):
        _unique("lock", [part.lock, *part.also])
    match part:
        case wire.Acquire(mode={"Permits": (count, of)}):
            _check_bounds("count", count, 1, of)
        case wire.Policy():
            _unique("tenant", [weight.tenant for weight in part.weights])
        case wire.MultiPut():
            _at_most("values", sum(len(put.value) for put in part.puts), wire.MULTI_BYTES_MAX)
        case wire.WriteKeys():
            _at_most("the batch", sum(len(getattr(write, "value", b"")) for write in writes_of(part)), wire.MULTI_BYTES_MAX)
            _unique("key", [write.key for write in writes_of(part) if part.atomic])
        case wire.WriteKey(write={**cases}):
            write: Any = next(iter(cases.values()))
            is_put = isinstance(write, wire.Put)
            _require(not (is_put and write.fill), "a put under a fill lease cannot have write_back or keep_ttl: send a plain put")
            _require(not (part.write_back and write.through), "a write cannot have both through and write_back: leave one of them out")
            _require(not part.keep_ttl or (is_put and not write.ttl_ms), "keep_ttl applies only to a put without ttl_ms")
        case wire.HandOff():
            _require(any(part), "a hand-off does nothing: an ack, an enqueue or a lock is to be named")
        case wire.Transact():
            _require(bool(part.enqueue) or not part.headers, "headers belong to a message: add an enqueue")
            steps = part.ack, part.enqueue, part.lock, part.fence, part.write
            _require(any(steps), "the transaction has no step: add an ack, an enqueue, a lock, a fence or a write")
            _check_headers(part.headers)
        case wire.Submit():
            _check_headers(part.headers)
            _check_job(part)
        case wire.BatchMessage():
            _check_headers(part.headers, wire.ENQUEUE_BATCH_BYTES_MAX - len(part.body))
            _check_job(wire.Submit(wire.Enqueue("", b"", None, part.options), part.headers, None, *part.job or ()))
        case wire.EnqueueBatch():
            meets_jobs = any(job.unique or job.join or job.member for message in part.messages if (job := message.job))
            _require(not (part.atomic and meets_jobs), "an atomic batch has no unique job, no join and no member of one: leave atomic out")
            texts = [text for message in part.messages for header in message.headers for text in header]
            _at_most("the batch", sum(map(_bytes, texts)) + sum(len(message.body) for message in part.messages), wire.ENQUEUE_BATCH_BYTES_MAX)
        case wire.AckAndDequeue():
            _require(not part.dequeue.wait_ms, "this step does not wait: set wait_ms to 0, and wait with a Dequeue")
        case wire.Rate(count, per_ms) if count:
            _check_bounds("per_ms of the rate", per_ms, wire.RATE_PERIOD_MS_MIN, wire.RATE_PERIOD_MS_MAX)
        case wire.Hold():
            _require(bool(part.subject) != (part.by == "Queue"), "a hold of a key or a tenant names it in subject, and a hold of the queue names none")
            _at_most("subject", _bytes(part.subject), wire.ORDER_KEY_BYTES_MAX if part.by == "Key" else wire.TENANT_BYTES_MAX)
        case wire.Timing():
            _require(bool(part.cron) != bool(part.every_ms), "a schedule has either a cron expression or an interval")
            _require(not (part.every_ms and part.zone), "an interval is the same in every zone: leave the zone out")
            _require(not 0 < part.every_ms < wire.EVERY_MS_MIN, f"every_ms is {part.every_ms}, at least {wire.EVERY_MS_MIN} are needed")
        case wire.ScheduleWindow():
            _require(not 0 < part.end_ms < part.start_ms, "the schedule ends before its start: give a later end, or none")
        case wire.PutSchedule(definition=wire.Schedule(options=options, headers=headers)):
            _require(not (options and (options.at_ms or options.dedup_id)), "the message of a schedule has no at_ms and no dedup_id")
            added = wire.Header(SCHEDULE_HEADER, part.schedule), wire.Header(FIRE_TIME_HEADER, str(RANGES["u64"][-1]))
            _check_headers((*headers, *added))


def _check_headers(headers: Sequence[wire.Header], bytes_max: int = wire.HEADERS_BYTES_MAX) -> None:
    _check_bounds("headers", tuple(headers), 0, wire.HEADERS_MAX)
    _at_most("the list of headers", sum(_bytes(text) for header in headers for text in header), bytes_max)
    _unique("header", [header.name for header in headers])


def _check_job(job: wire.Submit) -> None:
    options = job.enqueue.options or wire.EnqueueOptions()
    if job.unique:
        _require(job.unique.replace or not job.unique.latest_ms, "a latest time belongs to a job that replaces: add replace")
        _require(not (job.unique.replace and job.join), "a join cannot replace a job: leave replace out")
        _require(not (job.join and runs_again(job.unique, job.headers)), "a join cannot follow a running job: leave again out")
    _require(not (job.join and (options.delay_ms or options.at_ms)), "a join waits for its members, and not for a time: delay the members")
    _require(not (job.member and (job.unique or options.dedup_id)), "a member of a join has no unique key and no dedup_id: give them to the join")


def _bytes(value: Sized) -> int:
    return len(value.encode() if isinstance(value, str) else value)


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise InvalidArgument(message)


def _at_most(field: str, size: int, bytes_max: int) -> None:
    if size > bytes_max:
        raise TooLarge(f"{field} has {size} bytes, {bytes_max} are allowed")


def _unique(what: str, names: list[str]) -> None:
    for index, name in enumerate(names):
        _require(name not in names[:index], f"{what} '{name}' is named twice, once is allowed")
