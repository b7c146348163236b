"""Sends one message: as an `Enqueue` if that has room for all its options, and otherwise as a `SendJob`.

Until that choice, every message is held as a `wire.Submit`, which has room for all options.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from .. import wire
from .._leases.hold import Duration, ms
from .._reporting import tracing
from ..locks import Held, if_token_of
from .options import JobOptions, options_to_wire, split, with_headers
from .partitions import Partitions, Sent, sent_to

if TYPE_CHECKING:
    from .job import Job

A = TypeVar("A")

# How the unique key of a schedule's jobs begins.
SCHEDULE_KEY_PREFIX = "schedule:"


def keep_to_wire(keep: Duration | None) -> int:
    """The end of a job is known for as long as its result is kept."""
    if keep is None:
        return 0
    # For the user, 0 means no limit. On the wire, it means that nothing is kept.
    return min(ms(keep), wire.TTL_MS_MAX) or wire.TTL_MS_MAX


def submission(
    queue: str, body: bytes, keep: Duration | None, options: JobOptions, if_token: Held | None = None, if_delivery: Job | None = None
) -> wire.Submit:
    """The job without its headers, which depend on the trace at the time of sending."""
    plain, unique = split(options)
    enqueue = wire.Enqueue(queue, body, if_token_of(if_token), options_to_wire(plain))
    return wire.Submit(enqueue, (), if_delivery.claim.named if if_delivery else None, unique, keep_to_wire(keep))


def partition_key(job: wire.Submit) -> str | None:
    """The text that chooses the partition, as `Submit::partition_key` of the Rust crate has it: empty for the first one, None for any."""
    options = job.enqueue.options
    unique = job.unique.key if job.unique else ""
    if options and options.key:
        return options.key
    if job.join or job.member or unique.startswith(SCHEDULE_KEY_PREFIX):
        return ""
    # A duplicate has to reach the partition of the first message.
    if unique:
        return unique
    if options and options.dedup_id:
        return options.dedup_id
    # Only the first partition is in the group of the lock or the job that a condition names.
    return "" if job.if_delivery or job.enqueue.if_token else None


async def send(partitions: Partitions, job: wire.Submit, options: JobOptions) -> Sent:
    attempt = partial(_attempt, partitions, job)
    if "headers" in options or "again" in options or tracing.is_on():
        return await with_headers(job.enqueue.queue, [job.enqueue.body], options, lambda headers: partitions.follow(partial(attempt, headers)))
    return await partitions.follow(partial(attempt, job.headers))


async def _attempt(partitions: Partitions, job: wire.Submit, headers: Sequence[wire.Header], count: int) -> Sent:
    enqueue = job.enqueue if count == 1 else job.enqueue._replace(queue=partitions.address(partition_key(job), count))
    caller, queue = partitions.caller, enqueue.queue
    is_plain = not (headers or job.unique or job.keep_ms or job.join or job.member or job.if_delivery)
    if is_plain:
        return sent_to(queue, await caller.call(enqueue))
    submit = wire.Submit(enqueue, headers, job.if_delivery, job.unique, job.keep_ms, job.join, job.member)
    answer = await caller.call(wire.SendJob(submit))
    return submitted_to(queue, answer.job, answer.reached)


def submitted_to(queue: str, answer: wire.Submitted, reached: wire.Durability | None = None) -> Sent:
    sent = sent_to(queue, wire.Enqueued(answer.id, answer.duplicate, None if answer.duplicate else reached))
    sent.running, sent.replaced = answer.running, answer.replaced
    return sent


async def together(calls: Sequence[Callable[[], Awaitable[A]]]) -> list[A]:
    """Makes the calls in batches. The first error ends that."""
    done: list[A] = []
    while len(done) < len(calls):
        # The first message goes alone: it opens the session and finds the partitions, which would reorder a batch.
        size = wire.BATCH_MAX if done else 1
        part = calls[len(done) : len(done) + size]
        for answer in await asyncio.gather(*(call() for call in part), return_exceptions=True):
            if isinstance(answer, BaseException):
                raise answer
            done.append(answer)
    return done
