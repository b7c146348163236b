"""The record of a job: one cache key in the group of its queue, such as `{mail}:job:41`.

    absent -- save --> bookmark -- ack with a result --> result -- its time is over --> absent
                          '------- ack without one, or its time is over --------------> absent

Only the present delivery may write it. Bookmark and result share the key, so that the one write of an acknowledgement replaces the one with
the other. Any node serves it: a job must not depend on the node whose cache the program has chosen.

A *bookmark* is the progress that a job saves for its later attempts.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .. import wire
from .._client.client import Caller
from .._client.probes import probing
from .._client.routes import Backoff
from .._leases.hold import Duration
from ..errors import ConditionFailed, Forbidden, Lost, Refused, StaleReceipt, TrineError, Unknown
from ..placement import tag_of
from ..writes import Set, write_to_wire

BOOKMARK = "application/vnd.trine.bookmark+json"
RESULT = "application/vnd.trine.result+json"
# The header with the ids that a moved job has had, newest first.
EARLIER_HEADER = "trine:earlier"
# A queue has so many keys for tracebacks, so that a million dead jobs cannot fill the cache. A job's id modulo this number chooses its key,
# here and in the nodes.
TRACEBACKS_MAX = 4_093
TRACEBACK_S = 604_800
# If a client may not ask for the end of a job, the pauses between two polls for its result double within these bounds.
POLL_S_MIN, POLL_S_MAX = 0.005, 0.25


class Dead(Refused):
    """The message is dead, so it has no result. The hint is the reason that its last worker gave."""


def dead(queue: str, job_id: int, letter: wire.DeadLetter) -> Dead:
    return Dead(f"job {job_id} of '{queue}' is dead: {letter.note or letter.reason}", 0, letter.note)


def key_of(queue: str, job_id: int, groups: int) -> str:
    return f"{tag_of(queue, groups)}:job:{job_id}"


def previous_ids(headers: Mapping[str, str]) -> list[wire.JobPlace]:
    """Parses `EARLIER_HEADER`, which has a line `ID@QUEUE` for each move."""
    lines = (line.partition("@") for line in headers.get(EARLIER_HEADER, "").split("\n"))
    return [wire.JobPlace(queue, int(job_id)) for job_id, _, queue in lines if job_id.isdecimal() and queue]


async def remove_records(caller: Caller, keys: Sequence[str]) -> None:
    for start in range(0, len(keys), wire.MULTI_MAX):
        deletes = [{"Delete": wire.Delete(key, through=True)} for key in keys[start : start + wire.MULTI_MAX]]
        with suppress(TrineError):  # They expire by themselves.
            await caller.call(wire.WriteKeys(deletes), anywhere=True)


class Record:
    def __init__(self, caller: Caller, queue: str, job_id: int) -> None:
        self._caller = caller
        self.queue = queue
        self.job_id = job_id
        self._saving = asyncio.Lock()
        # As last seen; None if the key was absent.
        self.version: wire.Version | None = None
        # The record from before a move whose bookmark was read.
        self.inherited: Record | None = None

    async def key(self) -> str:
        return key_of(self.queue, self.job_id, await self._caller.groups())

    async def get(self) -> wire.Got:
        got = await self._caller.call(wire.Get(await self.key()), anywhere=True)
        self.version = None if got.value is None else got.version
        return got

    async def read(self, content_type: str) -> bytes | None:
        """The value, if it is of that kind."""
        got = await self.get()
        return got.value if got.content_type == content_type else None

    async def inherit(self, earlier: Iterable[wire.JobPlace]) -> bytes | None:
        """The last bookmark from before the job has moved."""
        for previous in earlier:
            record = Record(self._caller, previous.queue, previous.id)
            with probing(), suppress(Forbidden):  # The worker of another queue may have no permission for it.
                if (saved := await record.read(BOOKMARK)) is not None:
                    self.inherited = record
                    return saved
        return None

    async def save(self, delivery: wire.QueueReceipt, value: bytes, keep: Duration) -> None:
        """Stores a bookmark, and repeats the write while its outcome is unknown.

        A write that has timed out may still arrive after its repetition and after the next bookmark, which it would undo. So each write
        names the version that it replaces, and the late one is refused.
        """
        async with self._saving:
            key = await self.key()
            until = time.monotonic() + self._caller.deadline_s
            backoff = Backoff()
            unknown: Unknown | None = None
            for attempt in itertools.count():
                try:
                    if attempt:
                        await self.read(BOOKMARK)  # This updates `version`.
                    write = write_to_wire(Set(key, value, keep, self.version or "Absent", BOOKMARK))
                    self.version = (await self._caller.call(wire.Transact(if_delivery=delivery, write=write), anywhere=True)).version
                    return
                except (StaleReceipt, Lost):
                    raise
                except TrineError as error:
                    unknown = error if isinstance(error, Unknown) else unknown
                    if not isinstance(error, (ConditionFailed, Unknown)) or time.monotonic() >= until:
                        raise unknown or error from None
                await asyncio.sleep(backoff.next())

    async def traceback_put(self, token: int, text: str) -> wire.Put:
        """The write that stores the traceback of the delivery that the job has died of, for `/v1/queue/state`."""
        key = key_of(self.queue, self.job_id % TRACEBACKS_MAX, await self._caller.groups()) + ":traceback"
        value = f"{self.job_id} {token}\n{text}".encode()
        return wire.Put(key, value, through=True, ttl_ms=TRACEBACK_S * 1000, content_type="text/plain")

    async def has_result(self, value: bytes) -> bool:
        """Whether this result is certainly stored."""
        try:
            return await self.read(RESULT) == value
        except TrineError:
            return False

    async def remove(self) -> None:
        with suppress(TrineError):  # It expires by itself.
            await self._caller.call(wire.Delete(await self.key(), through=True), anywhere=True)

    async def poll(self, until: float) -> Any:
        """The result, for a client that may not ask for the state of a job."""
        pause_s, may_peek = POLL_S_MIN, True
        while (value := await self.read(RESULT)) is None:
            left_s = until - time.monotonic()
            if may_peek and (pause_s == POLL_S_MAX or left_s <= 0):
                try:
                    with probing():
                        await self._check_alive()
                except Forbidden:
                    may_peek = False
            if left_s <= 0:
                raise TimeoutError(f"job {self.job_id} of '{self.queue}' has no result yet, or none any more")
            await asyncio.sleep(min(pause_s, left_s))
            pause_s = min(2 * pause_s, POLL_S_MAX)
        return json.loads(value)

    async def _check_alive(self) -> None:
        peek = wire.Peek(self.queue, "Dead", after=max(0, self.job_id - 1), count_max=1)
        for message in (await self._caller.call(peek)).messages:
            if message.id == self.job_id and message.dead:
                raise dead(self.queue, message.id, message.dead)
