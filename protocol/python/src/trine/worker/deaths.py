"""Calls the hooks of `on_dead`.

They run after the report and beside the jobs, so they occupy no slot and change no outcome. The supervisor has no hooks, as it never
imports the program: it passes the deaths that it has reported on to its next process.
"""

from __future__ import annotations

import asyncio
import base64
import inspect
import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._client.codec import packer, unpack
from .._leases.guards import unguarded
from .._runtime.clock import lease_time
from .._runtime.portal import Portal
from .._runtime.threads import in_own_thread
from ..app import DeadHook
from ..errors import TrineError
from ..jobs import Dead, Job
from ..jobs.reasons import describe
from ..jobs.state import show
from ..sync import Job as SyncJob
from .clock import Clock
from .databases import close_connections
from .logs import log_event
from .reports import Verdict

# Each hook has at most this many calls at a time, so one that hangs costs few threads and holds up no other hook.
CALLS_MAX = 8
# The timeout of an async hook.
HOOK_S = 60.0
# The jobs that wait for a hook may take this much memory. Each counts with its body, and with a guess for its exception.
WAITING_BYTES_MAX = 128 * 1024 * 1024
JOB_BYTES = 8192
# A worker that ends waits this long for its hooks.
END_S = 5.0
# A new process waits this long for the hooks of its predecessor's jobs, because its first job may crash it too.
HEAD_START_S = 1.0


class Death(NamedTuple):
    """A dead job, on its way from the supervisor to a process."""

    queue: str
    delivery: wire.Delivery
    task: str
    reason: str

    def line(self) -> bytes:
        pack = packer()
        return base64.b64encode(pack(self)) + b"\n"

    @staticmethod
    def of(line: bytes) -> Death:
        fields: Any = unpack(base64.b64decode(line))
        queue, delivery, task, reason = fields
        read_delivery = wire.READERS[wire.Delivery]
        return Death(queue, read_delivery(delivery), task, reason)


async def why_dead(job: Job, outcome: str, verdict: Verdict) -> str | None:
    """The reason, if this delivery has ended with the death of its job."""
    if outcome in ("dead", "rejected"):
        return job.claim.reason or verdict.reason
    if outcome == "lost" or verdict.is_assumed:
        # The answer to the report does not say what has become of the job, so the cluster is asked.
        with suppress(TrineError):
            shown = await show(job.claim.caller, job.queue, {"Id": job.id}, as_consumer=True)
            message = shown.message
            # After a later delivery, the worker of that delivery calls the hooks.
            if message and message.dead and message.token == job.token:
                return message.dead.note or "WorkerLost: the worker of the last attempt has not reported in time"
    return None


class Deaths:
    def __init__(self, caller: Caller, hooks: list[DeadHook], clock: Clock) -> None:
        self._caller = caller
        self._clock = clock
        self.hooks = hooks
        # Both by the index of the hook.
        self._semaphores: defaultdict[int, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(CALLS_MAX))
        self._waiting_bytes: Counter[int] = Counter()
        self.calls: set[asyncio.Task[None]] = set()
        # Set once the start hooks have run.
        self.may_begin = asyncio.Event()
        # Set when the worker ends. It would wait for no further call.
        self.is_finishing = False

    def inherit(self, death: Death) -> None:
        """Calls the hooks for a job of the previous process."""
        job = Job(self._caller, death.queue, death.delivery, lease_time(), 0)
        job.claim.end("dead")
        self.announce(job, death.task, death.reason, None)

    def announce(self, job: Job, task: str, reason: str, error: BaseException | None) -> None:
        """Starts a call of each hook, and does not wait for them."""
        if error is None:
            error = Dead(f"job {job.id} of '{job.queue}' is dead: {reason}", 0, reason)
        for index in range(len(self.hooks)):
            with unguarded():
                call = asyncio.create_task(self._call(index, job, task, error))
            self.calls.add(call)
            call.add_done_callback(self.calls.discard)

    async def give_head_start(self) -> None:
        if self.calls:
            await self._clock.wait(list(self.calls), timeout=HEAD_START_S)

    async def finish(self) -> None:
        self.is_finishing = True
        if not self.calls:
            return
        calls = list(self.calls)
        await self._clock.wait(calls, timeout=END_S)
        late = [call for call in calls if not call.done()]
        if late:
            log_event("stopping before its hooks have ended", logging.ERROR, calls=len(late))
            for call in late:
                call.cancel()

    async def _call(self, index: int, job: Job, task: str, error: BaseException) -> None:
        hook = self.hooks[index]
        size = len(job.body) + JOB_BYTES
        fields = {"hook": getattr(hook, "__name__", ""), "queue": job.queue, "job": job.id}
        if self._waiting_bytes[index] + size > WAITING_BYTES_MAX:
            log_event("a hook is too far behind, and misses a job", logging.ERROR, None, **fields)
            return
        self._waiting_bytes[index] += size
        try:
            await self.may_begin.wait()
            async with self._semaphores[index]:
                failure = await _run(self._clock, hook, job, task, error)
        finally:
            self._waiting_bytes[index] -= size
        if failure is not None:
            log_event("a hook failed", logging.ERROR, failure, error=describe(failure), **fields)


async def _run(clock: Clock, hook: DeadHook, job: Job, task: str, error: BaseException) -> BaseException | None:
    """Returns what the hook has raised. Nothing ends a thread, so a synchronous hook has no timeout."""
    try:
        if inspect.iscoroutinefunction(hook):
            pending = hook(job, task, error)
            return await clock.within(_in_loop(pending), HOOK_S)
        sync_job = SyncJob(job, Portal(asyncio.get_running_loop()))
        value, failure = await in_own_thread(partial(_outcome, hook, sync_job, task, error), "trine-hook")
        if inspect.isawaitable(value):
            return await clock.within(_in_loop(value), HOOK_S)
        return failure
    except asyncio.TimeoutError:
        return TimeoutError(f"the hook took longer than {HOOK_S:g} s")


async def _in_loop(pending: Awaitable[object]) -> BaseException | None:
    try:
        await pending
    except asyncio.CancelledError:
        raise
    except BaseException as raised:  # noqa: BLE001 - `SystemExit` would end the event loop
        return raised
    return None


def _outcome(hook: DeadHook, job: SyncJob, task: str, error: BaseException) -> tuple[object, BaseException | None]:
    """Returns the value and the exception of a synchronous hook."""
    try:
        return hook(job, task, error), None
    except BaseException as raised:  # noqa: BLE001 - whatever a program raises
        return None, raised
    finally:
        close_connections()
