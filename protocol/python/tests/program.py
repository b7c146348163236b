"""A program with tasks, as `trine-worker` runs it."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import os
import threading
from dataclasses import dataclass
from datetime import date

import trine
import trine.sync

t = trine.connect(os.environ.get("TRINE_ADDRESSES") or "127.0.0.1:1")
QUEUE = os.environ.get("TEST_QUEUE", "test")


@dataclass
class Mail:
    to: str
    due: date


done: list[object] = []


@t.task(queue=QUEUE)
async def send(mail: Mail, copies: int = 1) -> int:
    done.append((mail, copies))
    return copies


@t.task(queue=QUEUE, back_off=0, max_deliveries=2)
async def fail(job: trine.Job) -> None:
    done.append(job.attempt)
    raise RuntimeError("no luck")


@t.task(queue=QUEUE)
def in_thread(job: trine.sync.Job, name: str) -> None:
    job.check()
    done.append((name, threading.current_thread() is not threading.main_thread()))


gate = threading.Event()


@t.task(queue=QUEUE, timeout=0.05, max_deliveries=1)
async def hang(job: trine.Job) -> None:
    await t.queue(f"{job.queue}-never").get(wait=20)


@t.task(queue=QUEUE)
async def slow() -> None:
    """Says in the cache that it has begun, goes on with a message in another queue, and says that it is done."""
    await t.cache.add(f"{QUEUE}:begun")
    go = await t.queue(f"{QUEUE}:go").get(wait=60)
    assert go
    await go.ack()
    await t.cache.add(f"{QUEUE}:done")


@t.task(queue=QUEUE)
async def stuck() -> None:
    """Says in the cache that it has begun, and never ends."""
    await t.cache.add(f"{QUEUE}:begun")
    await asyncio.Event().wait()


@t.task(queue=QUEUE, keep=60)
async def due(day: int) -> date:
    return date(2026, 2, day)


@t.task(queue=QUEUE, keep=60)
async def pages(job: trine.Job) -> list[int]:
    """Counts five pages, and returns those of this attempt. The first attempt pauses after two, and ignores that it is cancelled."""
    log, key, left = logging.getLogger("pages"), f"{QUEUE}:pages", range(await job.bookmark(0) + 1, 6)
    for page in left:
        await t.cache.add(key, if_delivery=job)
        await job.save(page)
        if page == 2:
            log.info("pausing", extra={"fields": {"token": job.token}})
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                # In an empty context the client does not stop the write, so it reaches the cluster.
                unguarded = contextvars.Context().run(asyncio.create_task, t.cache.add(key, if_delivery=job))
                for error in await asyncio.gather(job.save(99), t.cache.add(key), unguarded, return_exceptions=True):
                    log.info("refused", extra={"fields": {"error": type(error).__name__}})
                return []
    return list(left)


@t.task(queue=QUEUE, back_off=0)
async def narrate(job: trine.Job) -> None:
    """Emits the number of its attempt. The first attempt never ends."""
    await job.emit(job.attempt)
    if job.attempt == 1:
        await asyncio.Event().wait()
