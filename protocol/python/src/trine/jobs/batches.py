"""Sends many messages with one command. On an older cluster, each message is a command of its own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from .. import tracing, wire
from ..errors import NotColocated, NotDone, QueuePartitioned, TooLarge, TrineError, error_of
from .offers import unless_too_old
from .options import JobOptions, headers_to_wire, own_headers, with_headers
from .partitions import Partitions, Sent
from .sending import partition_key, send, submitted_to, together

A = TypeVar("A")

OFFER = "batches"


class Outgoing(NamedTuple):
    """A message and its options. The messages of one batch have the same queue and conditions."""

    job: wire.Submit
    options: JobOptions


def errors_of(refused: Sequence[wire.RefusedMessages]) -> dict[int, TrineError]:
    return {index: error_of(run.error) for run in refused for index in range(run.place, run.place + run.count)}


async def send_many(partitions: Partitions, messages: Sequence[Outgoing], *, atomic: bool = False) -> list[Sent]:
    """Sends messages in their order. The first error ends that. All messages of an atomic batch have the same options."""
    # A node would refuse it only after the earlier parts are stored, and count from the start of its part.
    for index, message in enumerate(messages):
        if (size := len(message.job.enqueue.body)) > wire.VALUE_BYTES_MAX:
            raise TooLarge(f"message {index}: body has {size} bytes, {wire.VALUE_BYTES_MAX} are allowed")
    if atomic and messages:
        job, options = messages[0]
        whole = partial(_send_whole, partitions, [message.job for message in messages])
        return await with_headers(job.enqueue.queue, options, lambda headers: partitions.follow(partial(whole, headers)))
    done: dict[int, Sent] = {}
    # A traced message has a span of its own, and goes without its trace if that does not fit.
    if not tracing.is_on():
        for part in in_parts(enumerate(map(_with_own_headers, messages)), _bytes_of, wire.BATCH_MAX, wire.ENQUEUE_BATCH_BYTES_MAX):
            await _send_part(partitions, dict(part), done)
            if any(index not in done for index, _ in part):
                break  # The cluster is too old.
    # During an upgrade, one partition may take its batch while another refuses.
    rest = [index for index in range(len(messages)) if index not in done]
    done.update(zip(rest, await together([partial(send, partitions, *messages[index]) for index in rest])))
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
    job = indexed[1].job
    return len(job.enqueue.body) + (sum(len(text.encode()) for header in job.headers for text in header) if job.headers else 0)


async def _send_part(partitions: Partitions, part: dict[int, Outgoing], done: dict[int, Sent]) -> None:
    """Adds the answer of each stored message to `done`, also if others fail."""

    async def to_partition(queue: str, indexes: list[int]) -> None:
        call = partial(partitions.caller.call, _batch(queue, [part[index].job for index in indexes]))
        answer = await unless_too_old(partitions.caller, OFFER, call)
        if answer is None:
            return
        errors = errors_of(answer.refused)
        done.update((index, sent) for at, (index, sent) in enumerate(zip(indexes, sent_of(queue, answer, len(indexes)))) if at not in errors)
        for at, error in errors.items():
            # A message waits for free space, unless a later one has overtaken it.
            if not isinstance(error, NotDone) or any(later in done and not done[later].duplicate for later in indexes[at:]):
                raise error
            done[indexes[at]] = await send(partitions, *part[indexes[at]])

    async def attempt(count: int) -> None:
        queues: dict[str, list[int]] = {}
        for index, (job, _) in part.items():
            if index not in done:
                queues.setdefault(partitions.address(partition_key(job) if count > 1 else None, count), []).append(index)
        ends = await asyncio.gather(*(to_partition(*of_queue) for of_queue in queues.items()), return_exceptions=True)
        # Only the refusal of a partition is safe to repeat, so any other error comes first.
        for error in sorted((end for end in ends if end), key=lambda end: isinstance(end, (QueuePartitioned, NotColocated))):
            raise error

    await partitions.follow(attempt)


async def _send_whole(partitions: Partitions, jobs: Sequence[wire.Submit], headers: Sequence[wire.Header], count: int) -> list[Sent]:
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
    return [submitted_to(queue, matched.get(index) or wire.Submitted(answer.first_id + index, False, False, 0), answer.reached) for index in range(count)]
