"""The deduplication ids that let a worker repeat a send long after its first attempt.

A group could not remember an ordinary id of every task for hours. So these ids belong to *streams*: a queue that stores an id of a stream
forgets the earlier ones, and refuses a late copy of them. Each stream serves one send at a time, so it costs one id in each queue.

An id has the stream, the number of its send, the lowest number that is still open, and a part. `borrow` gives a sender the next one.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from .. import wire
from .._client.order import unordered
from ..errors import InvalidArgument
from ..jobs import Job
from ..jobs.partitions import Partitions, Sent
from ..jobs.sending import partition_key, submitted_to
from .doubt import Doubt
from .process import WORKER

# How long the cluster remembers an id, not counting outages. A stream's last id stays that long, and a pool may fork for every task.
KEEP_S = 3600
# Another process repeats a send after a visibility timeout.
KEEP_SHARED_S = wire.VISIBILITY_MS_MAX // 1000 + KEEP_S
# All ids of a series are remembered at once, so those after this many are kept only for `KEEP_S`.
SERIES_SHARED_MAX = 16
# The property that carries a message's id from `prepare_message` to `basic_publish`.
SEND_ID = "trine_send_id"


class SendId(NamedTuple):
    """The same for each attempt to send a message."""

    text: str
    keep_s: float = 0
    """0 for the deduplication window of the queue."""
    since: float = 0
    """No attempt was made before this time."""

    @classmethod
    def random(cls, keep_s: float = 0) -> SendId:
        return cls(secrets.token_hex(12), keep_s, time.time())

    @classmethod
    def of_job(cls, job: Job) -> SendId:
        """The jobs of an ordering key are delivered in turn, so they make a stream that any worker can continue."""
        stream = hashlib.sha256(f"{job.queue} {job.attributes.key}".encode()).hexdigest()[:16]
        return cls(_text(stream, job.id), KEEP_SHARED_S)

    def series(self, first: int = 0) -> Iterator[SendId]:
        """Ids for several messages that share this one's position in its stream."""
        for count in itertools.count():
            keep_s = self.keep_s if count < SERIES_SHARED_MAX else KEEP_S
            yield SendId(f"{_position(self)}:{first + count:08x}", keep_s, self.since)

    def request(self, job: wire.Submit) -> wire.SendJob:
        """A worker has to pass on the outcomes of its tasks in order to drain its queue, so it may use the nodes' reserve."""
        return wire.SendJob(job, dedup_ms=round(self.keep_s * 1000), uses_reserve=bool(WORKER.pid and self.keep_s))

    async def send(self, partitions: Partitions, job: wire.Submit, doubt: Doubt) -> Sent:
        """Sends a job that has this id."""

        async def attempt(count: int) -> Sent:
            enqueue = job.enqueue._replace(queue=partitions.address(partition_key(job), count))
            # The doubt needs the queue's own answer: a queue refuses no duplicate, so `QueueFull` proves that the job is not stored.
            with doubt.attempt(self.keep_s), unordered():
                answer = await partitions.caller.call(self.request(job._replace(enqueue=enqueue)))
            return submitted_to(enqueue.queue, answer.job)

        return await partitions.follow(attempt)


NOT_NUMBERED = SendId("")
"""Stands for the id that a message of a batch gets from a `Stream`."""


class Stream:
    """Ids for the batches of a producer, which last for the deduplication window of the queue at most."""

    def __init__(self) -> None:
        self._name, self._next = secrets.token_hex(8), 0

    def next_ids(self, count: int) -> list[SendId]:
        """Ids that are open together. All earlier ones have ended."""
        first, self._next = self._next, self._next + count
        return [SendId(f"trine:seq:{self._name}:{number:012x}:{first:012x}:00000000") for number in range(first, self._next)]


_IDLE: dict[float, list[tuple[str, int]]] = {}
"""The streams with their next numbers, by `keep_s`: an id has to stay as long as the one that it replaces."""
_BORROWED: set[str] = set()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_IDLE.clear)
    os.register_at_fork(after_in_child=_BORROWED.clear)


@contextmanager
def borrow(keep_s: float) -> Iterator[SendId]:
    """The next id of an idle stream. Its send counts as ended after the block, unless that raises or calls `leave_open`."""
    idle = _IDLE.setdefault(keep_s, [])
    try:
        stream, number = idle.pop()
    except IndexError:
        stream, number = secrets.token_hex(8), 0
    send_id = SendId(_text(stream, number), keep_s, time.time())
    position = _position(send_id)
    _BORROWED.add(position)
    try:
        yield send_id
        if position in _BORROWED:
            idle.append((stream, number + 1))
    finally:
        _BORROWED.discard(position)


def leave_open(send_id: SendId) -> None:
    """Keeps a borrowed id valid for a later attempt, by never using its stream again."""
    _BORROWED.discard(_position(send_id))


def is_overtaken(error: InvalidArgument) -> bool:
    """Whether the queue has refused an id because its stream has gone on."""
    return error.reason == "send_ended"


def _text(stream: str, number: int) -> str:
    return f"trine:seq:{stream}:{number:012x}:{number:012x}:00000000"


def _position(send_id: SendId) -> str:
    """The id without its part: the same for all ids of a series."""
    return send_id.text.rpartition(":")[0]
