"""What the transport and the backend share in a process: its clients, and what it knows about its Celery worker.

It also has the rule for outages: a worker or beat waits until the cluster is back, while any other caller gets the error. A lack of room is
never waited out here, because `postponed` deals with that.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, TypeVar

from celery import concurrency, signals  # type: ignore[import-untyped]

from .._client.client import Caller, PerLoop
from .._client.connection import Request
from .._deliveries.outages import lacks_room, outlast_outage
from .._runtime.portal import PORTAL
from ..app import connect
from ..errors import NotDone, Unknown
from .url import Url, wrong_url

A = TypeVar("A")

LOG = logging.getLogger("trine.celery")
# A node that has no room asks for a pause of at least this time. So with this deadline, the client reports the first refusal.
SHORT_DEADLINE_S = 0.5
HAS_SHORT_DEADLINE = ContextVar("trine_has_short_deadline", default=False)
IS_BEAT = ContextVar("trine_is_beat", default=False)
# Set while a worker cancels a task whose lease has ended.
IS_CANCELLING = ContextVar("trine_is_cancelling", default=False)


@dataclass
class Worker:
    """The Celery worker that this process is, or was forked from. `pid` is 0 if there is none."""

    pid: int = 0
    name: str = ""
    event_exchange: str = "celeryev"
    rpc_ttl_s: float = 0
    """How long a result waits for its reader, if the backend `rpc://` sends it as a message."""
    runs_tasks_itself: bool = False
    """True for every pool but prefork: tasks share the interpreter with the consumer."""


WORKER = Worker()


def _note_worker(sender: Any, **_: object) -> None:
    # Only a worker needs these modules.
    from celery.worker.consumer import Mingle  # type: ignore[import-untyped]

    WORKER.pid = os.getpid()
    WORKER.name = sender.hostname
    WORKER.event_exchange = sender.app.conf.event_exchange
    if str(sender.app.conf.result_backend).startswith("rpc"):
        WORKER.rpc_ttl_s = sender.app.backend.prepare_expires(None) or 0
    pool = concurrency.get_implementation(sender.pool_cls)
    WORKER.runs_tasks_itself = not issubclass(pool, concurrency.get_implementation("prefork"))
    # Lets a new worker learn from the others which tasks are revoked.
    Mingle.compatible_transports.add("trine")


def _note_pool_process(**_: object) -> None:
    """A process that was spawned rather than forked has inherited nothing."""
    WORKER.pid = WORKER.pid or os.getppid()


def _note_beat(**_: object) -> None:
    """Only for this thread, since beat may be embedded in a web application."""
    IS_BEAT.set(True)


def waits_for_cluster() -> bool:
    """An error would make a worker lose a retry, a result or the rest of a chain, and beat skip a run. Any other caller can handle it."""
    return bool(WORKER.pid) or IS_BEAT.get()


signals.beat_init.connect(_note_beat)
signals.worker_init.connect(_note_worker)
signals.worker_process_init.connect(_note_pool_process)


class _Caller(PerLoop):
    def _send(self, request: Request[A], wait_s: float, late: Callable[[A], None] | None, anywhere: bool) -> Coroutine[Any, Any, A]:
        if HAS_SHORT_DEADLINE.get():
            wait_s += SHORT_DEADLINE_S - self.deadline_s
        return super()._send(request, wait_s, late, anywhere)


@functools.cache
def caller_of(url: Url) -> Caller:
    """Celery makes connections and backends for each thread and greenlet. They share this client, which reconnects after a fork."""
    try:
        configured = connect(**url.adapter_options(near_bytes=0)).caller
    except (ValueError, OSError) as error:
        raise wrong_url(str(error)) from error
    assert isinstance(configured, PerLoop)
    return _Caller(configured.settings)


def run(caller: Caller, work: Callable[[], Awaitable[A]]) -> A:
    """Runs work that is safe to repeat."""
    answer: A = PORTAL.wait(through_outage(work) if waits_for_cluster() else caller.unless_down(work))
    return answer


def run_unless_full(caller: Caller, work: Callable[[], Awaitable[A]]) -> A:
    """As `run`, but a worker learns at once that there is no room. Waiting for the usual deadline would cost each task seconds."""

    async def attempt() -> A:
        before = HAS_SHORT_DEADLINE.set(True)
        try:
            return await work()
        except (NotDone, Unknown) as error:
            if lacks_room(error):
                raise
        finally:
            HAS_SHORT_DEADLINE.reset(before)
        return await through_outage(work)

    answer: A = PORTAL.wait(attempt()) if WORKER.pid else run(caller, work)
    return answer


async def through_outage(work: Callable[[], Awaitable[A]]) -> A:
    return await outlast_outage(work, LOG)


def client_loop() -> asyncio.AbstractEventLoop:
    """The event loop in the client's thread."""

    async def running() -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    loop: asyncio.AbstractEventLoop = PORTAL.wait(running())
    return loop
