"""A program whose synchronous task times out in its first run, while the worker finds a group without a leader."""

from __future__ import annotations

import os
import time
from unittest import mock

import trine.sync
from trine.worker.elections import Elections

t = trine.sync.connect(os.environ.get("TRINE_ADDRESSES") or "127.0.0.1:1", deadline=60)
QUEUE = os.environ.get("TEST_QUEUE", "test")


@t.task(queue=QUEUE, name="wait", timeout=2, max_attempts=1, keep=600)
def wait() -> int:
    runs = t.cache.add(f"{QUEUE}:runs")
    if runs == 1:
        # The patch ends with this process, so the supervisor cannot find the outage by itself.
        mock.patch.object(Elections, "was_group_away", return_value=True).start()
        while True:
            time.sleep(0.05)
    return runs
