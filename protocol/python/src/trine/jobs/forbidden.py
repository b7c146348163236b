"""Remembers for a while which commands a cluster has refused this client for a missing permission.

Each attempt would cost a round trip before the way that works.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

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
