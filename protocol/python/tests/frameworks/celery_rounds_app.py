"""What the workers of `with_celery_rounds` import. Every task counts as quick there, so that no test depends on the machine's speed."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from celery import signals  # type: ignore[import-untyped]

from tests.frameworks.celery_app import app, note
from trine._deliveries import early_acks, holder
from trine.celery import Backend, rounds, timings

timings.QUICK_S_MIN = rounds.WAIT_S = 3600
FOLDER = Path(app.conf.folder)
try_to_store, open_rounds = Backend.try_to_store, rounds.Rounds.open


async def wait_while_exists(name: str) -> None:
    while (FOLDER / name).exists():
        await asyncio.sleep(0.02)


async def note_and_store(backend: Backend, writes: Any) -> list[bool]:
    """Notes the size of each request, and holds it back while the file `hold` exists."""
    with (FOLDER / "rounds").open("a") as sizes:
        sizes.write(f"{len(writes)}\n")
    await wait_while_exists("hold")
    return await try_to_store(backend, writes)


async def ack_and_hold_answer(*args: Any) -> list[early_acks.Answer]:
    """While the file `hold answers` exists, the worker does not learn that its acknowledgement is committed."""
    answers = await early_acks.acknowledge(*args)
    await wait_while_exists("hold answers")
    return answers


def open_with_timer(opened: rounds.Rounds, go_on: Any) -> None:
    """A round's timer is due whenever the grace period of a soft shutdown ends."""
    open_rounds(opened, go_on)
    opened._hub.call_repeatedly(0.1, opened._on_timer)


if app.conf.worker_soft_shutdown_timeout:
    rounds.Rounds.open = open_with_timer  # type: ignore[assignment]
Backend.try_to_store = note_and_store  # type: ignore[assignment]
holder.acknowledge = ack_and_hold_answer  # type: ignore[assignment,attr-defined]


def note_state(task: Any) -> None:
    note(task, f"{task.name} saw {task.AsyncResult(task.request.id).state}")


def nothing() -> None:
    pass


def stores_itself(task: Any) -> None:
    task.backend.mark_as_done(task.request.id, "early", task.request)
    note_state(task)


app.task(note, name="note_late", bind=True, acks_late=True)
app.task(note, name="note_tracked", bind=True, track_started=True)
app.task(stores_itself, name="stores_itself", bind=True)
for hook in ("on_success", "after_return"):
    app.task(nothing, name=hook, **{hook: lambda task, *_: note_state(task)})
app.task(nothing, name="task_postrun")
signals.task_postrun.connect(lambda task, **_: note_state(task), sender=app.tasks["task_postrun"], weak=False)
