"""A program whose synchronous task waits for a group without a leader in its first run, until its timeout."""

from __future__ import annotations

import os
from typing import Any
from unittest import mock

import trine.sync
from trine import errors, wire
from trine._client.call import Call
from trine._client.connection import Failure

t = trine.sync.connect(os.environ.get("TRINE_ADDRESSES") or "127.0.0.1:1", deadline=60)
QUEUE = os.environ.get("TEST_QUEUE", "test")
ELSEWHERE = wire.ShowQueue("elsewhere")
attempt = Call.attempt


async def attempt_unless_elsewhere(call: Call, *values: Any, **options: Any) -> Any:
    if call.request is ELSEWHERE:
        raise Failure("answered", errors.NoLeader("the group has lost its majority"))
    return await attempt(call, *values, **options)


@t.task(queue=QUEUE, name="wait", timeout=2, max_attempts=1, keep=600)
def wait() -> int:
    runs = t.cache.add(f"{QUEUE}:runs")
    if runs == 1:
        with mock.patch.object(Call, "attempt", attempt_unless_elsewhere):
            t.call(ELSEWHERE)
    return runs
