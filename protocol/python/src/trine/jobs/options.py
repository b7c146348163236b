"""The keyword options of `send`: their types, their checks, and their conversion to the wire, including the headers of a trace."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TypedDict, TypeVar, cast

from .. import wire
from .._client.requests import AGAIN_HEADER
from .._leases.conditions import missing_value
from .._leases.hold import Duration, ms
from .._reporting import tracing
from ..errors import InvalidArgument, TooLarge

A = TypeVar("A")

# This part of each wait is random, so that what failed together does not come back together.
JITTER_PERCENT = 20


class Options(TypedDict, total=False):
    """How a message is sent.

    priority: 0 to 31; higher priorities are delivered first.
    key: Messages with the same key are delivered in order, one at a time.
    delay: The earliest delivery, from now.
    at: The earliest delivery, as a point in time.
    ttl: The message expires if it is not delivered within this time.
    dedup_id: Another message with this id within the queue's window is not stored.
    tenant: The tenant that the message counts for, if the queue is fair.
    max_deliveries: The message is dead after this many deliveries; 0 for the maximum of the queue.
    max_attempts: Another name for `max_deliveries`.
    back_off: How long it waits after a failed delivery: one time, or the first and the longest of times that double.
    headers: Texts by name, 4 KiB in all, which every delivery has as they were sent.
    """

    priority: int
    key: str
    delay: Duration
    at: datetime
    ttl: Duration
    dedup_id: str
    tenant: str
    max_deliveries: int
    max_attempts: int
    back_off: Duration | tuple[Duration, Duration]
    headers: Mapping[str, str]


class JobOptions(Options, total=False):
    """How a job is sent: the `Options`, and these.

    unique: While a job of the queue with this key waits or runs, no second one is stored. For a task, it is a format with parameters.
    replace: The new job replaces one with its unique key that still waits, or else runs after it. With a `delay`, that debounces.
    latest: With `replace`: the delay ends at most this long after the first of the replaced jobs was sent; by default ten delays, and at
        least a minute.
    again: If the job with its unique key has begun, this one runs after it. Any number of sends meanwhile give one more run.
    """

    unique: str
    replace: bool
    latest: Duration
    again: bool


O = TypeVar("O", bound=Options)
# The names of the options that concern a unique key.
UNIQUE = JobOptions.__annotations__.keys() - Options.__annotations__.keys()


def checked(options: O, kind: type = Options) -> O:
    """The options, with `max_attempts` as `max_deliveries`."""
    if unknown := options.keys() - kind.__annotations__.keys():
        if unknown & {"rate", "rate_limit", "in_flight_max", "limit_by"}:
            raise TypeError("a limit belongs to a queue, and holds for all its tasks and workers: `await t.queue(NAME).amend(rate='10/s')`")
        raise TypeError(f"unknown options: {', '.join(sorted(unknown))}; there are {', '.join(kind.__annotations__)}")
    if not options.get("dedup_id", True):
        raise missing_value("dedup_id", options["dedup_id"])
    if options.get("unique", "") is None:
        raise missing_value("unique", None)
    if "max_attempts" not in options:
        return options
    renamed: dict[str, object] = dict(options)
    attempts = renamed.pop("max_attempts")
    deliveries = renamed.setdefault("max_deliveries", attempts)
    if deliveries != attempts:
        raise ValueError(f"max_attempts={attempts} and max_deliveries={deliveries} are the same option: give one of them")
    return cast("O", renamed)


def check_unique_key(options: JobOptions) -> None:
    """Refuses an empty key. That only has a meaning for a task with a key of its own, which it clears."""
    if options.get("unique") == "":
        raise missing_value("unique", "")


def split(options: JobOptions) -> tuple[Options, wire.Unique | None]:
    """The options that any message has, and the unique key."""
    if not options or UNIQUE.isdisjoint(checked(options, JobOptions)):
        return options, None
    unique = wire.Unique(options.get("unique", ""), options.get("replace", False), ms(options.get("latest", 0)))
    if "unique" not in options and (any(unique) or options.get("again")):
        raise ValueError("`replace`, `latest` and `again` belong to a job with a key: add `unique`")
    plain = cast("Options", {name: value for name, value in options.items() if name not in UNIQUE})
    return plain, (unique if unique.key else None)


def back_off_to_wire(asked: Duration | tuple[Duration, Duration]) -> wire.BackOff:
    if isinstance(asked, tuple):
        return {"Exponential": (ms(asked[0]), ms(asked[1]), JITTER_PERCENT)}
    return {"Fixed": (ms(asked),)}


def options_to_wire(options: Options) -> wire.EnqueueOptions | None:
    if not options:
        return None
    options = checked(options)
    if options.keys() == {"headers"}:
        return None
    return wire.EnqueueOptions(
        options.get("priority", 0),
        options.get("key", ""),
        options.get("tenant", ""),
        ms(options.get("delay", 0)),
        round(options["at"].timestamp() * 1000) if "at" in options else 0,
        ms(options.get("ttl", 0)),
        options.get("dedup_id", ""),
        options.get("max_deliveries", 0),
        back_off_to_wire(options["back_off"]) if "back_off" in options else None,
    )


def headers_to_wire(headers: Mapping[str, str]) -> list[wire.Header]:
    for name, value in headers.items():
        if not isinstance(name, str) or not isinstance(value, str):
            raise TypeError(f"the name and the value of a header are texts, not {name!r:.100} and {value!r:.100}")
    return [wire.Header(name, value) for name, value in headers.items()]


def own_headers(options: Options) -> Mapping[str, str]:
    """The headers that the options ask for."""
    own = options.get("headers") or {}
    return {**own, AGAIN_HEADER: "1"} if options.get("again") and options.get("unique") else own


async def with_headers(queue: str, bodies: Iterable[bytes], options: Options, send: Callable[[Sequence[wire.Header]], Awaitable[A]]) -> A:
    """Sends a message with its own headers and those of the current trace."""
    own = own_headers(options)
    with tracing.sending(queue, tracing.task_of(bodies)) as of_trace:
        for added in tracing.choices(of_trace, own):
            # The headers may not fit. The message matters more than its trace and baggage.
            with suppress(InvalidArgument, TooLarge):
                return await send(headers_to_wire({**added, **own}))
        return await send(headers_to_wire(own))
