"""A program whose synchronous tasks time out in their first run, while the worker finds an outage."""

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


@t.task(queue=QUEUE, name="crash", timeout=2, max_attempts=1, keep=600)
def crash(job: trine.sync.Job, is_outage_known: bool) -> int:
    """Ends its process during the clean-up."""
    runs = t.cache.add(f"{QUEUE}:runs")
    if runs == 1:
        if is_outage_known:
            job._it.claim.has_met_outage = True
        else:
            mock.patch.object(Elections, "was_group_away", return_value=True).start()
        try:
            while True:
                time.sleep(0.05)
        finally:
            time.sleep(1)
            os._exit(1)
    return runs
