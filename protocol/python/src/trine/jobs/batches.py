"""Sends many messages with one command. On an older cluster, each message is a command of its own."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from .. import tracing, wire
from ..errors import InvalidArgument, NotColocated, NotDone, QueuePartitioned, TooLarge, TrineError, UnknownCommand, error_of
from .offers import if_offered, is_too_old
from .options import JobOptions, headers_to_wire, with_headers
from .partitions import Partitions, Sent
from .sending import partition_key, send, submitted_to, together

OFFER = ("", "batches")


class Outgoing(NamedTuple):
    """A message and its options. The messages of one batch have the same queue and conditions."""

    job: wire.Submit
    options: JobOptions


def errors_of(refused: Sequence[wire.RefusedMessages]) -> dict[int, TrineError]:
    return {place: error_of(run.error) for run in refused for place in range(run.place, run.place + run.count)}


async def send_many(partitions: Partitions, messages: Sequence[Outgoing], *, atomic: bool = False) -> list[Sent]:
    """Sends messages in their order. The first error ends that. All messages of an atomic batch have the same options."""
    # A node would refuse it only after the earlier parts are stored, and count from the start of its part.
    for place, message in enumerate(messages):
        if (size := len(message.job.enqueue.body)) > wire.VALUE_BYTES_MAX:
            raise TooLarge(f"message {place}: body has {size} bytes, {wire.VALUE_BYTES_MAX} are allowed")
    if atomic and messages:
        job, options = messages[0]
        whole = partial(_send_whole, partitions, [message.job for message in messages])
        return await with_headers(job.enqueue.queue, options, lambda headers: partitions.follow(partial(whole, headers)))
    done: dict[int, Sent] = {}
    # A traced message has a span of its own, and goes without its trace if there is no room for it.
    for part in () if tracing.is_on() else _parts(messages):
        try:
            await _send_part(partitions, part, done)
        except (UnknownCommand, InvalidArgument) as error:
            if not is_too_old(error):
                raise
            break
    # During an upgrade, one partition may take its batch while another refuses.
    rest = [place for place in range(len(messages)) if place not in done]
    done.update(zip(rest, await together([partial(send, partitions, *messages[place]) for place in rest])))
    return [done[place] for place in range(len(messages))]


def _parts(messages: Sequence[Outgoing]) -> Iterator[dict[int, Outgoing]]:
    """As many messages at a time as one command takes, by their places, each with its headers."""
    part: dict[int, Outgoing] = {}
    total = 0
    for place, message in enumerate(messages):
        size = len(message.job.enqueue.body)
        if "headers" in message.options:
            headers = headers_to_wire(message.options["headers"] or {})
            message = Outgoing(message.job._replace(headers=headers), message.options)
            size += sum(len(text.encode()) for header in headers for text in header)
        if part and (len(part) == wire.BATCH_MAX or total + size > wire.ENQUEUE_BATCH_BYTES_MAX):
            yield part
            part, total = {}, 0
        part[place] = message
        total += size
    if part:
        yield part


async def _send_part(partitions: Partitions, part: dict[int, Outgoing], done: dict[int, Sent]) -> None:
    """Adds the answer of each stored message to `done`, also if others fail."""

    async def to_partition(queue: str, places: list[int]) -> None:
        call = partial(partitions.caller.call, _batch(queue, [part[place].job for place in places]))
        answer = await if_offered(partitions.caller, OFFER, call, is_level_only=True)
        errors = errors_of(answer.refused)
        done.update((place, sent) for at, (place, sent) in enumerate(zip(places, _sent(queue, answer, len(places)))) if at not in errors)
        for at, error in errors.items():
            # A message waits for room, unless a later one has overtaken it.
            if not isinstance(error, NotDone) or any(later in done and not done[later].duplicate for later in places[at:]):
                raise error
            done[places[at]] = await send(partitions, *part[places[at]])

    async def attempt(count: int) -> None:
        queues: dict[str, list[int]] = {}
        for place, (job, _) in part.items():
            if place not in done:
                queues.setdefault(partitions.address(partition_key(job) if count > 1 else None, count), []).append(place)
        ends = await asyncio.gather(*(to_partition(*of_queue) for of_queue in queues.items()), return_exceptions=True)
        # Only the refusal of a partition or of an older cluster is safe to repeat, so any other error comes first.
        for error in sorted((end for end in ends if end), key=lambda end: isinstance(end, (QueuePartitioned, NotColocated)) or is_too_old(end)):
            raise error

    await partitions.follow(attempt)


async def _send_whole(partitions: Partitions, jobs: Sequence[wire.Submit], headers: Sequence[wire.Header], count: int) -> list[Sent]:
    queue = partitions.address(partition_key(jobs[0]), count)
    batch = _batch(queue, [job._replace(headers=headers) for job in jobs])
    return _sent(queue, await partitions.caller.call(batch._replace(atomic=True)), len(jobs))


def _batch(queue: str, jobs: Sequence[wire.Submit]) -> wire.EnqueueBatch:
    def message(job: wire.Submit) -> wire.BatchMessage:
        is_job = job.unique or job.keep_ms or job.join or job.member
        of_job = wire.BatchJob(job.unique, job.keep_ms, job.join, job.member) if is_job else None
        return wire.BatchMessage(job.enqueue.body, job.headers, job.enqueue.options, of_job)

    return wire.EnqueueBatch(queue, [message(job) for job in jobs], False, jobs[0].enqueue.if_token, jobs[0].if_delivery)


def _sent(queue: str, answer: wire.EnqueuedBatch, count: int) -> list[Sent]:
    """The answer of each message, if it was not refused."""
    matched = {message.place: message.submitted for message in answer.matched}
    return [submitted_to(queue, matched.get(place) or wire.Submitted(answer.first_id + place, False, False, 0), answer.reached) for place in range(count)]
