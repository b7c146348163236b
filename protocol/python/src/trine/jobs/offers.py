"""Remembers for a while which commands a cluster has refused this client, for their feature level or for a missing permission.

Each attempt would cost a round trip before the way that works, and a node notes each denied permission in its audit log.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..client import Caller
from ..errors import Forbidden, InvalidArgument, UnknownCommand

A = TypeVar("A")

REFUSALS = (UnknownCommand, InvalidArgument, Forbidden)
# The level rises during an upgrade, and permissions seldom change.
LEVEL_S, PERMISSION_S = 10.0, 60.0
REMEMBERED_MAX = 1000


def is_too_old(error: BaseException) -> bool:
    """Whether the node or the feature level of its cluster lacks the command."""
    return isinstance(error, UnknownCommand) or (isinstance(error, InvalidArgument) and "needs feature level" in error.message)


async def if_offered(caller: Caller, what: tuple[str, str], call: Callable[[], Awaitable[A]], *, is_level_only: bool = False) -> A:
    """Calls, or raises the recent refusal of `what`, which is a queue and a word."""
    refused = caller.refused
    if (known := refused.get(what)) and time.monotonic() < known[0]:
        raise type(known[1])(*known[1].args)
    try:
        return await call()
    except REFUSALS as error:
        if (isinstance(error, Forbidden) and not is_level_only) or is_too_old(error):
            if len(refused) >= REMEMBERED_MAX:
                refused.clear()
            # A copy has no traceback, which would keep the caller alive.
            refused[what] = (time.monotonic() + (PERMISSION_S if isinstance(error, Forbidden) else LEVEL_S), type(error)(*error.args))
        raise


async def unless_too_old(caller: Caller, word: str, call: Callable[[], Awaitable[A]]) -> A | None:
    """The answer, or None if the cluster lacks the command. Nothing was done then."""
    try:
        return await if_offered(caller, ("", word), call, is_level_only=True)
    except (UnknownCommand, InvalidArgument) as error:
        if not is_too_old(error):
            raise
    return None
