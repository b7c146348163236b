"""Finds one job, and reads or changes it: the work behind `Queue.state`, `result`, `progress`, `events`, `cancel` and `signal`.

A job is named by what `send` returned, by its id or by its unique key. Its queue knows its state, while its result is in
a cache key (see `record`). A client may lack the permission for either, so each method makes do with what it can read.
"""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeAlias, TypeVar

from .. import wire
from .._client.client import Caller
from .._client.connection import Request
from .._client.probes import probing
from .._client.routes import Backoff
from .._leases.hold import Duration, ms
from .._runtime.within import within
from ..errors import Forbidden, NoSuchJob, QueuePartitioned, Refused, StillWaiting, TrineError
from ..placement import partition
from .events import JobEvent, follow
from .forbidden import if_permitted, read_job_data
from .partitions import Partitions, Sent, sent_to
from .record import Record, dead

A = TypeVar("A")

Which: TypeAlias = wire.Enqueued | int | str
"""What `send` returned, its `id`, or a unique key."""

# The hint of the errors that the receipt of a cancelled job gets.
CANCELLED = "cancelled"
# One request waits this long for the end of a job. The leader keeps it that long also if nobody wants the answer any more.
SLICE_S = 20.0
MOVES_FOLLOWED_MAX = 8
UNFINISHED = ("Waiting", "Delayed", "Running")


class NoResult(TimeoutError):
    """The job has left its queue without a result, so waiting for longer is pointless."""


class Cancelled(NoResult):
    """The job was cancelled."""


class Replaced(NoResult):
    """A later job with the same unique key has replaced the job. `by` is that job."""

    by: Sent


class UnknownJob(NoResult):
    """The queue has no record of the job: it never existed, or its end and its result are not kept any more."""


class JobStatus(NamedTuple):
    """The state of one job.

    state: `"Waiting"`, `"Delayed"`, `"Running"` or `"Dead"` while it is in its queue. Then `"Done"`, `"Cancelled"`, `"Replaced"`, `"Removed"` (it
        has expired, or was purged or moved), or `"Gone"` if nothing is known.
    summary: Why it is in this state, as a sentence for people to read.
    queue: The queue, or the partition of it.
    id: Its number; 0 if the unique key names no job.
    attempt: Number of its deliveries so far, while it is in its queue.
    consumer: The worker that has it or had it last, if that has a name.
    reason: Why a dead job is dead.
    progress: Its bookmark, or None.
    unique: Its unique key, while it is in its queue.
    replaced_by: The id of the job that has replaced it.
    join: For a join, the numbers of its `members`, and of those that are `sent`, `unfinished`, `dead` and `done`.
    moved_to: The `queue` that it has moved to, and its `id` there.
    steps: Its steps, at most the last 1,000, each with `name`, `kind` and `state`.
    """

    state: wire.JobState
    summary: str
    queue: str
    id: int
    attempt: int = 0
    consumer: str = ""
    reason: str = ""
    progress: Any = None
    unique: str = ""
    replaced_by: int = 0
    join: wire.JoinLine | None = None
    moved_to: wire.JobPlace | None = None
    steps: Sequence[wire.StepLine] = ()


async def show(
    caller: Caller, queue: str, which: wire.WhichJob, wait_s: float = 0, *, as_consumer: bool = False, with_result: bool = False
) -> wire.JobShown:
    """The state of a job, asked with the permission `queue:look`, or else with `queue:take`. `as_consumer` tries only the latter."""
    request = wire.ShowJob(queue, which, ms(wait_s), as_consumer, with_result)
    if not as_consumer:
        with suppress(Forbidden):
            return await if_permitted(caller, (queue, "look"), lambda: caller.call(request, wait_s))
    return await if_permitted(caller, (queue, "take"), lambda: caller.call(request._replace(as_consumer=True), wait_s), is_probe=False)


async def result_of(caller: Caller, queue: str, shown: wire.JobShown) -> bytes | None:
    """The result that has come with the state, or else that in the job's record. Only reading the record reports a missing permission."""
    return shown.result if shown.result is not None else await Record(caller, queue, shown.id).read()


async def await_end(
    caller: Caller, queue: str, job_id: int, until: float, *, as_consumer: bool = False, with_result: bool = False
) -> wire.JobShown:
    """The state of a job once it has ended, or at that instant of `time.monotonic`."""
    ask = partial(show, caller, queue, {"Id": job_id}, as_consumer=as_consumer, with_result=with_result)
    backoff = Backoff()
    while (left_s := until - time.monotonic()) > 0:
        try:
            # The request may also wait for room in its connection.
            shown = await within(ask(min(left_s, SLICE_S)), left_s if left_s < math.inf else None)
            if shown.state not in UNFINISHED:
                return shown
        except (StillWaiting, asyncio.TimeoutError):
            await asyncio.sleep(min(backoff.next(), max(0, until - time.monotonic())))
    return await ask()


async def await_cancel(caller: Caller, queue: str, job_id: int) -> bool:
    """Returns whether a job was cancelled, once it has ended. A cluster that does not tell refuses the job's next renewal."""
    backoff = Backoff()
    while True:
        try:
            return (await await_end(caller, queue, job_id, math.inf, as_consumer=True)).state == "Cancelled"
        except Refused:
            return False
        except TrineError:
            await asyncio.sleep(backoff.next())


class One:
    """The commands on one job of a queue."""

    def __init__(self, caller: Caller, queue: str, which: Which) -> None:
        if isinstance(which, bool) or not isinstance(which, (wire.Enqueued, int, str)):
            raise TypeError(f"a job is named by what `send` returned, by its id or by its unique key, not by {which!r:.100}")
        self._caller = caller
        self._queue = getattr(which, "queue", queue)  # A `Sent` knows its partition.
        self._which = which.id if isinstance(which, wire.Enqueued) else which

    async def _find(self, ask: Callable[[str, wire.WhichJob], Awaitable[A]], is_found: Callable[[A], object]) -> tuple[str, A]:
        """The answer of the job's partition. An ordering key may have led a unique job to any of them."""
        key = self._which
        if isinstance(key, int):
            try:
                return self._queue, await ask(self._queue, {"Id": key})
            except QueuePartitioned as refusal:
                raise ambiguous(self._queue) from refusal
        partitions = Partitions(self._caller, self._queue)

        async def attempt(count: int) -> tuple[str, A]:
            likely = partitions.address(key, count)
            names = sorted(partitions.names(count), key=lambda name: name != likely)
            # A dead job with the key in one partition must not hide the key's holder in another.
            holding = await self._partition_of_holder(names, key) if count > 1 else None
            for name in [holding] if holding else names:
                if is_found(answer := await ask(name, {"Unique": key})):
                    break
            return name, answer

        return await partitions.follow(attempt)

    async def _partition_of_holder(self, names: Sequence[str], key: str) -> str | None:
        with probing(), suppress(Forbidden):  # A sender may cancel a job without being allowed to see it.
            for name in names:
                if (await show(self._caller, name, {"Unique": key})).state in UNFINISHED:
                    return name
        return None

    async def show(self, *, with_result: bool = False) -> tuple[str, wire.JobShown]:
        queue, shown = await self._find(partial(show, self._caller, with_result=with_result), is_found=lambda shown: shown.id)
        return await self._follow_moves(queue, shown)

    async def _follow_moves(self, queue: str, shown: wire.JobShown) -> tuple[str, wire.JobShown]:
        """A group knows only where a job has gone from there. This asks the next queues, as far as they answer."""
        with suppress(TrineError):
            for _ in range(MOVES_FOLLOWED_MAX):
                if not (to := shown.moves.to if shown.moves else None):
                    break
                there = await show(self._caller, to.queue, {"Id": to.id})
                if partition(to.queue)[0] == partition(queue)[0]:  # It has come back, after a change of partitions.
                    queue, shown = to.queue, there
                    continue
                if there.state not in UNFINISHED:
                    shown = shown._replace(summary=f"{shown.summary}; there {there.summary}")
                if not (there.moves and there.moves.to):
                    break
                shown = shown._replace(moves=there.moves)
        return queue, shown

    async def _known_record(self) -> Record:
        if isinstance(self._which, int):
            return Record(self._caller, self._queue, self._which)
        queue, shown = await self.show()
        if not shown.id:
            raise UnknownJob(f"no job of '{self._queue}' holds the unique key '{self._which}'")
        return Record(self._caller, queue, shown.id)

    async def change(self, command: Callable[[str, wire.WhichJob], Request[Any]]) -> bool:
        async def ask(queue: str, which: wire.WhichJob) -> bool:
            try:
                await self._caller.call(command(queue, which))
            except NoSuchJob:
                return False
            return True

        _, is_changed = await self._find(ask, is_found=bool)
        return is_changed

    async def signal(self, name: str, value: str) -> bool:
        answer = await self.deliver(name, value)
        return not (answer.duplicate or answer.late)

    async def deliver(self, name: str, value: str) -> wire.Signalled:
        async def ask(queue: str, which: wire.WhichJob) -> wire.Signalled | NoSuchJob:
            try:
                return await self._caller.call(wire.Signal(queue, which, name, value))
            except NoSuchJob as refusal:
                return refusal

        _, answer = await self._find(ask, lambda answer: isinstance(answer, wire.Signalled))
        if isinstance(answer, NoSuchJob):
            raise answer
        return answer

    async def events(self, after: int) -> AsyncIterator[JobEvent]:
        if isinstance(after, bool) or not isinstance(after, int) or not 0 <= after < 2**64:
            raise ValueError(f"`after` is the offset of the last event that you have, or 0, not {after!r:.100}")
        record = await self._known_record()
        try:
            async for event in follow(self._caller, record.queue, record.job_id, after):
                yield event
        except QueuePartitioned as refusal:
            raise ambiguous(self._queue) from refusal

    async def progress(self) -> Any:
        return await self._progress_of(*await self.show())

    async def _progress_of(self, queue: str, shown: wire.JobShown) -> Any:
        has_moved = bool(shown.moves and shown.moves.to)
        if shown.state not in (*UNFINISHED, "Dead") and not has_moved:
            return None
        saved = await read_job_data(self._caller, wire.ReadJobValue(queue, shown.id, "Progress"))
        return None if saved.value is None else json.loads(saved.value)

    async def status(self) -> JobStatus:
        queue, shown = await self.show()
        status = JobStatus(shown.state, shown.summary, queue, shown.id, unique=shown.unique, replaced_by=shown.replaced_by, join=shown.join)
        if shown.moves:
            status = status._replace(moved_to=shown.moves.to, steps=shown.run.steps if shown.run else ())
        if message := shown.message:
            reason = (message.dead.note or message.dead.reason) if message.dead else ""
            status = status._replace(attempt=message.deliveries, consumer=message.consumer, reason=reason)
        with probing(), suppress(Forbidden):  # A client without permissions for the cache still sees the state.
            if shown.state != "Gone":
                return status._replace(progress=await self._progress_of(queue, shown))
            if await if_permitted(self._caller, (queue, "record"), Record(self._caller, queue, shown.id).read) is not None:
                return status._replace(state="Done", summary="it is done")
        return status

    async def result(self, timeout: Duration | None) -> Any:
        until = math.inf if timeout is None else time.monotonic() + ms(timeout) / 1000
        record = await self._known_record()
        try:
            with probing():
                shown = await await_end(self._caller, record.queue, record.job_id, until, with_result=True)
        except (Forbidden, QueuePartitioned):
            return await record.poll(until)
        # A job that has moved back has another id, and maybe another partition.
        queue, shown = await self._follow_moves(record.queue, shown)
        if queue != record.queue:
            shown = await await_end(self._caller, queue, shown.id, until, with_result=True)
        if (value := await result_of(self._caller, queue, shown)) is not None:
            return json.loads(value)
        raise no_result(queue, shown)


def ambiguous(queue: str) -> ValueError:
    return ValueError(f"queue '{queue}' has partitions, so an id names no message: give what `send` returned")


def no_result(queue: str, shown: wire.JobShown) -> Exception:
    if shown.message and shown.message.dead:
        return dead(queue, shown.id, shown.message.dead)
    if shown.state in UNFINISHED:
        return TimeoutError(f"job {shown.id} of '{queue}' has no result yet: {shown.summary}")
    why = f"job {shown.id} of '{queue}' has no result: {shown.summary}"
    if shown.state == "Replaced":
        replaced = Replaced(why)
        replaced.by = sent_to(queue, wire.Enqueued(shown.replaced_by))
        return replaced
    return {"Cancelled": Cancelled, "Gone": UnknownJob}.get(shown.state, NoResult)(why)
