"""Calls the hooks of `on_dead`.

They run after the report and beside the jobs, so they hold no place and change no outcome. The supervisor has no hooks, as it never
imports the program: it passes the deaths that it has reported on to its next process.
"""

from __future__ import annotations

import asyncio
import base64
import contextvars
import inspect
import logging
import threading
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from .. import wire
from ..app import DeadHook
from ..client import Caller
from ..clock import lease_time
from ..codec import packer, unpack
from ..errors import TrineError
from ..guards import unguarded
from ..jobs import Dead, Job
from ..jobs.reasons import describe
from ..jobs.state import show
from ..portal import Portal
from ..sync import Job as SyncJob
from ..within import within
from .databases import close_connections
from .logs import say
from .reports import Verdict

# Each hook has so many calls at a time, so one that hangs costs few threads and holds up no other hook.
CALLS_MAX = 8
HOOK_S = 60.0
# The jobs that wait for a hook may take this much memory. Each counts with its body, and with a guess for its exception.
WAITING_BYTES_MAX, JOB_BYTES = 128 * 1024 * 1024, 8192
# A worker that ends waits this long for its hooks.
END_S = 5.0


class Death(NamedTuple):
    """A dead job, on its way from the supervisor to a process."""

    queue: str
    delivery: wire.Delivery
    task: str
    reason: str

    def line(self) -> bytes:
        return base64.b64encode(packer()(self)) + b"\n"

    @staticmethod
    def of(line: bytes) -> Death:
        raw: Any = unpack(base64.b64decode(line))
        return Death(*raw)._replace(delivery=wire.READERS[wire.Delivery](raw[1]))


async def why_dead(job: Job, outcome: str, verdict: Verdict) -> str | None:
    """The reason, if this delivery has ended with the death of its job."""
    if outcome in ("dead", "rejected"):
        return job.claim.reason or verdict.reason
    if outcome == "lost" or verdict.is_assumed:
        with suppress(TrineError):
            message = (await show(job.claim.caller, job.queue, {"Id": job.id}, as_consumer=True)).message
            # After a later delivery, the hooks are the matter of that one's worker.
            if message and message.dead and message.token == job.token:
                return message.dead.note or "WorkerLost: the worker of the last attempt has not reported in time"
    return None


class Deaths:
    def __init__(self, caller: Caller, hooks: list[DeadHook]) -> None:
        self._caller, self.hooks = caller, hooks
        self._places: defaultdict[int, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(CALLS_MAX))
        self._waiting_bytes: Counter[int] = Counter()
        self.calls: set[asyncio.Task[None]] = set()
        self.may_begin = asyncio.Event()
        """Set after the hooks for the start."""

    def inherit(self, death: Death) -> None:
        job = Job(self._caller, death.queue, death.delivery, lease_time(), 0)
        job.claim.end("dead")
        self.announce(job, death.task, death.reason, None)

    def announce(self, job: Job, task: str, reason: str, error: BaseException | None) -> None:
        if error is None:
            error = Dead(f"job {job.id} of '{job.queue}' is dead: {reason}", 0, reason)
        for number in range(len(self.hooks)):
            with unguarded():
                call = asyncio.create_task(self._call(number, job, task, error))
            self.calls.add(call)
            call.add_done_callback(self.calls.discard)

    async def finish(self) -> None:
        if self.calls and (late := (await asyncio.wait(self.calls, timeout=END_S))[1]):
            say("stopping before its hooks have ended", logging.ERROR, calls=len(late))
            for call in late:
                call.cancel()

    async def _call(self, number: int, job: Job, task: str, error: BaseException) -> None:
        hook, size = self.hooks[number], len(job.body) + JOB_BYTES
        about = {"hook": getattr(hook, "__name__", ""), "queue": job.queue, "job": job.id}
        if self._waiting_bytes[number] + size > WAITING_BYTES_MAX:
            say("a hook is too far behind, and misses a job", logging.ERROR, None, **about)
            return
        self._waiting_bytes[number] += size
        try:
            await self.may_begin.wait()
            async with self._places[number]:
                failure = await _run(hook, job, task, error)
        finally:
            self._waiting_bytes[number] -= size
        if failure is not None:
            say("a hook failed", logging.ERROR, failure, error=describe(failure), **about)


async def _run(hook: DeadHook, job: Job, task: str, error: BaseException) -> BaseException | None:
    """Returns what the hook has raised. Nothing ends a thread, so a plain hook keeps its place for as long as it runs."""
    try:
        if inspect.iscoroutinefunction(hook):
            return await within(_in_loop(hook(job, task, error)), HOOK_S)
        value, failure = await _in_thread(partial(hook, SyncJob(job, Portal(asyncio.get_running_loop())), task, error))
        return await within(_in_loop(value), HOOK_S) if inspect.isawaitable(value) else failure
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


async def _in_thread(call: Callable[[], object]) -> tuple[object, BaseException | None]:
    """A thread of `asyncio.to_thread` that hangs would be missing for the tasks, and would hold up the exit."""
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[tuple[object, BaseException | None]] = loop.create_future()

    def run() -> None:
        value, failure = None, None
        try:
            value = call()
        except BaseException as raised:  # noqa: BLE001 - whatever a program raises
            failure = raised
        close_connections()
        with suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(lambda: None if ended.done() else ended.set_result((value, failure)))

    threading.Thread(target=contextvars.copy_context().run, args=[run], name="trine-hook", daemon=True).start()
    return await ended
