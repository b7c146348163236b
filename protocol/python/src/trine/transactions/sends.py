"""Makes the sends that have waited for a commit, as with `task.options(on_commit=session)`.

The data is committed by then, so no send may vanish. Each ends as a job or is listed in `NotSent`, even if the code that has committed is
cancelled or interrupted meanwhile.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._leases.guards import unguarded
from .._runtime.portal import PORTAL
from ..errors import NoLeader, NotDone, NotReady, OutcomeUnknown, Unknown, Unreachable

log = logging.getLogger("trine")


class Unsent(NamedTuple):
    """A `send`, `send_many` or `signal` of `NotSent`.

    task: The name of its task.
    jobs: Its messages, with the arguments and options of the call. A signal has none.
    error: What the send has raised. After `Unknown`, or a part of `send_many`, jobs may exist, and `retry` doubles those without a key.
    send: Makes the send again.
    """

    task: str
    jobs: list[wire.Submit]
    error: Exception
    send: Work


class NotSent(Exception):
    """The transaction is committed, but sends `on_commit` have failed. All others are made. `unsent` lists each as `Unsent`."""

    def __init__(self, unsent: list[Unsent]) -> None:
        super().__init__(f"the transaction is committed, but {len(unsent)} of its sends failed, first {unsent[0].task}: {unsent[0].error}")
        self.unsent = unsent

    def retry(self) -> None:
        """Makes the sends again. Raises `NotSent` for those that fail."""
        self._again().finish()

    async def aretry(self) -> None:
        """The same in async code."""
        await self._again().afinish()

    def _again(self) -> Sends:
        sends = Sends(unsent.send for unsent in self.unsent)
        self.unsent = sends.unsent
        return sends


@dataclass
class Work:
    """One send that waits for a commit. `jobs` is empty for an invalidation, and for a signal, whose receiver has the unique key `signalled_key`."""

    task: str
    jobs: list[wire.Submit]
    caller: Caller
    queue: str
    send: Callable[[], Awaitable[object]]
    signalled_key: str = ""

    async def __call__(self) -> list[Unsent]:
        try:
            with unguarded():
                await self.send()
        except Exception as error:  # noqa: BLE001 - `NotSent` tells it
            return [self.failed(error)]
        return []

    def failed(self, error: Exception) -> Unsent:
        return Unsent(self.task, self.jobs, error, self)


async def outlast_cancellation(task: asyncio.Future[Any], grace_s: float | None = None) -> asyncio.CancelledError | None:
    """Waits until the task has ended, and returns a cancellation that came meanwhile. The task gets it only after `grace_s`."""
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError as cancellation:
        timer = None if grace_s is None else asyncio.get_running_loop().call_later(grace_s, task.cancel)
        # AnyIO, which Starlette uses, would cancel again at each turn of the event loop.
        anyio = sys.modules.get("anyio")
        with anyio.CancelScope(shield=True) if anyio else nullcontext():
            while not task.done():
                with suppress(asyncio.CancelledError):
                    await asyncio.wait([task])
        if timer:
            timer.cancel()
        return cancellation
    return None


class Sends:
    """Makes sends in their order, in a task of their own. An interruption of the caller is raised when they have ended."""

    def __init__(self, work: Iterable[Work] = ()) -> None:
        self.waiting = deque(work)
        self.unsent: list[Unsent] = []
        self._task: asyncio.Task[None] | None = None
        # The clusters (with None) and the queues that have let a send wait for its deadline. Further sends do not wait again.
        self._outages: dict[tuple[Caller, str | None], Exception] = {}
        # The queue and unique key of each job that has failed. Its signal could reach an older job with that key.
        self._failed_jobs: set[tuple[str, str]] = set()

    def run(self) -> None:
        """Blocks until the waiting sends are made. After an interruption it waits once more, since their task goes on."""
        if not self.waiting:
            return
        try:
            PORTAL.wait(self._arun())
        except BaseException:  # such as a timeout of gevent, or the exception of a signal handler
            PORTAL.wait(self._arun())
            raise

    def finish(self) -> None:
        """`run`, and then raises `NotSent` if any send has failed."""
        try:
            self.run()
        finally:
            self._report()

    async def afinish(self) -> None:
        try:
            await self._arun()
        finally:
            self._report()

    def _report(self) -> None:
        never_tried = [work.failed(Unreachable("not tried, because the sends were stopped")) for work in self._take_waiting()]
        self.unsent += never_tried
        if self.unsent:
            error = NotSent(self.unsent)
            # Nobody gets the exception of a thread whose request was cancelled.
            log.error("%s", error)
            raise error from self.unsent[0].error

    def _take_waiting(self) -> Iterator[Work]:
        """Safe while another thread takes from the same queue."""
        with suppress(IndexError):
            while True:
                yield self.waiting.popleft()

    async def _arun(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._send_waiting())
        if cancellation := await outlast_cancellation(self._task):
            raise cancellation

    async def _send_waiting(self) -> None:
        for work in self._take_waiting():
            cluster, queue = (work.caller, None), (work.caller, work.queue)
            if outage := self._outages.get(cluster) or self._outages.get(queue):
                self.unsent.append(work.failed(Unreachable(f"not tried, because an earlier send of the commit has failed: {outage}")))
                continue
            if (work.queue, work.signalled_key) in self._failed_jobs:
                self.unsent.append(work.failed(NotDone(f"not tried, because the job '{work.signalled_key}' of this signal was not sent")))
                continue
            try:
                failures = await work()
            except asyncio.CancelledError:
                self.unsent.append(work.failed(OutcomeUnknown("the event loop was stopped during the send")))
                raise
            self.unsent += failures
            for failure in failures:
                self._failed_jobs.update((work.queue, job.unique.key) for job in work.jobs if job.unique and job.unique.key)
                if isinstance(failure.error, Unreachable):
                    self._outages[cluster] = failure.error
                elif isinstance(failure.error, (NoLeader, NotReady, Unknown)):
                    self._outages[queue] = failure.error
