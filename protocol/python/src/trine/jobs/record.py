"""The record of a job: the cache key with its result, such as `{mail}:job:41`, in the group of its queue.

The acknowledgement writes it. Any node serves it: a job must not depend on the node whose cache the program has chosen.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from .. import wire
from .._client.client import Caller
from .._client.probes import probing
from ..errors import Forbidden, Refused, TrineError
from ..placement import tag_of

RESULT = "application/vnd.trine.result+json"
# If a client may not ask for the end of a job, the pauses between two polls for its result double within these bounds.
POLL_S_MIN, POLL_S_MAX = 0.005, 0.25


class Dead(Refused):
    """The message is dead, so it has no result. The hint is the reason that its last worker gave."""


def dead(queue: str, job_id: int, letter: wire.DeadLetter) -> Dead:
    return Dead(f"job {job_id} of '{queue}' is dead: {letter.note or letter.reason}", 0, letter.note)


def key_of(queue: str, job_id: int, groups: int) -> str:
    return f"{tag_of(queue, groups)}:job:{job_id}"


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

    async def key(self) -> str:
        return key_of(self.queue, self.job_id, await self._caller.groups())

    async def read(self) -> bytes | None:
        got = await self._caller.call(wire.Get(await self.key()), anywhere=True)
        return got.value if got.content_type == RESULT else None

    async def has_result(self, value: bytes) -> bool:
        """Whether this result is certainly stored."""
        try:
            return await self.read() == value
        except TrineError:
            return False

    async def poll(self, until: float) -> Any:
        """The result, for a client that may not ask for the state of a job."""
        pause_s, may_peek = POLL_S_MIN, True
        while (value := await self.read()) is None:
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
