"""`send_many`: cuts messages into parts that fit one `EnqueueBatch`, and sends each part to its partitions.

While tracing is on, each message is a command of its own. Messages are known throughout by their index in the caller's list, so that
none is sent twice when a part has to start over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from .. import wire
from .._client.order import BATCH_POSITION, BatchPosition
from .._reporting import tracing
from ..errors import NotColocated, NotDone, QueuePartitioned, TooLarge, TrineError, error_of
from .options import JobOptions, headers_to_wire, own_headers, with_headers
from .partitions import Partitions, Sent
from .sending import partition_key, send, submitted_to, together

A = TypeVar("A")


class Outgoing(NamedTuple):
    """A message and its options. The messages of one batch have the same queue and conditions."""

    job: wire.Submit
    options: JobOptions


def errors_of(refused: Sequence[wire.RefusedMessages]) -> dict[int, TrineError]:
    """The error of each refused message, by its position in the batch. The wire has one entry for each run of neighbours."""
    return {index: error_of(run.error) for run in refused for index in range(run.place, run.place + run.count)}


async def send_many(partitions: Partitions, messages: Sequence[Outgoing], *, atomic: bool = False) -> list[Sent]:
    """Sends messages in their order. The first error ends that. All messages of an atomic batch have the same options."""
    # A node would refuse a large body only after the earlier parts are stored, and count its index from the start of its part.
    for index, message in enumerate(messages):
        if (size := len(message.job.enqueue.body)) > wire.VALUE_BYTES_MAX:
            raise TooLarge(f"message {index}: body has {size} bytes, {wire.VALUE_BYTES_MAX} are allowed")
    if atomic and messages:
        job, options = messages[0]
        whole = partial(_send_whole, partitions, [message.job for message in messages])
        bodies = (message.job.enqueue.body for message in messages)
        return await with_headers(job.enqueue.queue, bodies, options, lambda headers: partitions.follow(partial(whole, headers)))
    # A traced message has a span of its own, and goes without its trace if that does not fit.
    if tracing.is_on():
        return await together([partial(send, partitions, *message) for message in messages])
    done: dict[int, Sent] = {}
    indexed = enumerate(map(_with_own_headers, messages))
    for part in in_parts(indexed, _bytes_of, wire.BATCH_MAX, wire.ENQUEUE_BATCH_BYTES_MAX):
        await _send_part(partitions, dict(part), done)
    return [done[index] for index in range(len(messages))]


def in_parts(elements: Iterable[A], bytes_of: Callable[[A], int], count_max: int, bytes_max: int) -> Iterator[list[A]]:
    """As many elements at a time as one command takes."""
    part: list[A] = []
    total = 0
    for element in elements:
        size = bytes_of(element)
        if part and (len(part) == count_max or total + size > bytes_max):
            yield part
            part, total = [], 0
        part.append(element)
        total += size
    if part:
        yield part


def _with_own_headers(message: Outgoing) -> Outgoing:
    headers = own_headers(message.options)
    return Outgoing(message.job._replace(headers=headers_to_wire(headers)), message.options) if headers else message


def _bytes_of(indexed: tuple[int, Outgoing]) -> int:
    _, (job, _) = indexed
    header_bytes = sum(len(text.encode()) for header in job.headers for text in header) if job.headers else 0
    return len(job.enqueue.body) + header_bytes


async def _send_part(partitions: Partitions, part: dict[int, Outgoing], done: dict[int, Sent]) -> None:
    """Adds the answer of each stored message to `done`, also if others fail."""

    async def to_partition(queue: str, indexes: list[int]) -> None:
        # `gather` runs this in a task of its own, so the variable ends with it.
        in_line = BatchPosition(queue)
        BATCH_POSITION.set(in_line)
        answer = await partitions.caller.call(_batch(queue, [part[index].job for index in indexes]))
        errors = errors_of(answer.refused)
        for position, sent in enumerate(sent_of(queue, answer, len(indexes))):
            if position not in errors:
                done[indexes[position]] = sent
        for position, error in errors.items():
            # A refused message is sent alone, which waits for free space. If a later one is stored already, that would swap them.
            is_overtaken = any(later in done and not done[later].duplicate for later in indexes[position:])
            if is_overtaken or not isinstance(error, NotDone):
                raise error
            index = indexes[position]
            in_line.refusal = error
            done[index] = await send(partitions, *part[index])

    async def attempt(count: int) -> None:
        queues: dict[str, list[int]] = {}
        for index, (job, _) in part.items():
            if index not in done:
                queue = partitions.address(partition_key(job) if count > 1 else None, count)
                queues.setdefault(queue, []).append(index)
        outcomes = await asyncio.gather(*(to_partition(queue, indexes) for queue, indexes in queues.items()), return_exceptions=True)
        errors = [error for error in outcomes if error]
        if errors:
            # `follow` starts over after a refused partition. That is not safe after any other error, so such an error comes first.
            others = [error for error in errors if not isinstance(error, (QueuePartitioned, NotColocated))]
            raise (others or errors)[0]

    await partitions.follow(attempt)


async def _send_whole(partitions: Partitions, jobs: Sequence[wire.Submit], headers: Sequence[wire.Header], count: int) -> list[Sent]:
    """Sends an atomic batch to the partition of its first message. `count` is the number of partitions."""
    queue = partitions.address(partition_key(jobs[0]), count)
    batch = _batch(queue, [job._replace(headers=headers) for job in jobs])
    return sent_of(queue, await partitions.caller.call(batch._replace(atomic=True)), len(jobs))


def _batch(queue: str, jobs: Sequence[wire.Submit]) -> wire.EnqueueBatch:
    def message(job: wire.Submit) -> wire.BatchMessage:
        is_job = job.unique or job.keep_ms or job.join or job.member
        of_job = wire.BatchJob(job.unique, job.keep_ms, job.join, job.member) if is_job else None
        return wire.BatchMessage(job.enqueue.body, job.headers, job.enqueue.options, of_job)

    return wire.EnqueueBatch(queue, [message(job) for job in jobs], False, jobs[0].enqueue.if_token, jobs[0].if_delivery)


def sent_of(queue: str, answer: wire.EnqueuedBatch, count: int) -> list[Sent]:
    """The answer of each message, if it was not refused."""
    matched = {message.place: message.submitted for message in answer.matched}
    # The answer lists only the messages that have met an earlier job. The ids of the others follow from their positions.
    submitted = (matched.get(index) or wire.Submitted(answer.first_id + index, False, False, 0) for index in range(count))
    return [submitted_to(queue, one, answer.reached) for one in submitted]
