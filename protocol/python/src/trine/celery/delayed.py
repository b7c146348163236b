"""Lets `revoke` find a delayed task, of which it knows only the id.

The task's job has a unique key that follows from that id, so its send needs no further write. `revoke` asks for that key in each queue of
the application that has messages.

Two messages can have one task id. A retry is sent while its predecessor still exists, so even and odd retries have different keys. In any
other case, the queue answers that the second message is a duplicate. That one is sent again with a unique key of its own, after a cache key
that points to it: `celery-eta:TASK_ID:UNIQUE_KEY:QUEUE`. A large task, whose parts need such a unique key, always goes that way.
"""

from __future__ import annotations

import hashlib
import itertools
import time
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from celery_trine import REPLY_PREFIX

from .. import wire
from .._client.client import Caller
from .._deliveries.outages import lacks_room
from ..cache import Cache
from ..errors import Refused, TrineError
from ..jobs.partitions import Partitions
from ..jobs.sending import together
from ..jobs.state import One
from ..placement import partition
from .envelope import Envelope
from .process import LOG

# How long after its ETA the cache key of a task stays. Celery's workers remember a revocation for the same time.
OVERDUE_S = 3 * 3600
# The adapter's own queues, which have no delayed tasks.
INTERNAL_PREFIXES = (REPLY_PREFIX, "celery-exchange.", "celery-postponed.")
# To read so much of a queue costs about as much as to ask it for one task id.
READ_MESSAGES_PER_ID, READ_BYTES_PER_ID = 8, 32 * 1024
# They are read in this order, since a delay may end meanwhile.
WAITING_STATES: tuple[wire.MessageState, ...] = ("Delayed", "Ready")


class Found(NamedTuple):
    """A task that no worker has yet. The name of its queue is without the prefix."""

    queue: str
    unique: str
    id: int
    body: bytes


def key_beside(taken: str, own: str, partitions: Partitions) -> str:
    """A unique key that begins with `own`, and leads to the partition of `taken`.

    The "duplicate" may have been an earlier attempt of the same send. Only that partition knows its deduplication id.
    """
    wanted = partitions.address(taken, partitions.count)
    candidates = (f"{own}-{number}" for number in itertools.count())
    return next(key for key in candidates if partitions.address(key, partitions.count) == wanted)


class DelayedTasks:
    def __init__(self, caller: Caller, prefix: str) -> None:
        self._caller, self._prefix = caller, prefix
        self._cache = Cache(caller)

    def unique_key(self, message: Envelope) -> str:
        retries = message.headers.get("retries")
        return self._unique_keys(message.headers.get("id"))[retries % 2 if isinstance(retries, int) else 0]

    def _unique_keys(self, task_id: object) -> tuple[str, str]:
        """The prefix is part of them, because one application's prefix may begin with that of another."""
        digest = hashlib.sha256(repr((self._prefix, str(task_id))).encode()).hexdigest()[:32]
        return f"eta-{digest}-0", f"eta-{digest}-1"

    def _key_prefix(self, task_id: object) -> str:
        return f"{self._prefix}celery-eta:{quote(str(task_id))}:"

    async def note(self, task_id: object, queue: str, unique: str, eta: datetime) -> None:
        """Stores the cache key for a task that has a unique key of its own."""
        ttl_s = min(eta.timestamp() - time.time() + OVERDUE_S, wire.TTL_MS_MAX // 1000)
        try:
            await self._cache.set(f"{self._key_prefix(task_id)}{unique}:{queue}", b"", ttl=ttl_s)
        except TrineError as error:
            if not lacks_room(error):
                raise
            LOG.info("if task %s is revoked, only the workers will remember that: %s", task_id, error)

    async def find(self, task_ids: Sequence[str]) -> list[Found]:
        """The tasks with these ids that no worker has yet. However many they are, only one batch of requests is under way."""
        wanted = set(map(str, task_ids))
        lines = await self._lines_with_messages()
        places = set[tuple[str, str]]()
        for line, candidates in zip(lines, await together([partial(self._candidates, line, wanted) for line in lines])):
            places.update((self._name_of(line), unique) for task_id in candidates for unique in self._unique_keys(task_id))
        for noted in await together([partial(self._noted_places, task_id) for task_id in wanted]):
            places.update(noted)
        return [found for found in await together([partial(self._waiting, *place) for place in places]) if found]

    def _name_of(self, line: wire.QueueLine) -> str:
        return partition(line.queue)[0].removeprefix(self._prefix)

    async def _lines_with_messages(self) -> list[wire.QueueLine]:
        """The application's queues, or their partitions, that have delayed or ready messages."""
        groups = range(await self._caller.groups())
        lines = itertools.chain(*await together([partial(self._lines, group) for group in groups]))
        return [line for line in lines if (line.delayed or line.ready) and not self._name_of(line).startswith(INTERNAL_PREFIXES)]

    async def _lines(self, group: int) -> list[wire.QueueLine]:
        lines: list[wire.QueueLine] = []
        after, more = self._prefix, True
        while more and after.startswith(self._prefix):
            page, more = await self._caller.call(wire.ListQueues(group, after))
            lines += [line for line in page if line.queue.startswith(self._prefix)]
            after = page[-1].queue if page else after
        return lines

    async def _candidates(self, line: wire.QueueLine, task_ids: set[str]) -> set[str]:
        """Those of the ids that this queue may have. For many ids, it is cheaper to read the queue than to ask it for each."""
        messages_max, bytes_max = (len(task_ids) - 1) * READ_MESSAGES_PER_ID, len(task_ids) * READ_BYTES_PER_ID
        if line.delayed + line.ready > messages_max or line.bytes > bytes_max:
            return task_ids
        present: list[str | None] = []
        try:
            for state in WAITING_STATES:
                after, more = 0, True
                while more:
                    if len(present) > messages_max:  # The queue has grown meanwhile.
                        return task_ids
                    messages, more = await self._caller.call(wire.Peek(line.queue, state, after, wire.BATCH_MAX))
                    present += [_task_id_in(message.body) for message in messages]
                    after = messages[-1].id if messages else after
        except Refused:  # The caller may not read bodies, or the partitions have changed.
            return task_ids
        return task_ids.intersection(present)

    async def _noted_places(self, task_id: str) -> list[tuple[str, str]]:
        """The queue and the unique key from each cache key of a task."""
        key_prefix = self._key_prefix(task_id)
        notes = [key.removeprefix(key_prefix).partition(":") async for key in self._cache.keys(key_prefix)]
        return [(queue, unique) for unique, _, queue in notes]

    async def _waiting(self, queue: str, unique: str) -> Found | None:
        """The message with this unique key if it is delayed or ready. A peek for one message after `id - 1` finds its body."""
        its_partition, job = await One(self._caller, self._prefix + queue, unique).show()
        if job.state not in ("Delayed", "Waiting"):
            return None
        for state in WAITING_STATES:
            for message in (await self._caller.call(wire.Peek(its_partition, state, job.id - 1, 1))).messages:
                if message.id == job.id:
                    return None if _is_dead_letter(message, self._prefix + queue) else Found(queue, unique, job.id, message.body)
        return None


def _task_id_in(body: bytes) -> str | None:
    try:
        return str(Envelope.decode(body).headers.get("id"))
    except ValueError:
        return None


def _is_dead_letter(message: wire.PeekedMessage, queue: str) -> bool:
    """A dead letter is found by its unique key, but does not hold it. So a notice would be added beside it, and replace nothing."""
    first_id = dict(message.attributes.headers).get("trine:first_id")
    return first_id is not None and partition(first_id.partition("@")[2])[0] != queue
