"""Remembers for a while which commands a cluster has refused this client, for their feature level or for a missing permission.

Each attempt would cost a round trip before the way that works, and a node notes each denied permission in its audit log.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..client import Caller
from ..errors import Forbidden, InvalidArgument, TrineError, UnknownCommand

A = TypeVar("A")

REFUSALS = (UnknownCommand, InvalidArgument, Forbidden)
# The level rises during an upgrade, and permissions seldom change.
LEVEL_S, PERMISSION_S = 10.0, 60.0
REMEMBERED_MAX = 1000


def is_too_old(error: BaseException) -> bool:
    """Whether the node or the feature level of its cluster lacks the command."""
    return isinstance(error, UnknownCommand) or (isinstance(error, InvalidArgument) and error.reason == "needs_level")


async def if_offered(caller: Caller, what: tuple[str, str], call: Callable[[], Awaitable[A]], *, is_level_only: bool = False) -> A:
    """Runs `call`, unless it was refused recently: then raises that refusal again, without asking the cluster.

    A refusal is remembered under `what`: the queue, and a name for the command. With `is_level_only`, a missing permission is not.
    """
    refused = caller.refused
    if remembered := refused.get(what):
        forget_at, refusal = remembered
        if time.monotonic() < forget_at:
            raise _copy_of(refusal)
    try:
        return await call()
    except REFUSALS as error:
        if (isinstance(error, Forbidden) and not is_level_only) or is_too_old(error):
            if len(refused) >= REMEMBERED_MAX:
                refused.clear()
            remember_s = PERMISSION_S if isinstance(error, Forbidden) else LEVEL_S
            refused[what] = (time.monotonic() + remember_s, _copy_of(error))
        raise


def _copy_of(error: TrineError) -> TrineError:
    """The error without its traceback, which would keep the caller alive for as long as the error is remembered."""
    return type(error)(*error.args)


async def unless_too_old(caller: Caller, word: str, call: Callable[[], Awaitable[A]]) -> A | None:
    """The answer, or None if the cluster lacks the command. Nothing was done then."""
    try:
        return await if_offered(caller, ("", word), call, is_level_only=True)
    except (UnknownCommand, InvalidArgument) as error:
        if not is_too_old(error):
            raise
    return None
