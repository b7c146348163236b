"""The limits of each field, as the `specs!` of the Rust crate state them. `tests/test_refusals.py` compares them with a cluster's."""

from __future__ import annotations

from collections.abc import Sequence, Sized
from typing import Any

from .. import wire
from ..errors import InvalidArgument, TooLarge, UnknownCommand
from ..jobs.job import INSTANT_HEADER, SCHEDULE_HEADER
from ..routes import writes_of
from .limits import amended
from .shapes import SHAPES

U64_MAX = 2**64 - 1
# A text has one byte at least and so many at most, unless its field is in `MAY_BE_EMPTY`.
BYTES_MAX = {
    **dict.fromkeys(["queue", "lock", "also", "client", "resource"], wire.NAME_BYTES_MAX),
    **dict.fromkeys(["UnfencePrefix.prefix", "ListFences.prefix", "ListFences.after"], wire.NAME_BYTES_MAX),
    **dict.fromkeys(["key", "keys", "prefix", "after"], wire.KEY_BYTES_MAX),
    **dict.fromkeys(["EnqueueOptions.key", "RedriveFilter.key"], wire.ORDER_KEY_BYTES_MAX),
    **dict.fromkeys(["body", "value", "Body"], wire.VALUE_BYTES_MAX),
    **dict.fromkeys(["consumer", "Consumer"], wire.CONSUMER_BYTES_MAX),
    **dict.fromkeys(["Header.name", "Header.value"], wire.ENQUEUE_BATCH_BYTES_MAX),
    **dict.fromkeys(["Unique.key", "Unique"], wire.UNIQUE_KEY_BYTES_MAX),
    **dict.fromkeys(["schedule", "after_schedule", "source"], wire.SCHEDULE_NAME_BYTES_MAX),
    **dict.fromkeys(["queue_prefix", "after_queue"], wire.NAME_BYTES_MAX),
    **dict.fromkeys(["cron", "zone"], wire.CRON_BYTES_MAX),
    "Schedule.body": wire.SCHEDULE_BODY_BYTES_MAX,
    "tenant": wire.TENANT_BYTES_MAX,
    "dedup_id": wire.DEDUP_ID_BYTES_MAX,
    "content_type": wire.CONTENT_TYPE_BYTES_MAX,
    "note": wire.NOTE_BYTES_MAX,
    "left": wire.LEFT_BYTES_MAX,
}
MAY_BE_EMPTY = {
    "EnqueueOptions.key", "RedriveFilter.key", "ListKeys.prefix", "Header.value", "after", "body", "value", "Body", "consumer", "tenant",
    "dedup_id", "content_type", "note", "left", "Schedule.body", "ListSchedules.schedule", "after_schedule", "after_queue", "queue_prefix",
    "source", "cron", "zone", "ListFences.prefix", "ListFences.after",
}
# The lowest and the highest value of a number, or length of a list.
BOUNDS = {
    **dict.fromkeys(["visibility_ms", "Nack.delay_ms", "ms", "step_ms", "first_ms", "max_ms"], (0, wire.VISIBILITY_MS_MAX)),
    **dict.fromkeys(["Dequeue.count_max", "Peek.count_max", "ids"], (0, wire.BATCH_MAX)),
    **dict.fromkeys(["IfToken.token", "Fence.token", "FenceFor.token"], (1, U64_MAX)),
    **dict.fromkeys(["keys", "puts", "writes"], (1, wire.MULTI_MAX)),
    **dict.fromkeys(["Permits.count", "Permits.of"], (1, wire.PERMITS_MAX)),
    "priority": (0, wire.PRIORITY_MAX),
    "jitter_percent": (0, 100),
    **dict.fromkeys(["Dequeue.wait_ms", "ShowJob.wait_ms"], (0, wire.WAIT_MS_MAX)),
    **dict.fromkeys(["keep_ms", "latest_ms", "Snooze.delay_ms", "for_ms", "every_ms", "dead_ms_max"], (0, wire.TTL_MS_MAX)),
    "members": (0, wire.JOIN_MEMBERS_MAX),
    "settings": (0, wire.SETTINGS_MAX),
    **dict.fromkeys(["receipts", "EnqueueBatch.messages"], (1, wire.BATCH_MAX)),
    "headers": (0, wire.HEADERS_MAX),
    "dedup_window_ms": (0, wire.DEDUP_WINDOW_MS_MAX),
    "key_in_flight_max": (0, wire.KEY_IN_FLIGHT_MAX),
    "partitions": (0, wire.PARTITIONS_MAX),
    "weights": (0, wire.WEIGHTS_MAX),
    "weight": (1, wire.WEIGHT_MAX),
    "Redrive.count_max": (0, wire.REDRIVE_MAX),
    "lease_ms": (1, wire.LEASE_MS_MAX),
    "Acquire.delay_ms": (0, wire.LOCK_DELAY_MS_MAX),
    "also": (0, wire.LOCKS_TOGETHER_MAX - 1),
    "AddExpiring.ttl_ms": (1, wire.TTL_MS_MAX),
    "GetOrFill.lease_ms": (1, wire.FILL_MS_MAX),
    **dict.fromkeys(["Put.ttl_ms", "FenceFor.ttl_ms"], (0, wire.TTL_MS_MAX)),
}
# The fields and settings that the cluster in memory does not model.
NEED_A_SERVER = {"if_queue", "in_time", "keeps_declaration", "DeadTo", "Attribute", "NoAttribute"}


def check(request: Any) -> None:
    """Raises `InvalidArgument` or `TooLarge` for a decoded request that no node executes, and `UnknownCommand` for one that only nodes do."""
    _check_value("", "", request)


def _check_value(owner: str, field: str, value: Any) -> None:
    """A rule for `Owner.field` comes before one for every field of that name."""
    full = f"{owner}.{field}"
    if value and (named := next(iter(value)) if isinstance(value, dict) and field == "settings" else field) in NEED_A_SERVER:
        raise UnknownCommand(f"{named} is not there without a server: test it on `trine up`")
    if isinstance(value, dict) and field == "settings":
        policy, limits = amended(wire.Policy(), wire.QueueLimits(), [value])
        check(policy)
        check(limits)
    elif isinstance(value, dict):
        ((case, content),) = value.items()
        if type(content) is tuple:
            for name, part in zip(_fields_of(case), content):
                _check_value(case, name, part)
        else:
            _check_value("", case, content)
    elif hasattr(value, "_fields"):
        for name, part in zip(value._fields, value):
            _check_value(type(value).__name__, name, part)
        _check_together(value)
    elif isinstance(value, (str, bytes)):
        if (rule := full if full in BYTES_MAX else field) in BYTES_MAX:
            _holds(bool(value) or full in MAY_BE_EMPTY or rule in MAY_BE_EMPTY, f"{field} is empty")
            _at_most(field, _bytes(value), BYTES_MAX[rule])
    elif value is not None:
        if bounds := BOUNDS.get(full) or BOUNDS.get(field):
            what, number = (f"the number of {field}", len(value)) if isinstance(value, tuple) else (field, value)
            _holds(bounds[0] <= number <= bounds[1], f"{what} is {number}, {bounds[0]} to {bounds[1]} are allowed")
        for element in value if isinstance(value, tuple) else ():
            if not isinstance(element, int):
                _check_value(owner, field, element)


def _fields_of(case: str) -> list[str]:
    return [name for enum in ("BackOff", "Mode") for name in SHAPES[enum]["cases"].get(case, {"fields": ()})["fields"]]


def _check_together(part: Any) -> None:
    """The rules that concern several fields."""
    if isinstance(part, (wire.Acquire, wire.Release, wire.Renew)):
        _unique("lock", [part.lock, *part.also])
    match part:
        case wire.Acquire(mode={"Permits": (count, of)}):
            _holds(count <= of, f"count is {count}, 1 to {of} are allowed")
        case wire.Policy():
            _unique("tenant", [weight.tenant for weight in part.weights])
        case wire.MultiPut():
            _at_most("values", sum(len(put.value) for put in part.puts), wire.MULTI_BYTES_MAX)
        case wire.WriteKeys():
            _at_most("the batch", sum(len(getattr(write, "value", b"")) for write in writes_of(part)), wire.MULTI_BYTES_MAX)
            _unique("key", [write.key for write in writes_of(part) if part.atomic])
        case wire.HandOff():
            _holds(any(part), "a hand-off does nothing: an ack, an enqueue or a lock is to be named")
        case wire.Transact():
            _holds(bool(part.enqueue) or not part.headers, "headers belong to a message: add an enqueue")
            steps = part.ack, part.enqueue, part.lock, part.fence, part.write
            _holds(any(steps), "the transaction has no step: add an ack, an enqueue, a lock, a fence or a write")
            _check_headers(part.headers)
        case wire.Submit():
            _check_headers(part.headers)
            _check_job(part)
        case wire.BatchMessage():
            _check_headers(part.headers, wire.ENQUEUE_BATCH_BYTES_MAX - len(part.body))
            _check_job(wire.Submit(wire.Enqueue("", b"", None, part.options), (), None, *part.job or ()))
        case wire.EnqueueBatch():
            meets_jobs = any(job.unique or job.join or job.member for message in part.messages if (job := message.job))
            _holds(not (part.atomic and meets_jobs), "an atomic batch has no unique job, no join and no member of one: leave atomic out")
            texts = [text for message in part.messages for header in message.headers for text in header]
            _at_most("the batch", sum(map(_bytes, texts)) + sum(len(message.body) for message in part.messages), wire.ENQUEUE_BATCH_BYTES_MAX)
        case wire.AckAndDequeue():
            _holds(not part.dequeue.wait_ms, "this step does not wait: set wait_ms to 0, and wait with a Dequeue")
        case wire.Rate():
            _holds(part.count <= wire.RATE_COUNT_MAX, f"the count of the rate is {part.count}, 1 to {wire.RATE_COUNT_MAX} are allowed")
            least, most = wire.RATE_PERIOD_MS_MIN, wire.RATE_PERIOD_MS_MAX
            _holds(least <= part.per_ms <= most, f"per_ms of the rate is {part.per_ms}, {least} to {most} are allowed")
        case wire.Hold():
            _holds(bool(part.subject) != (part.by == "Queue"), "a hold of a key or a tenant names it in subject, and a hold of the queue names none")
            _at_most("subject", _bytes(part.subject), wire.ORDER_KEY_BYTES_MAX if part.by == "Key" else wire.TENANT_BYTES_MAX)
        case wire.Timing():
            _holds(bool(part.cron) != bool(part.every_ms), "a schedule has either a cron expression or an interval")
            _holds(not (part.every_ms and part.zone), "an interval is the same in every zone: leave the zone out")
            _holds(not 0 < part.every_ms < wire.EVERY_MS_MIN, f"every_ms is {part.every_ms}, at least {wire.EVERY_MS_MIN} are needed")
        case wire.PutSchedule(definition=wire.Schedule(options=options, headers=headers)):
            _holds(not (options and (options.at_ms or options.dedup_id)), "the message of a schedule has no at_ms and no dedup_id")
            added = wire.Header(SCHEDULE_HEADER, part.schedule), wire.Header(INSTANT_HEADER, str(U64_MAX))
            check(wire.Submit(wire.Enqueue(part.queue, b""), (*headers, *added)))


def _check_headers(headers: Sequence[wire.Header], bytes_max: int = wire.HEADERS_BYTES_MAX) -> None:
    _at_most("the list of headers", sum(_bytes(text) for header in headers for text in header), bytes_max)
    _unique("header", [header.name for header in headers])


def _check_job(job: wire.Submit) -> None:
    options = job.enqueue.options or wire.EnqueueOptions()
    if job.unique:
        _holds(job.unique.replace or not job.unique.latest_ms, "a latest time belongs to a job that replaces: add replace")
        _holds(not (job.unique.replace and job.join), "a join cannot replace a job: leave replace out")
    _holds(not (job.join and (options.delay_ms or options.at_ms)), "a join waits for its members, and not for a time: delay the members")
    _holds(not (job.member and (job.unique or options.dedup_id)), "a member of a join has no unique key and no dedup_id: give them to the join")


def _bytes(value: Sized) -> int:
    return len(value.encode() if isinstance(value, str) else value)


def _holds(condition: bool, message: str) -> None:
    if not condition:
        raise InvalidArgument(message)


def _at_most(field: str, size: int, bytes_max: int) -> None:
    if size > bytes_max:
        raise TooLarge(f"{field} has {size} bytes, {bytes_max} are allowed")


def _unique(what: str, names: list[str]) -> None:
    for place, name in enumerate(names):
        _holds(name not in names[:place], f"{what} '{name}' is named twice, once is allowed")
