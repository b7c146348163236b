"""Remembers for a while which commands a cluster has refused this client for a missing permission.

Each attempt would cost a round trip before the way that works.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar, overload

from .. import wire
from .._client.client import Caller
from .._client.probes import IS_PROBING, probing
from ..errors import Forbidden

A = TypeVar("A")

# Permissions seldom change.
REMEMBER_S = 60.0
REMEMBERED_MAX = 1000


async def if_permitted(caller: Caller, what: tuple[str, str], call: Callable[[], Awaitable[A]], *, is_probe: bool = True) -> A:
    """Runs `call`, unless it was forbidden recently: then raises that error again, without asking the cluster.

    The error is remembered under `what`: the queue, and a name for the command. `is_probe` is false if the caller fails with that error.
    """
    refused = caller.refused
    if remembered := refused.get(what):
        forget_at, refusal = remembered
        if time.monotonic() < forget_at:
            raise Forbidden(*refusal.args)
    try:
        with probing(is_probe or IS_PROBING.get()):
            return await call()
    except Forbidden as error:
        if len(refused) >= REMEMBERED_MAX:
            refused.clear()
        # The copy has no traceback, which would keep the caller alive for as long as the error is remembered.
        refused[what] = (time.monotonic() + REMEMBER_S, Forbidden(*error.args))
        raise


@overload
async def read_job_data(caller: Caller, request: wire.ReadEvents, wait_s: float = 0) -> wire.EventsRead: ...


@overload
async def read_job_data(caller: Caller, request: wire.ReadJobValue, wait_s: float = 0) -> wire.JobValueRead: ...


async def read_job_data(caller: Caller, request: wire.ReadEvents | wire.ReadJobValue, wait_s: float = 0) -> Any:
    """Asks with the permissions of a job's sender, or else with those of its consumer. The error names the former."""
    try:
        return await if_permitted(caller, (request.queue, "job data"), partial(caller.call, request, wait_s))
    except Forbidden as of_sender:
        as_consumer = partial(caller.call, request._replace(as_consumer=True), wait_s)
        try:
            return await if_permitted(caller, (request.queue, "take"), as_consumer, is_probe=False)
        except Forbidden:
            raise of_sender from None
