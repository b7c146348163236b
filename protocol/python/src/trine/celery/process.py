"""What the transport and the backend share in a process: its clients, and what it knows about its Celery worker."""

from __future__ import annotations

import asyncio
import functools
import logging
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from celery import concurrency, signals  # type: ignore[import-untyped]

from ..app import connect
from ..client import Caller
from ..errors import NotDone, QueueDraining, QueueFull, Unknown
from ..portal import PORTAL
from .url import Url, wrong_url

A = TypeVar("A")

LOG = logging.getLogger("trine.celery")
# The client has already retried until its deadline when a call fails.
RETRY_S = 0.5


@dataclass
class Worker:
    """The Celery worker that this process is, or was forked from. `pid` is 0 if there is none."""

    pid: int = 0
    name: str = ""
    event_exchange: str = ""
    runs_tasks_itself: bool = False
    """True for every pool but prefork: tasks share the interpreter with the consumer."""


WORKER = Worker()


def _note_worker(sender: Any, **_: object) -> None:
    # Only a worker needs these modules.
    from celery.worker.consumer import Mingle  # type: ignore[import-untyped]

    WORKER.pid = os.getpid()
    WORKER.name = sender.hostname
    WORKER.event_exchange = sender.app.conf.event_exchange
    pool = concurrency.get_implementation(sender.pool_cls)
    WORKER.runs_tasks_itself = not issubclass(pool, concurrency.get_implementation("prefork"))
    # Lets a new worker learn from the others which tasks are revoked.
    Mingle.compatible_transports.add("trine")


def _note_pool_process(**_: object) -> None:
    """A process that was spawned rather than forked has inherited nothing."""
    WORKER.pid = WORKER.pid or os.getppid()


signals.worker_init.connect(_note_worker)
signals.worker_process_init.connect(_note_pool_process)


def connect_options(url: Url) -> dict[str, Any]:
    return {"endpoints": url.endpoints, "credentials": url.credentials, "credentials_file": url.credentials_file, "tls_dir": url.tls_dir}


@functools.cache
def caller_of(url: Url) -> Caller:
    """Celery makes connections and backends for each thread and greenlet. They share this client, which reconnects after a fork."""
    try:
        return connect(**connect_options(url), cache_any=True, near_bytes=0).caller
    except (ValueError, OSError) as error:
        raise wrong_url(str(error)) from error


def run(caller: Caller, work: Callable[[], Awaitable[A]]) -> A:
    """Runs work that is safe to repeat. A worker waits for the end of an outage, since it would lose a retry, a result or the rest of a
    chain. Any other process has a caller that can handle the error.
    """
    answer: A = PORTAL.wait(through_outage(work) if WORKER.pid else caller.unless_down(work))
    return answer


async def through_outage(work: Callable[[], Awaitable[A]]) -> A:
    while True:
        try:
            return await work()
        except (QueueFull, QueueDraining):
            raise  # The worker that would wait may be the one that has to empty the queue.
        except (NotDone, Unknown) as error:
            LOG.warning("waiting for the cluster: %s", error)
            await asyncio.sleep(RETRY_S)


def client_loop() -> asyncio.AbstractEventLoop:
    """The event loop in the client's thread."""

    async def running() -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    loop: asyncio.AbstractEventLoop = PORTAL.wait(running())
    return loop
