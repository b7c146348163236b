"""The program of `trial_steps`: an order of five steps with a sleep and a signal, as an async and as a synchronous task.

Each event is a line in the file of TEST_NOTES. All processes append to that file, so its order is one that the events really had.
"""

from __future__ import annotations

import asyncio
import json
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import trine
import trine.sync
from trine import wire

t = trine.connect()
QUEUE, SIGNAL = "orders", "paid"
STEPS = ("reserve", "invoice", "pack", "ship", "mail")
# A step takes long enough for a fault to hit it.
STEP_S, SLEEP_S = 0.03, 0.3
ATTEMPTS: dict[str, Any] = {"queue": QUEUE, "keep": 3600, "max_deliveries": 100, "back_off": 0.1}


def note(event: str, job: trine.Job | trine.sync.Job, order: int, step: str = "", text: str = "") -> None:
    line = json.dumps([event, order, step, job.token, os.getpid(), os.getppid(), text]) + "\n"
    with open(os.environ["TEST_NOTES"], "ab", buffering=0) as file:
        file.write(line.encode())


@contextmanager
def running(job: trine.Job | trine.sync.Job, order: int, step: str, key: str) -> Iterator[str]:
    """Surrounds the work of a step, and gives a result that no other run has."""
    value = f"{job.token}/{os.getpid()}"
    note("runs", job, order, step, key)
    try:
        yield value
    finally:
        note("ran", job, order, step, value)
        if job.is_lost:
            threading.Thread(target=insist, args=[job, order, step, value]).start()


def insist(job: trine.Job | trine.sync.Job, order: int, step: str, value: str) -> None:
    """The client sends no step of a lost job, which would leave the cluster's check untried. A new thread has none of its guards."""
    try:
        trine.sync.Trine(t).call(wire.TakeStep(job.queue, wire.Receipt(job.id, job.token), step, {"Run": json.dumps(value)}))
        note("insisted", job, order, step, "accepted")
    except trine.TrineError as error:
        note("insisted", job, order, step, type(error).__name__)


@t.task(name="async", **ATTEMPTS)
async def awaiting(job: trine.Job, order: int) -> list[Any]:
    async def work(step: str, idempotency_key: str) -> str:
        with running(job, order, step, idempotency_key) as value:
            await asyncio.sleep(STEP_S)
            return value

    note("begins", job, order)
    values: list[Any] = []
    for step in STEPS:
        if step == "pack":
            await job.sleep("cool off", SLEEP_S)
        if step == "ship":
            note("waits", job, order)
            values.append(await job.wait(SIGNAL))
        values.append(await job.step(step, work, step))
        note("got", job, order, step, values[-1])
    return values


@t.task(name="synchronous", **ATTEMPTS)
def synchronous(job: trine.sync.Job, order: int) -> list[Any]:
    def work(step: str, idempotency_key: str) -> str:
        with running(job, order, step, idempotency_key) as value:
            time.sleep(STEP_S)
            return value

    note("begins", job, order)
    values: list[Any] = []
    for step in STEPS:
        if step == "pack":
            job.sleep("cool off", SLEEP_S)
        if step == "ship":
            note("waits", job, order)
            values.append(job.wait(SIGNAL))
        values.append(job.step(step, work, step))
        note("got", job, order, step, values[-1])
    return values
