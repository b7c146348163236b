"""The Celery application of `with_celery`. Its tasks note their runs in a folder, and wait for files there."""

from __future__ import annotations

import ctypes
import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery, exceptions  # type: ignore[import-untyped]

import trine.celery  # noqa: F401
from tests.frameworks.network import connect_through


def note(task: Any, label: str) -> str:
    with Path(task.app.conf.folder, "runs").open("a") as runs:
        runs.write(f"{label}\n")
    return label


def gated(task: Any, label: str) -> str:
    note(task, label)
    while not Path(task.app.conf.folder, label).exists():
        time.sleep(0.02)
    note(task, f"{label} ended")
    return label


def gated_acked_early(task: Any, label: str) -> str:
    return gated(task, label)


def tick(task: Any) -> None:
    note(task, f"tick {task.request.id}")


def exit_process(task: Any) -> None:
    os._exit(0)


def run_out_of_memory(task: Any) -> None:
    raise MemoryError


def hold_gil(task: Any, label: str) -> str:
    """Opening the named pipe blocks until the test opens it too, and `PyDLL` keeps the GIL during a call."""
    note(task, label)
    ctypes.PyDLL(None).open(bytes(Path(task.app.conf.folder, label)), os.O_RDONLY)
    return label


def echo(task: Any, value: object) -> object:
    return value


def noise(task: Any, size: int) -> bytes:
    return os.urandom(size)


def fail(task: Any) -> None:
    raise LookupError("no such order")


def reject(task: Any) -> None:
    raise exceptions.Reject("malformed", requeue=False)


def retry(task: Any, countdown: float) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=countdown)
    return int(task.request.retries)


def retry_acked_early(task: Any) -> int:
    return retry(task, 0.1)


def grow_chord(task: Any) -> str:
    task.add_to_chord(task.app.signature("echo", ["added"]))
    return "grown"


def fan_out(task: Any, count: int) -> None:
    for number in range(count):
        task.app.send_task("note", [str(number)])
    gated(task, "sent")


def die_once(task: Any) -> str:
    if not task.request.delivery_info["redelivered"]:
        os.kill(os.getpid(), signal.SIGKILL)
    return "survived"


def make(settings: dict[str, Any]) -> Any:
    made = Celery(set_as_current=False)
    made.conf.update(settings)
    early = (note, echo, retry_acked_early, gated_acked_early, tick, exit_process, run_out_of_memory)
    for function in (*early, gated, hold_gil, noise, fail, reject, retry, grow_chord, fan_out, die_once):
        acks_late = function not in early
        made.task(function, name=function.__name__, bind=True, shared=False, acks_late=acks_late, reject_on_worker_lost=True)
    return made


if "SETTINGS_OF_TEST" in os.environ:
    app = make(json.loads(os.environ["SETTINGS_OF_TEST"]))
    app.set_default()
    if "network" in app.conf:
        connect_through(app.conf.network)
