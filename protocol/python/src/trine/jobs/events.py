"""Follows the stream of a job, for `Queue.events`. The worker's side is in `steps.emitter`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any, Literal

from .. import wire
from .._client.client import Caller
from .._client.routes import Backoff
from .._leases.hold import ms
from ..errors import NotDone, Unknown
from ..values import read_stored
from ..values.hints import ANY
from .forbidden import read_job_data

# One request waits this long for an event.
WAIT_S = 25.0


@dataclass(frozen=True)
class JobEvent:
    """An item of a job's stream.

    offset: Its position in the stream. To resume, pass the last one as `after`.
    kind: `"value"` for what the job has emitted. `"restart"` if a part of the job runs again: drop the earlier events with this `step`.
        `"missed"` for events that the stream no longer has. `"end"` comes last.
    step: The name of the step whose function has emitted it, `after NAME` for the code that follows a step, or empty before any step.
    value: What was emitted, read like a result without an annotation.
    count: The number of missed events.
    state: At the end, the state of the job, as in `JobStatus`. Otherwise None.
    summary: At the end, how the job has ended, as a sentence for people to read.
    """

    offset: int
    kind: Literal["value", "restart", "missed", "end"]
    step: str = ""
    value: Any = None
    count: int = 0
    state: wire.JobState | None = None
    summary: str = ""


async def follow(caller: Caller, queue: str, job_id: int, after: int) -> AsyncIterator[JobEvent]:
    # The first request does not wait, and is not repeated beyond its deadline. With a wrong address, the reader would otherwise just hang.
    request = wire.ReadEvents(queue, job_id, after)
    page = await read_job_data(caller, request)
    while True:
        for event in _events_of(page, request.after):
            yield event
        if page.ended:
            return
        request = request._replace(after=page.after, wait_ms=ms(WAIT_S))
        page = await _wait_through_outages(caller, request)


async def _wait_through_outages(caller: Caller, request: wire.ReadEvents) -> wire.EventsRead:
    backoff = Backoff()
    while True:
        try:
            return await read_job_data(caller, request, WAIT_S)
        except (NotDone, Unknown) as error:
            await asyncio.sleep(max(backoff.next(), error.retry_after_ms / 1000))


def _events_of(page: wire.EventsRead, after: int) -> Iterator[JobEvent]:
    if page.missed:
        yield JobEvent(after + page.missed, "missed", count=page.missed)
    for event in page.events:
        if event.restart:
            yield JobEvent(event.offset, "restart", event.step)
        else:
            yield JobEvent(event.offset, "value", event.step, _parse(event.value))
    if page.ended:
        yield JobEvent(page.after, "end", state=page.state, summary=page.summary)


def _parse(value: str) -> Any:
    """A worker over REST may emit a text that cannot be read. It arrives as it is, because an error would block the rest of the stream."""
    try:
        return read_stored(json.loads(value), ANY) if value else None
    except (ValueError, TypeError, RecursionError):
        return value
