"""The taskiq application of `trial_taskiq`. Its tasks note their runs in a folder, and wait for a file there."""

from __future__ import annotations

import asyncio
import json
import os
import time
from pathlib import Path
from typing import Any

from taskiq import AsyncBroker
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

import trine
from tests.frameworks.network import connect_through
from trine.taskiq import TrineBroker, TrineResultBackend


def make(settings: dict[str, Any]) -> AsyncBroker:
    folder, url = Path(settings["folder"]), settings["url"]

    def note(label: str) -> None:
        with (folder / "runs").open("a") as runs:
            runs.write(f"{label}\n")

    async def awaiting(label: str) -> None:
        note(label)
        while not (folder / "gate").exists():
            await asyncio.sleep(0.02)
        note(f"{label} ended")

    def blocking(label: str) -> None:
        note(label)
        while not (folder / "gate").exists():
            time.sleep(0.02)
        note(f"{label} ended")

    made: AsyncBroker
    if url.startswith("redis"):
        streams = RedisStreamBroker(url, idle_timeout=settings["visibility_s"] * 1000, consumer_id="0")
        made = streams.with_result_backend(RedisAsyncResultBackend(url))
    else:
        t = trine.connect(url)
        made = TrineBroker(t, visibility=settings["visibility_s"]).with_result_backend(TrineResultBackend(t))
    made.register_task(awaiting, "awaiting")
    made.register_task(blocking, "blocking")
    return made


if "SETTINGS_OF_TEST" in os.environ:
    SETTINGS = json.loads(os.environ["SETTINGS_OF_TEST"])
    broker = make(SETTINGS)
    if "network" in SETTINGS:
        connect_through(SETTINGS["network"])
