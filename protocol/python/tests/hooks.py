"""A program that hangs outside of its tasks, at the stage that TEST_HANG names."""

from __future__ import annotations

import asyncio
import logging
import os
import threading

from .program import t

HANG = os.environ["TEST_HANG"]


def hangs_at(stage: str) -> bool:
    if stage == HANG:
        logging.getLogger("hooks").warning("hanging")
    return stage == HANG


@t.on_worker_start
async def start() -> None:
    if hangs_at("start"):
        await asyncio.Event().wait()


@t.on_worker_stop
async def stop() -> None:
    if hangs_at("stop"):
        threading.Event().wait()


if hangs_at("import"):
    threading.Event().wait()
